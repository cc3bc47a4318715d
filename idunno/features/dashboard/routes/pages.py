# The files of the dashboard, and what its routes share.
#
# Rule 1: they are the same for all users and hold no data, so they need no key.
# Rule 2: a page may load only these files, may call only this server, and may not be framed.
from __future__ import annotations

from functools import cache
from importlib.resources import files
from typing import Final
from urllib.parse import parse_qsl

from idunno.base.errors import NotFound
from idunno.gateway.http.request import Request

POLICY: Final = b"default-src 'self'; base-uri 'none'; object-src 'none'; frame-ancestors 'none'; form-action 'self'"
PRIVATE: Final = (
    b"cache-control: no-store\r\nreferrer-policy: no-referrer\r\ncross-origin-resource-policy: same-origin\r\n"
)
"""The headers of all dashboard responses."""
_HEADERS: Final = b"%bcontent-security-policy: %b\r\ncross-origin-opener-policy: same-origin\r\n" % (PRIVATE, POLICY)
CONTENT_TYPES: Final = {
    "html": b"text/html; charset=utf-8",
    "js": b"text/javascript; charset=utf-8",
    "css": b"text/css; charset=utf-8",
    "svg": b"image/svg+xml",
}


def serve_file(request: Request, name: str) -> None:
    """Raises NotFound."""
    content = _load_files().get(name)
    if content is None:
        raise NotFound(f"the dashboard has no file {name[:80]!r}")
    request.respond(content, kind=CONTENT_TYPES[name.rpartition(".")[2]], headers=_HEADERS)


def query_of(request: Request) -> dict[str, str]:
    return dict(parse_qsl(request.target.partition(b"?")[2].decode(errors="replace")))


def respond_json(request: Request, value: object) -> None:
    request.respond_json(value, headers=PRIVATE)


@cache
def _load_files() -> dict[str, bytes]:
    top = files("idunno.features.dashboard") / "pages"
    return {
        prefix + entry.name: entry.read_bytes()
        for prefix, folder in (("", top), ("views/", top / "views"))
        for entry in folder.iterdir()
        if entry.name.rpartition(".")[2] in CONTENT_TYPES
    }
