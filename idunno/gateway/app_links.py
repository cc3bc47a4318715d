"""Serves the calls that this node's containers make through their links (decision 105).

Rule 1: only the channel on which a connection arrives says who calls whom. No header does.
Rule 2: a link's server has no keys and no connection to the node, so it can act as no user.
"""

from __future__ import annotations

import asyncio
import resource
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final

from idunno.base.errors import NotReady, PermissionDenied
from idunno.base.tasks import Tasks
from idunno.gateway.access.access import Access
from idunno.gateway.access.clients import UserClients, no_node
from idunno.gateway.access.core.keys import Key, Keys, KeyState
from idunno.gateway.control.messages import Address, AppLink
from idunno.gateway.gated_connection import ConnectionGate, GatedConnection
from idunno.gateway.http import config
from idunno.gateway.http.connection import Connection
from idunno.gateway.http.guard import Guard
from idunno.gateway.http.memory import Memory
from idunno.gateway.http.request import APP_HOST, Handler, Request
from idunno.gateway.http.router import Action, HttpRoute, Router
from idunno.gateway.http.server import Server
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common.predictions import ReadLarge
from idunno.gateway.protocols.common.predictions import wait_for_signature as handle_later
from idunno.gateway.protocols.native import docs
from idunno.gateway.protocols.native.openapi import with_document
from idunno.gateway.protocols.native.routes import NativeRoutes
from idunno.gateway.protocols.openai import routes as openai
from idunno.gateway.protocols.web.routes import WebRouter
from idunno.plugins.protocols import registry
from idunno.plugins.protocols.registry import CHAT_APIS, IN_LINKS, WEB_APP
from idunno.wire.calls import Role
from idunno.wire.http_keys import PREDICT, Rights

CONNECTIONS_MAX: Final = 1_000
"""Of one link. All links together get at most a quarter of the gateway's descriptors."""
CALLER_BYTES_MAX: Final = config.BODY_BYTES_MAX
"""The bodies and unread responses on all links of one caller."""
CLIENT: Final = "169.254.77.2"
"""The address of every container. A target might trust 127.0.0.1."""
_FORWARDED: Final = (b"forwarded", b"x-forwarded-", b"x-real-ip")


