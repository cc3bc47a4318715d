"""Routes requests by their Host header: to a web app, or to the routes of the address.

Rule 1: an app's host has only the app, whatever the path, and also while there is no such app.
Rule 2: a browser adds a key of HTTP Basic to all requests for that host, whichever page sends
        them. So no other page may use it, and it opens nothing once the host is no longer an app's.
        The same holds for the session cookie that it earns.
Rule 3: the cluster's domain needs a key at every address, and its ports serve only known names.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import CATCHING_UP, Conflict, IdunnoError, InvalidArgument, NotFound, NotReady, PermissionDenied
from idunno.gateway.access.access import Access
from idunno.gateway.access.core.keys import has_key, is_basic
from idunno.gateway.access.sessions import BY_SESSION, HostSessions, has_session_cookie
from idunno.gateway.control.messages import Address, AppHost
from idunno.gateway.http import cors
from idunno.gateway.http.guard import ADD_NAME, Guard, check_page, host_name, is_address
from idunno.gateway.http.heads import NEVER_CACHED
from idunno.gateway.http.request import APP_HOST, DOMAIN_HOST, NO_HOST, PUBLIC_HOST, TEXT, Handler, Request, Router
from idunno.gateway.http.router import Action
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.protocols.web.core.public import why_no_app
from idunno.gateway.protocols.web.exchange import UNAVAILABLE
from idunno.gateway.protocols.web.routes import WebRouter
from idunno.models.hosted.domain import CHALLENGE_PATH, PROBE_TOKEN
from idunno.models.hosted.web import WEB
from idunno.plugins.protocols.registry import WEB_APP

CACHED_MAX: Final = 256
"""The values of Host whose router is kept."""
LIVENESS_PATHS: Final = (b"healthz", b"v2/health/live")
"""A supervisor kills a node that fails these. Routers ignore the slashes around a path."""
PROBE_PATH: Final = (CHALLENGE_PATH + PROBE_TOKEN).encode()
UNKNOWN_HOST: Final = "no web app has this host name: `idunno domain show` lists those that are served"
_find_names: Final = re.compile(rb"[\w.-]+").findall


class HostRouter:
    """The first router of an address. `usual` gets the requests that are not for an app's host.
    `with_keys` returns the same routes for a host name at which they need a key."""

    def __init__(
        self,
        service: InferenceService,
        access: Access,
        address: Address,
        hosts: HostNames,
        usual: Router,
        with_keys: Callable[[str], Router],
    ) -> None:
        self._with_keys = lru_cache(1)(with_keys)
        self._service, self._access, self._address, self._hosts, self._usual = service, access, address, hosts, usual
        if address.cluster:  # a node's name may be below the domain, and so share a site with the apps
            self._usual = partial(self._route_domain, usual)
        self._origins = frozenset(origin.encode() for origin in address.origins)
        self._router_of = lru_cache(CACHED_MAX)(self._choose_router)

    def route(self, request: Request) -> Handler:
        """Raises IdunnoError."""
        header = request.headers.get(b"host", b"")
        if (
            request.target == PROBE_PATH
            and self._address.cluster
            and not (request.may_be_large or self.is_app_host(header))
        ):
            return lambda request: request.respond(self._address.cluster.encode(), kind=TEXT)
        return self._router_of(header)(request)

    def is_app_host(self, header: bytes) -> bool:
        name = host_name(header)
        if (app := self._hosts.app_at(name)) is not None:
            return not _is_other_kind(self._service, app.model, name, self._hosts)
        return bool(self._local_models(name))

    def forget(self) -> None:
        """Call this when the host names have changed."""
        self._router_of.cache_clear()

    def _choose_router(self, header: bytes) -> Router:
        name, hosts = host_name(header), self._hosts
        if hosts.domain is not None and name == hosts.domain.name:
            return partial(self._route_domain, self._with_keys(name))
        if not header or name in hosts.own or is_address(name):
            return self._usual
        if not name and any(map(self.is_app_host, _find_names(header))):  # a proxy may take it for the app's
            return partial(_refuse, InvalidArgument, "the Host header is not valid: send one, as NAME or NAME:PORT")
        if (app := hosts.app_at(name)) is not None:
            return self._app_router(name, app)
        if (self._address.cluster or hosts.is_below_domain(name)) and not hosts.is_node(name):
            return partial(_refuse, NotFound, UNKNOWN_HOST)
        return self._router_of_other(name) if self._address.has_own_routes else self._usual

    def _router_of_other(self, name: str) -> Router:
        models = self._local_models(name)
        if len(models) > 1:
            return partial(_refuse, Conflict, f"{name} may mean several models, which differ in case: use /web/NAME/")
        if models:
            return self._app_router(name, AppHost(models[0]))
        return self._route_former if self._hosts.was_app(name) else self._route_unknown

    def _local_models(self, name: str) -> list[str]:
        return [] if self._address.is_open else self._hosts.local_models(name)

    def _app_router(self, name: str, host: AppHost) -> Router:
        if not self._address.has_own_routes:
            return partial(_refuse, NotFound, f"{name} is the host of a web app, which this port does not serve")
        needs_key = self._address.requires_keys or self._hosts.app_at(name) is not None
        address = replace(self._address, protocol=WEB_APP + host.model, requires_keys=needs_key)
        router = AppRouter(self._service, self._access, address, self._hosts, name)
        return router if host.is_public else cors.with_preflights(self._origins, router)

    def _route_unknown(self, request: Request) -> Handler:
        """Route a request for any other name. Until the node has caught up, it may be an app's."""
        if not self._service.backend.is_caught_up and not self._is_liveness_check(request):
            raise NotReady(CATCHING_UP)
        return self._usual(request)

    def _is_liveness_check(self, request: Request) -> bool:
        """Only an open address serves them at names that it does not know."""
        path = request.target.partition(b"?")[0]
        return self._address.is_open and path.strip(b"/") in LIVENESS_PATHS

    def _route_former(self, request: Request) -> Handler:
        """Route a request for a name that was an app's, whose page may still be open (rule 2)."""
        if self._has_saved_key(request):
            raise PermissionDenied(
                "this was the host of a web app, so a browser's saved key is not accepted: if it is a name of this "
                f"server, {ADD_NAME}"
            )
        return self._usual(request)

    def _route_domain(self, router: Router, request: Request) -> Handler:
        request.headers[DOMAIN_HOST] = b""
        if self._has_saved_key(request):  # the pages of all apps could use it
            raise PermissionDenied(
                "the domain takes no key that a browser has saved: send it as `Authorization: Bearer KEY`"
            )
        return router(request)

    def _has_saved_key(self, request: Request) -> bool:
        headers = request.headers
        is_browser = b"origin" in headers or b"sec-fetch-site" in headers
        return is_browser and _has_basic_key(request) and headers.get(b"origin") not in self._origins


