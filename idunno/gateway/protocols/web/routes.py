# Routes requests to web apps: below /web/NAME/, and at the root of an app's own address.
# host_routes.py adds their host names.
#
# Rule 1: they bypass the usual router, which decodes paths and bodies, and treats HEAD as GET.
# Rule 2: what follows from a head is computed once, and cached with it. Keys, owners and versions
#         change, so they are checked for each request.
# Rule 3: a request may have effects, so pipelined ones run in turn.
from __future__ import annotations

from functools import partial
from typing import Final
from urllib.parse import unquote_to_bytes

from idunno.base.errors import InvalidArgument, NotFound, NotReady, PermissionDenied, Unauthenticated
from idunno.gateway.access.access import KEY_HINT, Access
from idunno.gateway.control.messages import WEB_APP, Address
from idunno.gateway.http.connection import DECLINED_UPGRADE, HTTP_1_0
from idunno.gateway.http.errors import Unsupported
from idunno.gateway.http.guard import Guard
from idunno.gateway.http.proxies import TrustedProxies
from idunno.gateway.http.request import TEXT, Handler, Request, Router
from idunno.gateway.http.router import FOR_PREDICT, Action, HttpRoute
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common.predictions import wait_for_signature
from idunno.gateway.protocols.web.core.headers import find_credential, for_app
from idunno.gateway.protocols.web.core.public import why_not_public
from idunno.gateway.protocols.web.exchange import UNAVAILABLE, Exchange
from idunno.models.hosted.web import WEB, WebRequest
from idunno.wire.calls import Role

PREFIX: Final = b"/web/"


class WebRouter:
    """The router of an app's own address. At other addresses, `before` adds /web/."""

    def __init__(self, service: InferenceService, access: Access, address: Address, guard: Guard) -> None:
        self._service, self._access, self._guard, self._owner = service, access, guard, address.public
        self._is_public = bool(address.public)
        self._may_close = self._is_public  # whether each request needs `_check_open`
        self._model = address.protocol.removeprefix(WEB_APP) if address.protocol.startswith(WEB_APP) else ""
        self._scheme = "https" if address.is_open else "http"
        self._proxies = TrustedProxies(address.trusted_proxies)
        self._needs_key = address.is_open or address.requires_keys
        path = "/{path}" if self._model else "/web/{model}/{path}"
        self.route = HttpRoute("ANY", path, self._serve, Role.USER, allow=FOR_PREDICT)
        self._with_key = access.with_key(self.route, is_required=self._needs_key)

    def before(self, router: Router) -> Router:
        return lambda request: (self if request.target.startswith(PREFIX) else router)(request)

    def __call__(self, request: Request) -> Handler:
        """Raises IdunnoError."""
        self._service.check_caught_up()
        path, mark, query = request.target.partition(b"#")[0].partition(b"?")
        model, root = self._model, ""
        if not model:
            name, slash, rest = path.removeprefix(PREFIX).partition(b"/")
            model, root, path = name.decode("latin-1"), (PREFIX + name).decode("latin-1"), slash + rest
        headers, key = for_app(request.lines or list(request.headers.items()))
        action = self._serve if self._is_public else self._admit(request, model, key)
        _check_supported(request)
        if root and model and not path:  # the app's relative links and cookies would be those of /web/
            location = b"location: %b/%b%b\r\n" % (root.encode("latin-1"), mark, query)
            return lambda request: request.respond(b"", 307, TEXT, location)
        version = "1.0" if HTTP_1_0 in request.headers else "1.1"
        head = WebRequest(request.method.decode(), path, query, headers, root, self._scheme, http_version=version)
        serve = partial(action, model=model, head=head)
        return lambda request: None if request.connection.defer(request, serve) else serve(request)

    def _admit(self, request: Request, model: str, key: bytes) -> Action:
        """The checks before a body is read. Raises PermissionDenied, Unauthenticated."""
        self._check_sender(request, model)
        if key:
            request.headers[b"authorization"] = key  # where Access reads it; the app's headers are a copy
            self._access.key(request, self._service.clock()).rights.check(model)
            return self._with_key
        if self._needs_key:
            raise Unauthenticated(f"this request needs a key: {KEY_HINT}, or as `X-API-Key: KEY`")
        return self._serve

    def _check_sender(self, request: Request, model: str) -> None:
        """Raises PermissionDenied if a foreign page may have sent the request."""
        self._guard.check_host(request.headers)
        try:
            self._guard.check_origin(request)
        except PermissionDenied:
            if self._model or request.headers.get(b"origin") != b"null":
                raise
            raise PermissionDenied(
                "a page below /web/ cannot send forms, because browsers do not tell it from a page of another site: "
                f"open it at {model[:80]}.localhost on the node's machine, or give it a host name with `idunno config "
                f"{model[:80]} --host HOST`"
            ) from None

    def _check_open(self, model: str) -> None:
        """Raises NotReady unless the address serves this model now."""
        if why_not_public(self._service.backend.routes.get(model), self._owner):
            raise NotReady(UNAVAILABLE)

    def _serve(self, request: Request, model: str, head: WebRequest) -> None:
        """Raises IdunnoError."""
        if self._may_close:
            self._check_open(model)
        endpoint = self._service.endpoint(model)  # never an application of this name, which may be anyone's
        route = endpoint.route
        if route.signature_pending:
            return wait_for_signature(request, partial(self._serve, model=model, head=head))
        if route.signature is not None and route.signature.kind != WEB:
            raise NotFound(f"{model} is not a web app: post rows to /models/{model} at idunno's own address")
        return Exchange(self._service, request, endpoint).forward(head, self._proxies)


def _check_supported(request: Request) -> None:
    """Raises Unsupported, InvalidArgument."""
    headers = request.headers
    if b"websocket" in headers.get(DECLINED_UPGRADE, b"").lower():
        raise Unsupported("idunno does not serve WebSockets: use a streamed response, such as server-sent events")
    if request.method == b"CONNECT":
        raise Unsupported("idunno opens no tunnels: use another method than CONNECT")
    if headers.get(b"transfer-encoding", b"chunked").strip().lower() != b"chunked":
        raise Unsupported("the only Transfer-Encoding is chunked: use Content-Encoding for a compressed body")
    if find_credential(unquote_to_bytes(request.target)):
        raise InvalidArgument("the URL holds a key of idunno, which the app must not see: send it in a header")
