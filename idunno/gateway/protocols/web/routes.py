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

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, NotFound, NotReady, PermissionDenied, TooLarge, Unauthenticated
from idunno.gateway.access.access import KEY_HINT, Access
from idunno.gateway.access.core.keys import KeyState, is_basic
from idunno.gateway.access.sessions import HostSessions
from idunno.gateway.control.messages import Address
from idunno.gateway.http import config
from idunno.gateway.http.errors import Unsupported
from idunno.gateway.http.guard import Guard
from idunno.gateway.http.heads import FOR_APP, HTTP_1_0, STREAMS_EARLY, is_handshake
from idunno.gateway.http.request import TEXT, Handler, Request, Router
from idunno.gateway.http.router import FOR_PREDICT, Action, HttpRoute
from idunno.gateway.inference.core.request import ModelRoute
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.protocols.common.predictions import wait_for_signature
from idunno.gateway.protocols.web.core.forwarding import with_true_url
from idunno.gateway.protocols.web.core.headers import find_credential, for_app
from idunno.gateway.protocols.web.core.public import why_not_public
from idunno.gateway.protocols.web.exchange import UNAVAILABLE, AppHead, Exchange, has_container
from idunno.gateway.protocols.web.tunnels import SocketExchange, UploadExchange
from idunno.models.hosted.web import WEB, WebRequest
from idunno.plugins.protocols.registry import WEB_APP
from idunno.wire.calls import Role

PREFIX: Final = b"/web/"


class WebRouter:
    """The router of an app's own address. At other addresses, `before` adds /web/."""

    _may_compress = False

    def __init__(self, service: InferenceService, access: Access, address: Address, guard: Guard) -> None:
        self._service, self._access, self._guard, self._owner = service, access, guard, address.public
        self._is_public = bool(address.public)
        self._may_close = self._is_public  # whether each request needs `_check_open`
        self._model = address.protocol.removeprefix(WEB_APP) if address.protocol.startswith(WEB_APP) else ""
        self._scheme = "https" if address.is_open else "http"
        self._is_domain_port = bool(address.cluster)
        self._sessions: HostSessions | None = None  # only at a private app's host
        self._needs_key = address.is_open or address.requires_keys
        path = "/{path}" if self._model else "/web/{model}/{path}"
        self.route = HttpRoute("ANY", path, self._serve, Role.USER, allow=FOR_PREDICT)
        self._with_key = access.with_key(self.route, is_required=self._needs_key)

    def before(self, router: Router) -> Router:
        return lambda request: (self if request.target.startswith(PREFIX) else router)(request)

    def __call__(self, request: Request) -> Handler:
        """Raises IdunnoError."""
        request.headers[FOR_APP] = b""
        self._service.check_caught_up()
        path, mark, query = request.target.partition(b"#")[0].partition(b"?")
        model, root = self._model, ""
        if not model:
            name, slash, rest = path.removeprefix(PREFIX).partition(b"/")
            model, root, path = name.decode("latin-1"), (PREFIX + name).decode("latin-1"), slash + rest
        headers, key = for_app(request.lines or list(request.headers.items()))
        action = self._serve if self._is_public else self._admit(request, model, key)
        _check_supported(request)
        request.use_share(model)
        if root and model and not path:  # the app's relative links and cookies would be those of /web/
            location = b"location: %b/%b%b\r\n" % (root.encode("latin-1"), mark, query)
            return lambda request: request.respond(b"", 307, TEXT, location)
        version = "1.0" if HTTP_1_0 in request.headers else "1.1"
        head = WebRequest(request.method.decode(), path, query, headers, root, self._scheme, http_version=version)
        if self._may_compress and version == "1.1" and request.method in (b"GET", b"HEAD"):
            head = replace(head, may_compress=True)
        if is_handshake(request):
            head = replace(head, tunnel="socket")
        elif b"transfer-encoding" in request.headers and has_container(self._service.backend.routes.get(model)):
            request.headers[STREAMS_EARLY] = b""  # such a head is never cached
        direct_headers = with_true_url(head) if self._is_domain_port else None
        sessions = self._sessions if is_basic(key) else None
        serve = partial(action, model=model, head=AppHead(head, direct_headers, sessions))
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
        self._access.note_keyless(request)
        return self._serve

    def _check_sender(self, request: Request, model: str) -> None:
        """Raises PermissionDenied if a foreign page may have sent the request."""
        self._guard.check_host(request.headers)
        try:
            self._guard.check_origin(request)
        except PermissionDenied:
            if self._model or request.headers.get(b"origin") != b"null":
                raise
            what = "open WebSockets" if is_handshake(request) else "send forms"
            raise PermissionDenied(
                f"a page below /web/ cannot {what}, because browsers do not tell it from a page of another site: "
                f"open it at {model[:80]}.localhost on the node's machine, or at {model[:80]}.DOMAIN after `idunno "
                f"domain set DOMAIN`, or give it a host name with `idunno config {model[:80]} --host HOST`"
            ) from None

    def _check_open(self, model: str) -> None:
        """Raises NotReady unless the address serves this model now."""
        if why_not_public(self._service.backend.routes.get(model), self._owner):
            raise NotReady(UNAVAILABLE)

    def _serve(self, request: Request, model: str, head: AppHead) -> None:
        """Raises IdunnoError."""
        if self._may_close:
            self._check_open(model)
        endpoint = self._service.endpoint(model)  # never an application of this name, which may be anyone's
        route = endpoint.route
        if route.signature_pending:
            return wait_for_signature(request, partial(self._serve, model=model, head=head))
        if route.signature is not None and route.signature.kind != WEB:
            raise NotFound(f"{model} is not a web app: post rows to /models/{model} at idunno's own address")
        _check_opens(route, request.key)
        if head.request.tunnel:
            return self._serve_tunnel(request, endpoint, head)
        if request.upload is not None:
            return self._serve_tunnel(request, endpoint, head._replace(request=replace(head.request, tunnel="upload")))
        return Exchange(self._service, request, endpoint, self._check_again).forward(head, self._access.proxies)

    def _serve_tunnel(self, request: Request, endpoint: ModelEndpoint, head: AppHead) -> None:
        """Raises IdunnoError."""
        _check_container(endpoint.route, head.request, is_public=self._is_public)
        is_socket = head.request.tunnel == "socket"
        if is_socket:
            _check_handshake(request)
        exchange = SocketExchange if is_socket else UploadExchange
        exchange.check_room(request)
        exchange(self._service, request, endpoint, self._check_again).forward(head, self._access.proxies)

    def _check_again(self, model: str, key: KeyState | None) -> None:
        """Raises IdunnoError if what has admitted a tunnel or a stream no longer holds."""
        if self._may_close:
            self._check_open(model)
        if key is None:
            return
        if not self._access.keys.is_valid(key, self._service.clock()):
            raise Unauthenticated(f"key {key.key.id} has expired or was revoked: {KEY_HINT}")
        if self._needs_key and key.key.role == Role.READER.value and not key.rights.is_limited:
            raise PermissionDenied(f"this needs the role user, but {key.key.user} has become a reader")
        if (route := self._service.backend.routes.get(model)) is not None:
            _check_opens(route, key)


