"""A private app in a container at its host of the domain, and a Chromium that has signed in."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from bench.apps.containers import own_engine
from bench.apps.edge.node import DomainNode
from tests.browser import chromium
from tests.browser.chromium import Chromium, Page
from tests.cluster.web.given_domain import DOMAIN
from tests.containers.engine import web_image_with, write_files

DOCKERFILE = """FROM {base}
ENV GRADIO_ANALYTICS_ENABLED=False STREAMLIT_BROWSER_GATHER_USAGE_STATS=false
WORKDIR /app
COPY app.py .
CMD {command}
"""
# After a 401, the browser waits for somebody to answer its prompt.
OWN_AUTHORIZATION = """fetch('/', {headers: {Authorization: 'Bearer of-the-page'}, signal: AbortSignal.timeout(5000)})
    .then(response => response.status, error => `refused or unanswered (${error.name})`)"""


def flags_for(node: DomainNode) -> list[str]:
    """Only the domain resolves. Its key is trusted: after a certificate error nothing is cached."""
    certificate = x509.load_pem_x509_certificate((node.directory / "chain.pem").read_bytes())
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return [
        f"--host-resolver-rules=MAP *.{DOMAIN} 127.0.0.1, MAP * ~NOTFOUND",
        f"--ignore-certificate-errors-spki-list={base64.b64encode(hashlib.sha256(key).digest()).decode()}",
    ]


def sign_in(page: Page, url: str, key: str) -> None:
    """By Basic, as if the key were typed into the prompt."""
    page.open(url.replace("://", f"://me:{key}@") + "robots.txt", "body")
    page.open(url + "robots.txt", "body")


def prepare(browser: Chromium, url: str, key: str) -> None:
    """Signs in, prints what the session cookie does, and empties the cache."""
    page = Page(browser)
    sign_in(page, url, key)
    cookies = [cookie["name"] for cookie in page.call("Network.getCookies", urls=[url])["cookies"]]
    status = page.run(OWN_AUTHORIZATION)
    print(f"cookies after Basic: {', '.join(cookies) or 'none'}; with the page's own Authorization: {status}")
    if status != 200:
        sign_in(page, url, key)  # a 401 makes the browser forget the key
    page.open("about:blank", "body")  # Streamlit serves its page at any path, and is still loading
    page.call("Network.clearBrowserCache")
    page.close()


@contextmanager
def signed_in(checkout: Path, port: int, source: str, command: str) -> Iterator[tuple[Chromium, str]]:
    """The browser, whose cache is empty, and the URL of the app, which is app.py."""
    dockerfile = DOCKERFILE.format(base=web_image_with("gradio streamlit"), command=json.dumps(command.split()))
    with own_engine(), DomainNode(checkout, port) as node:
        project = write_files(node.directory / "page", {"Dockerfile": dockerfile, "app.py": source})
        node.run("deploy", "page", str(project), "--container")
        url = f"https://page.{DOMAIN}:{node.https_port}/"
        with patch.object(chromium, "FLAGS", chromium.FLAGS + flags_for(node)):
            browser = Chromium(node.directory / "chromium")
        with browser:
            prepare(browser, url, node.key)
            yield browser, url
        node.run("undeploy", "page", "--yes")


def protocol(page: Page) -> str:
    return page.run("performance.getEntriesByType('navigation')[0].nextHopProtocol")
