"""Below /web/NAME, an app's code sees its own paths, and the URLs that it builds have the prefix.

Flask does so by itself. A scope has the app's own path, and the prefix as its `root_path`. The
frameworks here expect a path to begin with that, so their routers get it back.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any, Final, TypeAlias

from idunno.sandbox.child.after_import import after_import

Scope: TypeAlias = dict[str, Any]
PREFIX: Final = "idunno.prefix"
"""The key of a scope with what its path lacks."""
_IS_HIDDEN: Final = "idunno.hidden"
"""The key of a scope whose `root_path` lacks the prefix too."""
_WRAPPERS_MAX: Final = 50


@cache
def install() -> None:
    """Call it before the app is imported."""
    after_import(
        {
            "starlette._utils": _starlette_routes,
            "starlette.routing": _starlette_mounts,
            "starlette.requests": _starlette_urls,
            "quart.asgi": _quart,
            "django.core.handlers.base": _django_views,
            "django.core.handlers.wsgi": _django_wsgi,
            "django.core.handlers.asgi": lambda module: _hide_from(module.ASGIHandler),
            "litestar.app": lambda module: _hide_from(module.Litestar),
            "asgiref.wsgi": lambda module: _wsgi_adapter(module.WsgiToAsgiInstance),
            **dict.fromkeys(("a2wsgi.wsgi", "starlette.middleware.wsgi", "uvicorn.middleware.wsgi"), _wsgi_adapter),
        }
    )


def _missing(scope: Scope) -> str:
    """The prefix, unless the app has replaced `root_path` by one of its own."""
    prefix: str = scope.get(PREFIX, "")
    return prefix if _IS_HIDDEN in scope or scope.get("root_path", "").startswith(prefix) else ""


def _hidden(scope: Scope) -> Scope:
    """The scope as at the app's own address, which suits any router. URLs use `app_root_path`."""
    if not (prefix := _missing(scope)) or _IS_HIDDEN in scope:
        return scope
    return {"app_root_path": prefix, **scope, "root_path": scope["root_path"].removeprefix(prefix), _IS_HIDDEN: True}


def _restored(scope: Scope) -> Scope:
    """The scope as ASGI specifies it."""
    if not (prefix := _missing(scope)):
        return scope
    paths = {"path": prefix + scope["path"], "root_path": prefix + scope["root_path"].removeprefix(prefix)}
    return scope | paths | {PREFIX: ""}


def _hide_from(app_class: Any) -> None:
    call = app_class.__call__

    async def call_without_prefix(app: Any, scope: Scope, receive: Any, send: Any) -> None:
        await call(app, _hidden(scope), receive, send)

    app_class.__call__ = call_without_prefix


def _wsgi_adapter(owner: Any) -> None:
    """WSGI has a variable for the prefix, so its apps need no patch."""
    build = owner.build_environ

    def build_environ(*arguments: Any) -> dict[str, Any]:
        prefix = next(_missing(one) for one in arguments if isinstance(one, dict))
        environ: dict[str, Any] = build(*(_hidden(one) if isinstance(one, dict) else one for one in arguments))
        environ["SCRIPT_NAME"], environ[PREFIX] = prefix + environ["SCRIPT_NAME"], prefix
        return environ

    owner.build_environ = build_environ


def _starlette_routes(module: Any) -> None:
    if (route_path := getattr(module, "get_route_path", None)) is None:
        return  # before 0.35, a path has no prefix

    def get_route_path(scope: Scope) -> Any:
        prefix = _missing(scope)
        return route_path(
            {"path": scope["path"], "root_path": scope["root_path"].removeprefix(prefix)} if prefix else scope
        )

    module.get_route_path = get_route_path


def _starlette_mounts(module: Any) -> None:
    """A mounted app of another framework does its own routing."""
    handle = module.Mount.handle

    async def handle_mounted(mount: Any, scope: Scope, receive: Any, send: Any) -> None:
        await handle(mount, scope if _is_starlette(mount.app, module.Router) else _hidden(scope), receive, send)

    if hasattr(module, "get_route_path"):
        module.Mount.handle = handle_mounted


def _is_starlette(app: Any, router: type) -> bool:
    for _ in range(_WRAPPERS_MAX):
        if isinstance(getattr(app, "router", app), router) or hasattr(app, "lookup_path"):  # StaticFiles
            return True
        app = getattr(app, "app", None)  # that of a middleware
    return False


def _starlette_urls(module: Any) -> None:
    """As in Flask, `request.url` has the prefix, and the request's path does not."""
    plain_url = module.HTTPConnection.url.fget
    adds_root = module.URL(scope={"root_path": "/a", "path": "/b", "headers": []}).path == "/a/b"

    class URL(module.URL):  # type: ignore[misc]
        prefix = ""

        @property
        def path(self) -> Any:
            return super().path.removeprefix(self.prefix)

        def replace(self, **parts: Any) -> Any:
            if self.prefix and "path" in parts:
                parts["path"] = self.prefix + parts["path"].removeprefix(self.prefix)
            changed = super().replace(**parts)
            changed.prefix = self.prefix
            return changed

    def url(request: Any) -> Any:
        if not hasattr(request, "_url") and (prefix := _missing(request.scope)):
            request._url = URL(scope=request.scope if adds_root else _restored(request.scope))
            request._url.prefix = prefix
        return plain_url(request)

    module.HTTPConnection.url = property(url)


def _quart(module: Any) -> None:
    create = module.ASGIHTTPConnection.__init__
    module.ASGIHTTPConnection.__init__ = lambda connection, app, scope: create(connection, app, _restored(scope))


def _django_wsgi(module: Any) -> None:
    """Django's middleware gets no prefix at all, since it compares paths with `reverse()`."""
    call = module.WSGIHandler.__call__

    def call_without_prefix(handler: Any, environ: dict[str, Any], start_response: Any) -> Any:
        prefix = environ.get(PREFIX, "")
        environ["SCRIPT_NAME"] = environ.get("SCRIPT_NAME", "").removeprefix(prefix)
        return call(handler, environ, start_response)

    module.WSGIHandler.__call__ = call_without_prefix


def _django_views(module: Any) -> None:
    load = module.BaseHandler.load_middleware

    async def restore_async(*arguments: Any) -> None:
        _restore_for_view(*arguments)

    def load_middleware(handler: Any, **mode: bool) -> None:
        load(handler, **mode)
        handler._view_middleware.append(restore_async if mode.get("is_async") else _restore_for_view)

    module.BaseHandler.load_middleware = load_middleware


def _restore_for_view(request: Any, *_: object) -> None:
    """The last `process_view`. `request.path` stays the app's own."""
    from django.conf import settings
    from django.urls import get_script_prefix, set_script_prefix

    scope = getattr(request, "scope", None) or request.META
    if not (prefix := scope.get(PREFIX)) or settings.FORCE_SCRIPT_NAME is not None:
        return
    set_script_prefix(prefix + get_script_prefix())
    request.META["SCRIPT_NAME"] = prefix + request.META["SCRIPT_NAME"]
    full_path: Callable[..., str] = request.get_full_path
    request.get_full_path = lambda *arguments, **keywords: prefix + full_path(*arguments, **keywords)