class AppRouter(WebRouter):
    """The router of one host name. `address` describes it as if it were the app's own address."""

    _may_compress = True

    def __init__(
        self, service: InferenceService, access: Access, address: Address, hosts: HostNames, name: str
    ) -> None:
        origins = {origin.encode() for origin in address.origins}
        super().__init__(service, access, address, Guard(None, origins))
        self._hosts, self._name, self._origins = hosts, name, origins
        self._assigned = hosts.app_at(name)  # None for NAME.localhost
        self._is_public = self._assigned is not None and self._assigned.is_public
        self._may_close = self._assigned is not None
        if self._needs_key and not self._is_public:
            self._sessions = HostSessions(access, name, self._model)
            self._with_session = access.with_key(self.route, is_required=True, key_of=self._sessions.key)

    def __call__(self, request: Request) -> Handler:
        request.headers[APP_HOST] = b""
        if self._assigned is not None and _is_other_kind(self._service, self._model, self._name, self._hosts):
            raise NotFound(UNKNOWN_HOST)
        if self._is_public:
            request.headers[PUBLIC_HOST] = b""
        return super().__call__(request)

    def _admit(self, request: Request, model: str, key: bytes) -> Action:
        if self._sessions is None or not has_session_cookie(request):
            return super()._admit(request, model, key)
        request.headers[NEVER_CACHED] = b""
        if key:  # even a wrong one, or its user would act as another
            return super()._admit(request, model, key)
        request.headers[BY_SESSION] = b""
        self._check_sender(request, model)
        self._sessions.key(request, self._service.clock()).rights.check(model)
        return self._with_session

    def _check_sender(self, request: Request, model: str) -> None:
        headers = request.headers
        # No page can forge this. Origin may differ from Host even so: a balancer can drop the port.
        if headers.get(b"sec-fetch-site") == b"same-origin" or headers.get(b"origin") in self._origins:
            return
        self._guard.check_origin(request)
        is_link = headers.get(b"sec-fetch-dest") == b"document"
        is_added_by_browser = BY_SESSION in headers or _has_basic_key(request)
        if is_added_by_browser and not is_link:
            check_page(headers, "this app with the browser's key")

    def _check_open(self, model: str) -> None:
        if self._hosts.app_at(self._name) != self._assigned:
            raise NotReady("the settings of this host have changed while the request arrived: send it again")
        if self._is_public and why_no_app(self._service.backend.routes.get(model)):
            raise NotReady(UNAVAILABLE)


def _is_other_kind(service: InferenceService, model: str, name: str, hosts: HostNames) -> bool:
    """Whether `name` is NAME.DOMAIN of a model that is no web app. Strangers must not tell that
    from an unknown name."""
    if name in hosts.assigned:
        return False
    route = service.backend.routes.get(model)
    return route is not None and route.signature is not None and route.signature.kind != WEB


def _has_basic_key(request: Request) -> bool:
    given = request.headers.get(b"authorization", b"")
    return is_basic(given) and has_key(given)


def _refuse(error: type[IdunnoError], text: str, request: Request) -> Handler:
    request.headers[NO_HOST] = b""
    raise error(text)
