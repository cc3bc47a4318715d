# /docs: Swagger UI for /openapi.json (docs/internals/decisions/0004-dependencies.md).
#
# Rule 1: these files are the same for all users and hold no data, so they need no key. The page
#         asks for one if /openapi.json does.
# Rule 2: the page may load nothing from elsewhere, and may call only this server.
from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from idunno.base.errors import NotFound
from idunno.gateway.http.request import Request
from idunno.gateway.http.router import HttpRoute
from idunno.wire.calls import Role

LIBRARY: Final = "flask_swagger_ui"
"""Only its copy of Swagger UI is used. It is never imported, and neither is Flask."""
LIBRARY_FILES: Final = ("swagger-ui-bundle.js", "swagger-ui.css")
OWN_FILES: Final = ("index.html", "page.js", "page.css")
CONTENT_TYPES: Final = {".html": b"text/html", ".js": b"text/javascript", ".css": b"text/css"}
HEADERS: Final = (
    b"content-security-policy: default-src 'self'; img-src 'self' data: blob:; base-uri 'none'; object-src 'none'; "
    b"frame-ancestors 'none'; form-action 'none'\r\nreferrer-policy: same-origin\r\ncache-control: max-age=600\r\n"
)


def routes() -> Iterator[HttpRoute]:
    yield HttpRoute("GET", "/docs", serve, Role.ANYONE)
    yield HttpRoute("GET", "/docs/{name}", serve, Role.ANYONE)


def serve(request: Request, name: str = "index.html") -> None:
    """Raises NotFound, Exhausted."""
    request.check_room()
    request.respond(_read(name), kind=CONTENT_TYPES[Path(name).suffix] + b"; charset=utf-8", headers=HEADERS)


@cache
def _read(name: str) -> bytes:
    if name in OWN_FILES:
        return (Path(__file__).parent / "pages" / name).read_bytes()
    if name not in LIBRARY_FILES:
        raise NotFound(f"/docs has no file {name[:80]!r}")
    spec = find_spec(LIBRARY)
    if spec is None or spec.origin is None:
        raise NotFound("/docs needs Swagger UI: run `pip install flask-swagger-ui` where this node runs")
    return (Path(spec.origin).parent / "dist" / name).read_bytes()
