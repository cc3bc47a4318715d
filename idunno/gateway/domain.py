"""The servers at the ports of the cluster's domain (decision 103)."""

from __future__ import annotations

import asyncio
import resource
import socket
import time
from collections.abc import Callable, Sequence
from typing import Final

from idunno.base.errors import NotFound, TooLarge
from idunno.base.tasks import Tasks
from idunno.gateway.control.messages import Address, DomainPort, Readiness, ServeDomain
from idunno.gateway.http.guard import host_name
from idunno.gateway.http.request import TEXT, Handler, Request
from idunno.gateway.http.server import Server
from idunno.gateway.http.tls import NamedCertificates, following_context
from idunno.gateway.protocols.web.core.hosts import HostNames
from idunno.gateway.server import HttpServer
from idunno.models.hosted.domain import CHALLENGE_PATH, PROBE_TOKEN

CLOSE_S: Final = 20.0
"""What requests in flight get at a port that the domain no longer has."""
PLAIN_SHARE: Final = 8
"""The HTTP port is for strangers, so it gets only one in this many descriptors."""
PLAIN_BYTES_MAX: Final = 16 * 1024 * 1024


class DomainServers:
    """One server for each port. `new_server` makes one with all routes."""

    def __init__(self, hosts: HostNames, new_server: Callable[[Address], HttpServer], tasks: Tasks) -> None:
        self._hosts, self._new_server, self._tasks = hosts, new_server, tasks
        self._certificates, self._readiness = NamedCertificates(), Readiness()
        self._challenges: dict[str, str] = {}
        self._ends: dict[DomainPort, asyncio.Event] = {}
        self.servers: list[Server] = []  # also those that are closing

    def change(self, state: ServeDomain, sockets: Sequence[socket.socket]) -> None:
        """The servers of the ports that stay, and their connections, are kept."""
        self._certificates.change(state.certificates)
        self._challenges = state.challenges | {PROBE_TOKEN: state.cluster}
        for port in self._ends.keys() - state.ports:
            self._ends.pop(port).set()
        new: dict[DomainPort, list[socket.socket]] = {}
        for port, listener in zip(state.ports, sockets, strict=True):
            if port in self._ends:
                listener.close()
            else:
                new.setdefault(port, []).append(listener)
        for port, listeners in new.items():
            self._open(port, listeners, state)
        for server in self.servers:
            if isinstance(server, HttpServer):
                server.trust_proxies(",".join(state.proxies))

    def set_readiness(self, readiness: Readiness) -> None:
        self._readiness = readiness
        for server in self.servers:
            server.set_readiness(readiness)

    def _open(self, port: DomainPort, listeners: list[socket.socket], state: ServeDomain) -> None:
        if port.is_tls:
            server: Server = self._new_server(Address(is_open=True, origins=state.origins, cluster=state.cluster))
            tls = following_context(*state.fallback, by_name=self._certificates.find, is_app_host=server.is_app_host)
        else:
            descriptors, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
            server, tls = Server(self._route_plain, time.time, descriptors // PLAIN_SHARE, PLAIN_BYTES_MAX), None
        server.set_readiness(self._readiness)
        self.servers.append(server)
        end = self._ends[port] = asyncio.Event()

        async def serve() -> None:
            for listener in listeners:
                await server.listen(listener, tls)
            await end.wait()
            await server.close(CLOSE_S)
            self.servers.remove(server)

        self._tasks.begin(serve(), "port of the domain")

    def _route_plain(self, request: Request) -> Handler:
        if request.may_be_large:
            raise TooLarge("this port only redirects, and reads no large body: use https://")
        return self._answer_plain

    def _answer_plain(self, request: Request) -> None:
        """Answer a challenge, or redirect to HTTPS. Raises NotFound."""
        target, domain = request.target.decode("latin-1"), self._hosts.domain
        if target.startswith(CHALLENGE_PATH):
            if (answer := self._challenges.get(target.removeprefix(CHALLENGE_PATH))) is None:
                raise NotFound("no such challenge is open: see `idunno domain show`")
            return request.respond(answer.encode(), kind=TEXT)
        name = host_name(request.headers.get(b"host", b""))
        if domain is None or not target.startswith("/") or not (name == domain.name or self._hosts.app_at(name)):
            raise NotFound("this port only redirects the host names that `idunno domain show` lists")
        return request.respond(b"", 308, TEXT, f"location: {domain.url_of(name)}{target}\r\n".encode("latin-1"))
