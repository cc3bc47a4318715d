"""Starts a web app, and makes a model of its declared route."""

from __future__ import annotations

from typing import Any, Final

from idunno.base.errors import ModelFailed
from idunno.models.kinds.interface import Predictor, Setup
from idunno.models.kinds.run_files import RunFiles
from idunno.runtimes.web.common.host_check import check_hosts
from idunno.runtimes.web.common.route import documented_fields, fetch, no_such_route, predictor_of
from idunno.runtimes.web.host import Host
from idunno.runtimes.web.starting import start_app
from idunno.sandbox.migrations.hooks import Hooks

WRONG_HOST: Final = (400, 403, 404, 421)
"""The statuses with which frameworks reject a Host header."""


def load(setup: Setup) -> Predictor:
    launch = RunFiles.in_folder(setup.folder).launch
    if launch.container is not None:
        from idunno.runtimes.web.container.load import load_container  # an app's packages may lack its imports
        from idunno.sandbox.child.container import current

        return load_container(setup, launch.container, current())
    if setup.migrates:
        Hooks(ModelFailed).install()
    host = start_app(setup.folder, launch)
    warnings: list[str] = []
    try:
        check_hosts(host, host.app)
        if launch.route and setup.hosts:
            _choose_name(host, launch.route, setup.hosts)
        fields = _checked_fields(host, launch.route, warnings) if launch.route and setup.signature is None else {}
    except Exception:
        host.close()  # the app holds the main thread, so the process could not end
        raise
    return predictor_of(host, launch.route, fields, warnings)


def _choose_name(host: Host, route: str, names: tuple[str, ...]) -> None:
    """Rows go to localhost, unless the app accepts only one of its host names."""
    for name in ("localhost", *names):
        host.name = name
        if host.wait(fetch(host, "OPTIONS", route)).status not in WRONG_HOST:
            return
    host.name = "localhost"


def _checked_fields(host: Host, route: str, warnings: list[str]) -> dict[str, Any]:
    """The schemas of a row's fields. Raises ModelFailed if the app has no such route."""
    found = documented_fields(lambda: _document(host), route, warnings)
    if found.fields is not None:
        return found.fields
    probe = host.wait(fetch(host, "OPTIONS", route))
    lacks_post = probe.status == 200 and b"POST" not in probe.headers.get(b"allow", b"POST")
    if probe.status in (307, 308, 404) or lacks_post or found.has_path:
        rules = host.app.url_map.iter_rules() if hasattr(host.app, "url_map") else ()
        known = [*found.post_routes, *(rule.rule for rule in rules if "POST" in (rule.methods or ()))]
        raise no_such_route(route, known)
    return {}


def _document(host: Host) -> Any:
    """The app's OpenAPI document, if it has one."""
    if hasattr(app := host.app, "openapi_schema"):  # FastAPI has one even if it does not publish it
        cached, document = app.openapi_schema, app.openapi()
        app.openapi_schema = cached  # the first request adds its root path
        return document
    return host.wait(fetch(host, "GET", "/openapi.json")).value()
