"""Starts a web app, and makes a model of its declared route."""

from __future__ import annotations

import traceback
from typing import Any, Final, NoReturn

from idunno.base.errors import ModelFailed
from idunno.base.text import some_of
from idunno.models.hosted.web import NO_ROUTE
from idunno.models.kinds.interface import Predictor, RowsRejected, Setup
from idunno.models.kinds.run_files import RunFiles
from idunno.runner.adapters.built_in import BuiltInPredictor
from idunno.runtimes.common import openapi
from idunno.runtimes.web.host import Host
from idunno.runtimes.web.route import Route, fetch
from idunno.runtimes.web.starting import start_app

WRONG_HOST: Final = (400, 403, 404, 421)
"""The statuses with which frameworks reject a Host header."""


def load(setup: Setup) -> Predictor:
    launch = RunFiles.in_folder(setup.folder).launch
    host = start_app(setup.folder, launch)
    if launch.route and setup.hosts:
        _choose_name(host, launch.route, setup.hosts)
    warnings: list[str] = []
    fields = _checked_fields(host, launch.route, warnings) if launch.route and setup.signature is None else {}
    return BuiltInPredictor(
        Route(host, launch.route) if launch.route else _refuse,
        "values",
        independent="each row is a request of its own",
        schema=openapi.columns(fields),
        unions=openapi.unions(fields),
        samples=openapi.samples(fields),
        warnings=warnings,
        web=host,
        route=launch.route,
    )


def _choose_name(host: Host, route: str, names: tuple[str, ...]) -> None:
    """Rows go to localhost, unless the app accepts only one of its host names."""
    for name in ("localhost", *names):
        host.name = name
        if host.wait(fetch(host, "OPTIONS", route)).status not in WRONG_HOST:
            return
    host.name = "localhost"


def _refuse(rows: list[Any]) -> NoReturn:
    raise RowsRejected(dict.fromkeys(range(len(rows)), NO_ROUTE))


def _checked_fields(host: Host, route: str, warnings: list[str]) -> dict[str, Any]:
    """The schemas of a row's fields. Raises ModelFailed if the app has no such route."""
    try:
        document = _document(host)
        routes = openapi.post_routes(document)
        if (operation := routes.get(route.partition("?")[0])) is not None:
            if why := openapi.why_no_rows(operation):
                warnings.append(f"{route} {why}, but jobs and `idunno predict` send each row as a JSON body")
            return openapi.fields(document, operation)
    except Exception as error:  # noqa: BLE001 - an app serves well without a valid schema
        traceback.print_exception(error)
        warnings.append(f"its OpenAPI schema cannot be read ({type(error).__name__}), so column types are inferred")
        document, routes = {}, {}
    probe = host.wait(fetch(host, "OPTIONS", route))
    lacks_post = probe.status == 200 and b"POST" not in probe.headers.get(b"allow", b"POST")
    if probe.status in (307, 308, 404) or lacks_post or route in document.get("paths", ()):
        rules = host.app.url_map.iter_rules() if hasattr(host.app, "url_map") else ()
        known = [*routes, *(rule.rule for rule in rules if "POST" in (rule.methods or ()))]
        raise ModelFailed(f"the app has no POST route {route}" + (f", only {some_of(known)}" if known else ""))
    return {}


def _document(host: Host) -> Any:
    """The app's OpenAPI document, or an empty one."""
    if hasattr(app := host.app, "openapi_schema"):  # FastAPI has one even if it does not publish it
        cached, document = app.openapi_schema, app.openapi()
        app.openapi_schema = cached  # the first request adds its root path
        return document
    found = host.wait(fetch(host, "GET", "/openapi.json")).value()
    return found if isinstance(found, dict) else {}