def _check_opens(route: ModelRoute, key: KeyState | None) -> None:
    """Raises PermissionDenied if it is another user's private app, which the key does not name."""
    if key is not None and not (route.is_public or key.key.user in route.owners or key.apps.covers(route.model)):
        raise PermissionDenied(
            f"this key does not open {route.model}, a private app of another user: its owners or an admin can "
            f"create one with `idunno token new --http USER --allow predict --model {route.model}`"
        )


def _check_container(route: ModelRoute, head: WebRequest, *, is_public: bool) -> None:
    """Only a container takes a tunnel. Raises NotReady, Unsupported, TooLarge."""
    if route.signature is None:
        raise NotReady(UNAVAILABLE if is_public else f"model {route.model} has not loaded: see `idunno models`")
    if route.signature.has_container:
        return
    if head.tunnel == "socket":
        raise Unsupported("an app in the sandbox gets no WebSockets: deploy it with `--container`")
    limit_mib = config.BODY_BYTES_MAX >> 20
    raise TooLarge(f"an app in the sandbox takes bodies of up to {limit_mib} MiB: deploy it with `--container`")


def _check_handshake(request: Request) -> None:
    """Raises InvalidArgument."""
    has_body = bool(request.body) or request.upload is not None
    if request.method != b"GET" or has_body or b"sec-websocket-key" not in request.headers:
        raise InvalidArgument("this is no WebSocket handshake: send a GET with Sec-WebSocket-Key, and no body")


def _check_supported(request: Request) -> None:
    """Raises Unsupported, InvalidArgument."""
    headers = request.headers
    if request.method == b"CONNECT":
        raise Unsupported("idunno is no forward proxy: use another method than CONNECT")
    if headers.get(b"transfer-encoding", b"chunked").strip().lower() != b"chunked":
        raise Unsupported("the only Transfer-Encoding is chunked: use Content-Encoding for a compressed body")
    if find_credential(unquote_to_bytes(request.target)):
        raise InvalidArgument("the URL holds a key of idunno, which the app must not see: send it in a header")
