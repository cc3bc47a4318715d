# The sandboxed process in which pip resolves requirements and downloads their wheels. Its arguments
# are those of pip, followed by the folder of the model's own wheels and a file with a Wanted.
#
# Rule 1: an index page that fails ends the process. pip would skip the page, and take the package
#         from another index or go back to an older release, and that choice would be stored.
from __future__ import annotations

import importlib
import logging
import os
import platform
import re
import runpy
import sys
import zipfile
from functools import partialmethod
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from idunno.worker.environments import pip_hooks, pip_shortcuts
from idunno.worker.environments.preferences import Wanted

NICE: Final = 10
LOG_IN: Final = (
    "put its password into the worker's .netrc, or set pip's keyring-provider and a user name in the index's URL"
)
SKIPPED: Final = re.compile(
    r"Could not fetch URL (http\S+): (.*) - skipping|Skipping page (http\S+) because the GET request got (.*?)\. ",
    re.DOTALL,
)
"""What pip logs for a failed request, and for a response that is not an index page."""


def main() -> None:
    os.nice(NICE)
    os.dup2(2, 1)
    wanted, brought = msgspec.json.decode(Path(sys.argv.pop()).read_bytes(), type=Wanted), sys.argv.pop()
    for name in sorted(os.listdir(brought)) if brought else ():
        _check(os.path.join(brought, name))
    _pretend(wanted.python)
    lacks_wheel: list[bool] = []

    def listen(record: logging.LogRecord) -> bool:
        if failure := _failed_page(record):
            print(f"ERROR: {failure}", file=sys.stderr, flush=True)  # noqa: T201
            os._exit(1)  # pip would catch an exception, and print its traceback
        lacks_wheel.append("(from versions: " in record.getMessage())
        return True

    logging.getLogger("pip._internal.index.collector").setLevel(logging.DEBUG)
    for name in ("index.collector", "resolution.resolvelib.factory"):
        logging.getLogger(f"pip._internal.{name}").addFilter(listen)
    _refuse_truncated_responses()
    pip_shortcuts.install(wanted.version)
    pip_hooks.install(wanted)
    try:
        runpy.run_module("pip", run_name="__main__", alter_sys=True)
    except SystemExit as end:
        if end.code and any(lacks_wheel):
            sys.exit(
                f"ERROR: only wheels for Python {wanted.version} are installed: specify a version that has one, or "
                "build one with `pip wheel -w wheels NAME` beside requirements.txt"
            )
        raise


def _pretend(release: str) -> None:
    """pip's --python-version chooses the wheels, but markers would still ask this interpreter."""
    vars(platform).update(python_version=lambda: release, python_version_tuple=lambda: tuple(release.split(".")))


def _failed_page(record: logging.LogRecord) -> str:
    """Why pip skips an index page, which it reports only in its log; "" for other records."""
    match = SKIPPED.match(record.getMessage())
    responses = (getattr(argument, "response", None) for argument in record.args or ())
    if match is None or any(response is not None and is_absent(response) for response in responses):
        return ""
    url, why = filter(None, match.groups())
    why = why.partition(" for url: ")[0]
    if why.startswith(("401 ", "403 ")):
        return f"the index refuses the worker at {url} ({why[:100]}): {LOG_IN}"
    if "(Caused by " in why:  # after the retries
        why = why.partition("(Caused by ")[2].removesuffix(")")
    return f"the index does not respond at {url} ({why[-100:]})"


def is_absent(response: Any) -> bool:
    """Whether the response says that the index has no such package, which is normal with several
    indexes. PyTorch's index says it with 403, and so does any S3 bucket that may not be listed."""
    hides = response.headers.get("Server") == "AmazonS3" or urlsplit(response.url).hostname == "download.pytorch.org"
    return response.status_code in ((403, 404) if hides else (404,))


def _refuse_truncated_responses() -> None:
    """urllib3 1, which older releases of pip contain, accepts a body that is shorter than its
    Content-Length. A truncated index page lacks the newest releases."""
    response = importlib.import_module("pip._vendor.urllib3.response").HTTPResponse
    response.__init__ = partialmethod(response.__init__, enforce_content_length=True)


def _check(wheel: str) -> None:
    """pip would fetch whatever URL a wheel names as its dependency."""
    name = os.path.basename(wheel)
    try:
        with zipfile.ZipFile(wheel) as archive:
            texts = [archive.read(one) for one in archive.namelist() if one.endswith(".dist-info/METADATA")]
    except zipfile.BadZipFile as error:
        sys.exit(f"ERROR: wheels/{name} is not a wheel: {error}")
    if any(re.search(rb"(?im)(^|\r)requires-dist:([^\r\n]|[\r\n]+[ \t])*@", text) for text in texts):
        sys.exit(f"ERROR: wheels/{name} depends on a package by URL, which is not supported")
