# Sends one request to a web app, and writes the app's response.
#
# Rule 1: a response that breaks, or has another length than it has announced, never looks
#         complete. So the last announced byte waits for the end of the response.
# Rule 2: a response without a length may be endless, so it ends with its caller's access.
# Rule 3: no shared cache may store a response that sets a session cookie, or that one has admitted.
from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import IdunnoError
from idunno.features.tracing.core.propagation import from_headers
from idunno.gateway.access.core.keys import KeyState
from idunno.gateway.access.sessions import BY_SESSION, HostSessions
from idunno.gateway.http.errors import BadGateway
from idunno.gateway.http.proxies import TrustedProxies
from idunno.gateway.http.request import DOMAIN_HOST, Request
from idunno.gateway.inference.core.calls import OpenCall
from idunno.gateway.inference.core.request import Body, ModelRoute, Outputs
from idunno.gateway.inference.core.web_calls import WebCall
from idunno.gateway.inference.service import InferenceService, ModelEndpoint
from idunno.gateway.inference.web import WebClientRequest, WebResponse
from idunno.gateway.protocols.web.core.caching import as_private
from idunno.gateway.protocols.web.core.forwarding import client_headers
from idunno.gateway.protocols.web.core.headers import caller_header, for_client
from idunno.gateway.protocols.web.core.redirects import checked_location
from idunno.gateway.protocols.web.event_sizes import event_bytes
from idunno.models.hosted.web import Headers, WebRequest, is_heartbeat

UNAVAILABLE: Final = "the app cannot respond now: for the reason, run `idunno status` or `idunno trace X-REQUEST-ID`"
"""For all errors at a public address. The true one may name nodes, users or the app's code."""
_is_address: Final = re.compile(r"[0-9.]{7,15}|[0-9a-fA-F]{0,4}:[0-9a-fA-F:.]{1,44}").fullmatch
type CheckAccess = Callable[[str, KeyState | None], None]
"""Takes a model and a key. Raises IdunnoError once that caller may no longer use the app."""


class AppHead(NamedTuple):
    """What follows from a request's head alone, and so holds on every connection."""

    request: WebRequest
    direct_headers: Headers | None
    """At the domain's port: the headers for a client that is no trusted proxy."""
    sessions: HostSessions | None
    """Set if the request earns a session cookie over HTTPS."""


def has_container(route: ModelRoute | None) -> bool:
    return route is not None and route.signature is not None and route.signature.has_container