class AppLinks:
    """The servers of all links, and the channels that bring their connections."""

    def __init__(self, service: InferenceService, read_large: ReadLarge) -> None:
        self._service, self._read_large = service, read_large
        self._servers: dict[tuple[str, str], LinkServer] = {}
        self._memories: dict[str, Memory] = {}  # by caller
        self._tasks = Tasks()
        self.unused = asyncio.Event()
        self.unused.set()

    def change(self, links: Sequence[AppLink]) -> None:
        """Call this after the change of routes, in the same turn of the loop."""
        old, self._servers = self._servers, {}
        self._memories = {one.caller: self._memories.get(one.caller) or Memory(CALLER_BYTES_MAX) for one in links}
        descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        for link in links:
            ends, memory = (link.caller, link.target), self._memories[link.caller]
            kept = old.pop(ends, None)
            self._servers[ends] = kept or LinkServer(link, self._service, self._read_large, memory)
            self._servers[ends].change(link, max(1, min(CONNECTIONS_MAX, descriptors // 4 // len(links))))
        for server in old.values():
            self._tasks.begin(server.close(0.0), "end of an app link")
        if links:
            self.unused.clear()
        else:
            self.unused.set()

    def open(self, caller: str, target: str, channel: socket.socket, gate_link: socket.socket | None = None) -> None:
        channel.setblocking(False)
        gate = None if gate_link is None else ConnectionGate(gate_link)
        asyncio.get_running_loop().add_reader(channel.fileno(), self._accept, (caller, target), channel, gate)

    @contextmanager
    def pausing(self, is_paused: Callable[[str], bool]) -> Iterator[None]:
        """In this context, a new request waits while `is_paused` holds for its caller."""
        for server in self._servers.values():
            server.is_paused = is_paused
        try:
            yield
        finally:
            for server in self._servers.values():
                server.is_paused = None

    def _accept(self, ends: tuple[str, str], channel: socket.socket, gate: ConnectionGate | None) -> None:
        """One connection in each turn of the loop, so that a flood delays nobody else."""
        try:
            data, descriptors, _, _ = socket.recv_fds(channel, 1, 1)
        except BlockingIOError:
            return
        if not data:  # its container has ended
            asyncio.get_running_loop().remove_reader(channel.fileno())
            channel.close()
            if gate is not None:
                gate.queue.close()
        for descriptor in descriptors:
            connection = socket.socket(fileno=descriptor)
            connection.set_inheritable(False)
            if ends in self._servers:
                self._tasks.begin(self._servers[ends].accept(connection, gate), "connection of an app link")
            else:
                connection.close()


class LinkServer(Server):
    """The HTTP server of one caller for one target."""

    def __init__(self, link: AppLink, service: InferenceService, read_large: ReadLarge, memory: Memory) -> None:
        super().__init__(self._route, time.time, CONNECTIONS_MAX)
        self.is_paused: Callable[[str], bool] | None = None
        self._service, self._is_engine = service, False
        self._rights = rights = LinkRights(link)
        self._user = f"link:{link.caller}"  # no user can have this name
        self._key = KeyState(Key(self._user, b"", self._user, Role.USER.value), 0.0)
        self._key.rights = rights
        self._web = LinkedApp(service, rights)
        routes, nobody = (
            [*NativeRoutes(service).routes(), *openai.routes(service)],
            UserClients(_no_access(service), no_node),
        )
        for name in IN_LINKS:
            routes += registry.load(name).serve(service, nobody, read_large)
        routes += docs.routes()
        limited = [one._replace(action=partial(self._act, one)) for one in with_document(routes, service)]
        self._model = Router(limited, Guard(None))
        site = self._site
        site.memory, site.errors, site.store_durable = memory, service.http_errors, _refuse_durable
        site.below = openai.PREFIX, registry.load(CHAT_APIS).refusal_below_v1
        self._sweep(asyncio.get_running_loop())

    def change(self, link: AppLink, connections_max: int) -> None:
        self._site.connections_max = connections_max
        route = self._service.backend.routes.get(link.target)
        is_engine = self._is_engine if route is None or route.signature is None else route.signature.is_engine
        if (link, is_engine) == (self._rights.link, self._is_engine):
            return
        self._rights.link, self._is_engine = link, is_engine
        self._site.forget_heads()
        if link.why_closed and link.is_deployed:  # a request that waits could get the stranger's route
            for connection in list(self._site.connections):
                if not isinstance(connection, LinkConnection) or connection.is_busy:
                    connection.abort()

    async def accept(self, connection: socket.socket, gate: ConnectionGate | None) -> None:
        def new_protocol() -> asyncio.Protocol:
            return LinkConnection(self._site) if gate is None else GatedConnection(gate, LinkConnection(self._site))

        await asyncio.get_running_loop().connect_accepted_socket(new_protocol, connection)

    def _route(self, request: Request) -> Handler:
        """Raises IdunnoError."""
        self._rights.check_open()
        is_relayed = self._is_engine and request.target.startswith(b"/v1/")  # in place of the engine's own
        handler = self._web(request) if self._rights.link.is_web_app and not is_relayed else self._model(request)

        def handle(request: Request) -> None:
            self._rights.check_open()
            if self.is_paused is not None and self.is_paused(self._rights.link.caller):
                return handle_later(request, handle)
            request.user, request.rights = self._user, self._rights
            return handler(request)

        return handle

    def _act(self, route: HttpRoute, request: Request, **names: str) -> None:
        """As Access.with_key does for a limited key."""
        if PREDICT not in route.allow and route.role is not Role.ANYONE:
            raise self._rights.refusal()
        if "model" in names and "/" not in names["model"]:  # a repository is checked once it is resolved
            self._rights.check(names["model"])
        request.key = self._key
        route.action(request, **names)


class LinkRights(Rights):
    """The right to predict with a link's target, while the link is open."""

    def __init__(self, link: AppLink) -> None:
        super().__init__((PREDICT,), (link.target,))
        self.link = link

    def check_open(self) -> None:
        if self.link.why_closed:
            raise (PermissionDenied if self.link.is_deployed else NotReady)(self.link.why_closed)

    def refusal(self) -> PermissionDenied:
        target = self.link.target
        return PermissionDenied(
            f"this link can only predict with {target}: post to /models/{target}, or name the model {target} below /v1"
        )


class LinkedApp(WebRouter):
    """The router of a link to a web app."""

    def __init__(self, service: InferenceService, rights: LinkRights) -> None:
        address = Address(WEB_APP + rights.link.target, trusted_proxies="")
        super().__init__(service, _no_access(service), address, Guard(None))
        self._rights, self._may_close = rights, True

    def __call__(self, request: Request) -> Handler:
        request.headers[APP_HOST] = b""
        for name in [name for name in request.headers if name.replace(b"_", b"-").startswith(_FORWARDED)]:
            del request.headers[name]
        request.lines = [line for line in request.lines or () if line[0] in request.headers]
        return super().__call__(request)

    def _admit(self, request: Request, model: str, key: bytes) -> Action:
        return self._serve

    def _check_open(self, model: str) -> None:
        self._rights.check_open()


class LinkConnection(Connection):
    """A connection from a container."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        (_, port), server = self.addresses
        self.client, self.addresses = CLIENT, ((CLIENT, port), server)

    @property
    def is_busy(self) -> bool:
        return bool(self._in_flight)


def _no_access(service: InferenceService) -> Access:
    """It knows no key and no user."""
    return Access(Keys(), service.clock, lambda client, server: None)


def _refuse_durable(prediction: object) -> None:
    raise PermissionDenied("a link cannot make durable requests: leave out Idempotency-Key and Prefer: respond-async")
