"""Checks the declared route of a container's server, which may answer OPTIONS in any way.

A route is refused only if the server has said that it lacks it, and a POST confirms that. No other
server gets a synthetic row: it may not survive one.
"""

from __future__ import annotations

import re
from typing import Any, Final

from idunno.runtimes.web.common.host_check import WRONG_HOST
from idunno.runtimes.web.common.responses import Response
from idunno.runtimes.web.common.route import ask, documented_fields, no_such_route
from idunno.runtimes.web.common.running import RunningApp

_routes_options: Final = re.compile(rb"gunicorn|uvicorn|werkzeug|hypercorn|waitress|express", re.IGNORECASE).search
"""Finds the servers whose usual frameworks answer OPTIONS with 404 only for an unknown path."""


def choose_name(app: RunningApp, route: str, names: tuple[str, ...]) -> None:
    """Rows go to localhost, unless the app prefers one of its host names."""
    rejections = {}
    for name in ("localhost", *names):
        app.name = name
        status = ask(app, "OPTIONS", route).status
        rejections[name] = status in WRONG_HOST, status == 404
    app.name = min(rejections, key=rejections.__getitem__)


def checked_fields(app: RunningApp, route: str, warnings: list[str]) -> dict[str, Any]:
    """The schemas of a row's fields. Raises ModelFailed if the app has no such route."""
    found = documented_fields(lambda: ask(app, "GET", "/openapi.json").value(), route, warnings)
    if found.fields is not None:
        return found.fields
    options = ask(app, "OPTIONS", route)
    if _seems_missing(options, has_schema=bool(found.post_routes)):
        posted = ask(app, "POST", route, b"{}")
        is_unknown = posted.status == 404 and posted.body == options.body.replace(b"OPTIONS", b"POST")
        if is_unknown or posted.status in (307, 308, 405):
            raise no_such_route(route, found.post_routes)
    return {}


def _seems_missing(options: Response, *, has_schema: bool) -> bool:
    if options.status in (307, 308, 404):
        software = options.headers.get(b"server", b"") + options.headers.get(b"x-powered-by", b"")
        return has_schema or _routes_options(software) is not None
    return b"POST" not in options.headers.get(b"allow", b"POST")