class Exchange(WebClientRequest):
    """A request that is the first in flight on its connection."""

    __slots__ = (
        *("_check_access", "_cookie_line", "_has_body", "_has_sent", "_head", "_last_byte", "_left", "_request"),
        "_root",
    )

    times_its_client = True

    def __init__(
        self, service: InferenceService, request: Request, endpoint: ModelEndpoint, check: CheckAccess
    ) -> None:
        self._check_access = check
        self._request, self._root, connection = request, b"", request.connection
        self._has_sent = self._has_body = False
        self._left: int | None = None  # of the announced length
        self._head = self._last_byte = self._cookie_line = b""
        caller, traceparent = request.user or connection.client, from_headers(request.headers)
        super().__init__(service, endpoint, Body(request.body), connection, caller, request.began, traceparent)

    def forward(self, app_head: AppHead, proxies: TrustedProxies) -> None:
        """Add what depends on the connection, the key or the body, and send the request."""
        head, direct_headers, sessions = app_head
        request, headers, scheme = self._request, head.headers, head.scheme
        client, server = request.connection.addresses
        if client[0] in proxies:
            scheme = "https" if request.headers.get(b"x-forwarded-proto") == b"https" else scheme
            forwarded_for = request.headers.get(b"x-forwarded-for")
            if forwarded_for and (host := proxies.client_in(forwarded_for)):
                client = host, 0
                if _is_address(host):  # other text could pass for a user's name
                    self.caller = request.user or host
        elif direct_headers is not None:
            headers = direct_headers + client_headers(client[0])
        if b"transfer-encoding" in request.headers and not head.tunnel:  # a WSGI app reads no body without a length
            headers = [*headers, (b"content-length", b"%d" % len(request.body))]
        if request.key is not None:
            self.caller = request.key.key.user  # also where no key is needed
            headers = [*headers, caller_header(self.caller)]
        if sessions is not None and scheme == "https":
            self._cookie_line = sessions.cookie_line(request)
        self._root = head.root_path.encode()
        request.on_disconnect, request.on_drain = self.cancel, self.resume
        self.submit(replace(head, headers=headers, scheme=scheme, client=client, server=server))

    def event_bytes(self, call: WebCall) -> int:
        return event_bytes(self._request, call)

    def send_head(self, status: int, headers: Headers) -> None:
        try:
            self._take_head(status, headers)
        except BadGateway as error:
            self._give_up(error)
        else:
            self._write_head(b"")
            if self._left is None:
                self._request.connection.may_stream = partial(self._may_stream, headers)

    def _may_stream(self, headers: Headers) -> bool:
        try:
            self._check_access(self.model, self._request.key)
        except IdunnoError:
            return False
        return not (self._request.connection.site.is_stopping and is_heartbeat(self._web_head, headers))

    def send_chunk(self, value: bytes) -> bool:
        if not self._has_body:
            return True
        if self._left is not None:
            self._left -= len(value)
            if self._left < 0:
                self._give_up(_wrong_length())
                return False
            if not self._left:
                value, self._last_byte = value[:-1], value[-1:]
        return self._request.stream(value)

    def done(self, outputs: Outputs) -> None:
        """An invalid response is recorded as a failure."""
        size = 0
        if isinstance(outputs, WebResponse):
            try:
                self._take_head(outputs.status, outputs.headers)
            except BadGateway as error:
                return self.failed(error)
            size = len(outputs.body)
        return super().done(outputs) if self._left in (None, size) else self.failed(_wrong_length())

    def respond(self, outputs: Outputs) -> None:
        if isinstance(outputs, WebResponse):
            self._write_head(outputs.body)
        else:
            self._request.stream(self._last_byte)
        self._request.end_stream()

    def refuse(self, error: IdunnoError) -> None:
        request = self._request
        if self._has_sent:
            return request.break_stream()
        if self.status_of(error) != error.http_status:
            error = BadGateway(str(error))
        if self.number:
            request.id_header = self.service.history.header % self.number
        return request.refuse(type(error)(UNAVAILABLE) if request.is_public else error)

    def _take_head(self, status: int, headers: Headers) -> None:
        """Raises BadGateway."""
        request = self._request
        if 300 <= status < 400:
            checked = partial(checked_location, root=self._root, method=request.method, headers=request.headers)
            headers = [(name, checked(value) if name.lower() == b"location" else value) for name, value in headers]
        if DOMAIN_HOST in request.headers:  # a browser would add that password to requests of all pages
            headers = [(name, value) for name, value in headers if name.lower() != b"www-authenticate"]
        # Except at a public address, only `http_origins` lets pages of other origins read it.
        keeps_cors = not self._root and (b"origin" not in request.headers or request.is_public)
        self._head, length = _head_for_client(status, tuple(headers), self._root, keeps_cors)
        if self._cookie_line or BY_SESSION in request.headers:
            self._head = _as_private(self._head) + self._cookie_line
        self._has_body = request.method != b"HEAD" and status not in (204, 304)
        self._left = length if self._has_body else None

    def _write_head(self, body: bytes) -> None:
        request, head, self._has_sent = self._request, self._head, True
        if b"\ndate:" not in head:
            head += request.connection.site.date
        if (self._root or self.endpoint.route.is_tracked) and b"\nx-request-id:" not in head:
            head += self.service.history.header % self.number
        if self._has_body and self._left is None:
            request.connection.send_head(request, head)
            request.stream(body)
        else:
            request.connection.send_head(request, head, body if self._has_body else b"")

    def _give_up(self, error: BadGateway) -> None:
        assert isinstance(self.operation, OpenCall)
        self.operation.finish(error)


def _wrong_length() -> BadGateway:
    return BadGateway("the app's response does not have the length that its Content-Length gives: correct that header")


@lru_cache(maxsize=16)
def _head_for_client(
    status: int, headers: tuple[tuple[bytes, bytes], ...], root: bytes, keeps_cors: bool
) -> tuple[bytes, int | None]:
    """Heads recur, and checking one takes a tenth of the gateway's time for a request."""
    return for_client(status, list(headers), root, keeps_cors=keeps_cors)


_as_private: Final = lru_cache(maxsize=16)(as_private)
