"""Sends a project's requests as one user, to a server on this machine."""

from __future__ import annotations

import json
import re
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse
from http.cookiejar import CookieJar
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib import request as http
from urllib.error import HTTPError
from urllib.parse import urlencode

from urllib3 import encode_multipart_formdata

from bench.apps.first_deploys.listing import Project, Request
from tests.browser.chromium import Chromium, Page
from tests.cluster.harness import until

TIMEOUT_S = 180
ONLY_LOCALHOST = ("sh", "-c", 'exec "$@" "--host-resolver-rules=MAP *.localhost 127.0.0.1, MAP * ~NOTFOUND"', "sh")
"""A prefix of Chromium's command, since pages name fonts and scripts on other hosts."""
CLICK = """(text => {
    const isShown = one => one.offsetParent && !one.closest('[aria-hidden=true]')
    const button = [...document.querySelectorAll('button')].find(one => isShown(one) && one.textContent.includes(text))
    button?.click()
    return !!button
})"""
SELECT = """(label => {
    const fields = [...document.querySelectorAll('input, textarea')]
    const field = fields.find(one => one.offsetParent && one.ariaLabel == label)
    field?.focus()
    field?.select()
    return !!field
})"""
TEXT = "[document.body.innerText, ...[...document.querySelectorAll('textarea')].map(one => one.value)].join('\\n')"


class LoopbackHandler(http.HTTPHandler):
    """A handler for NAME.localhost, which not every resolver knows."""

    def http_open(self, request: http.Request) -> HTTPResponse:
        return self.do_open(self._connect, request)

    @staticmethod
    def _connect(host: str, timeout: float) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", int(host.rpartition(":")[2]), timeout)


def differences(project: Project, folder: Path, port: int) -> list[str]:
    """Where the server's answers are not the owner's."""
    origin, cookies, found = f"http://{project.name}.localhost:{port}", CookieJar(), []
    for number, request in enumerate(project.request, 1):
        try:
            text = page_text(request, origin) if request.steps else response_text(request, origin, folder, cookies)
        except HTTPError as error:
            found.append(f"request {number}: {error}: {error.read(500)!r}")
        except (OSError, HTTPException, AssertionError) as error:  # the last is how waits and Chromium fail
            found.append(f"request {number}: {error}")
        else:
            if (answer := re.findall(request.pattern, text.strip())) != request.answer:
                found.append(f"request {number}: {json.dumps(answer)} instead of {json.dumps(request.answer)}")
    return found


def response_text(request: Request, origin: str, folder: Path, cookies: CookieJar) -> str:
    """That of the last response, after redirects."""
    body, headers = encode(request, folder)
    if token := next((one.value for one in cookies if one.name == "csrftoken"), None):
        headers["X-CSRFToken"] = token  # Django's forms need it
    opener = http.build_opener(http.ProxyHandler({}), LoopbackHandler, http.HTTPCookieProcessor(cookies))
    with opener.open(http.Request(origin + request.path, body, headers | request.headers), timeout=TIMEOUT_S) as got:
        return got.read().decode(errors="replace")


def encode(request: Request, folder: Path) -> tuple[bytes | None, dict[str, str]]:
    """The body, and the header with its type."""
    if request.files:
        files = {field: (name, (folder / path).read_bytes()) for field, (name, path) in request.files.items()}
        body, content_type = encode_multipart_formdata(request.form | files)
        return body, {"Content-Type": content_type}
    if request.form:
        return urlencode(request.form, doseq=True).encode(), {"Content-Type": "application/x-www-form-urlencoded"}
    if request.json is not None:
        return json.dumps(request.json).encode(), {"Content-Type": "application/json"}
    return None, {}


def page_text(request: Request, origin: str) -> str:
    """What a new browser shows after the steps, once it has as many matches as the owner's."""
    with TemporaryDirectory(ignore_cleanup_errors=True) as profile, Chromium(Path(profile), ONLY_LOCALHOST) as browser:
        page = Page(browser)
        page.open(origin + request.path, "body")
        for step in request.steps:
            take_step(page, step)

        def has_answer() -> bool:
            return len(re.findall(request.pattern, page.run(TEXT))) >= len(request.answer)

        until(has_answer, "an answer on the page", timeout_s=TIMEOUT_S)
        return page.run(TEXT)


def take_step(page: Page, step: str | tuple[str, str]) -> None:
    match step:
        case str():
            until(partial(page.run, f"{CLICK}({json.dumps(step)})"), f"the button {step!r}", timeout_s=TIMEOUT_S)
        case label, text:
            until(partial(page.run, f"{SELECT}({json.dumps(label)})"), f"the field {label!r}", timeout_s=TIMEOUT_S)
            page.call("Input.insertText", text=text)
            page.run("document.activeElement.blur()")  # Streamlit takes the value then
