"""The process that carries a container's connections to its granted ports, and its look-ups.

It connects only to the port at which a connection has arrived, and never to a link-local address.
It is sandboxed itself.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import sys
import time
from collections.abc import Coroutine
from contextlib import ExitStack, suppress
from typing import Any, Final

from idunno.base.sockets.link_local import is_closed
from idunno.ipc.parent import die_with
from idunno.sandbox.child import name_relay
from idunno.sandbox.child.confine import confine, why_not
from idunno.sandbox.containers.network import DNS_PORT, GATEWAY

CONNECTIONS_MAX: Final = 1_000
LOOK_UPS_MAX: Final = 128
CONNECT_S: Final = 30.0
SERVER_S: Final = 3.0
"""Then the next name server is asked, before the container's resolver gives up."""
CHUNK_BYTES: Final = 64 * 1024
ACCEPT_PAUSE_S: Final = 0.1
REPEAT_S: Final = 10.0
"""The log gets the same failure at most this often."""
_RESET: Final = struct.pack("ii", 1, 0)


class Relay:
    """The open connections and look-ups of one container."""

    def __init__(self, name_servers: list[str]) -> None:
        self._name_servers = name_servers
        self._connections: set[asyncio.Task[None]] = set()
        self._look_ups: set[asyncio.Task[None]] = set()
        self._quiet_until_s: dict[tuple[int, str], float] = {}  # by granted port and cause

    async def serve(self, names: socket.socket, listeners: list[socket.socket]) -> None:
        for one in (names, *listeners):
            one.setblocking(False)
        await asyncio.gather(self._serve_names(names), *map(self._accept, listeners))

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            try:
                near, _ = await asyncio.get_running_loop().sock_accept(listener)
            except OSError as error:  # such as too many open files
                self._report(listener, _cause(error))
                await asyncio.sleep(ACCEPT_PAUSE_S)
                continue
            if len(self._connections) >= CONNECTIONS_MAX:
                self._refuse(near, f"the container has {CONNECTIONS_MAX:,} open already")
            elif near.getsockname() == (GATEWAY, DNS_PORT):
                _begin(name_relay.relay(near, self._name_servers[0]), self._connections)
            else:
                _begin(self._connect(near), self._connections)
            await asyncio.sleep(0)  # `sock_accept` does not yield while connections wait

    async def _connect(self, near: socket.socket) -> None:
        host, port = near.getsockname()
        address = ("127.0.0.1" if host == GATEWAY else host, port)
        if is_closed(address[0]):
            self._refuse(near, "its address is link-local, or that of a cloud's metadata")
            return
        with near, ExitStack() as opened:
            try:
                far = opened.enter_context(socket.socket())
                far.setblocking(False)
                async with asyncio.timeout(CONNECT_S):
                    await asyncio.get_running_loop().sock_connect(far, address)
            except OSError as error:
                self._refuse(near, _cause(error))
            else:
                await _carry(near, far)

    def _refuse(self, near: socket.socket, why: str) -> None:
        self._report(near, why)
        near.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        near.close()

    def _report(self, near: socket.socket, why: str) -> None:
        """The app sees only a reset, so the log has the cause. The host may be from a secret."""
        port = near.getsockname()[1]
        if time.monotonic() >= self._quiet_until_s.get((port, why), 0.0):
            self._quiet_until_s[port, why] = time.monotonic() + REPEAT_S
            sys.stderr.write(f"idunno: a connection to port {port} failed: {why}\n")

    async def _serve_names(self, names: socket.socket) -> None:
        while True:
            query, client = await asyncio.get_running_loop().sock_recvfrom(names, name_relay.QUERY_BYTES_MAX + 1)
            if name_relay.is_query(query) and len(self._look_ups) < LOOK_UPS_MAX:  # else as a lost datagram
                _begin(self._look_up(query, names, client), self._look_ups)

    async def _look_up(self, query: bytes, names: socket.socket, client: tuple[str, int]) -> None:
        os.write(1, f"{name_relay.name_in(query)}\n".encode())  # for the supervisor's Refusals
        response = await self._ask(query)
        if not response or response[3] & 0xF:  # the response code
            os.write(1, f"{name_relay.name_in(query)} unknown\n".encode())
        if response:
            with suppress(OSError):  # as a lost datagram
                names.sendto(name_relay.as_datagram(response, query), client)

    async def _ask(self, query: bytes) -> bytes:
        for server in self._name_servers:
            with suppress(OSError):  # it is silent: ask the next
                if response := await asyncio.wait_for(name_relay.ask(query, server, DNS_PORT), SERVER_S):
                    return response
        return b""


def _begin(work: Coroutine[Any, Any, None], tasks: set[asyncio.Task[None]]) -> None:
    task = asyncio.create_task(work)
    tasks.add(task)
    task.add_done_callback(tasks.discard)


async def _carry(near: socket.socket, far: socket.socket) -> None:
    for one in (near, far):
        _tune(one)
    try:
        async with asyncio.TaskGroup() as both:
            both.create_task(_copy(near, far))
            both.create_task(_copy(far, near))
    except* OSError:  # pass the failure on, so that cut data cannot look complete
        for one in (near, far):
            one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)


def _tune(connection: socket.socket) -> None:
    """The app's own options end at the relay. Probes find a lost peer, and keep NAT entries."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10)


async def _copy(source: socket.socket, target: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    while data := await loop.sock_recv(source, CHUNK_BYTES):
        await loop.sock_sendall(target, data)
        await asyncio.sleep(0)  # neither call yields while its socket is ready
    target.shutdown(socket.SHUT_WR)


def _cause(error: OSError) -> str:
    return os.strerror(error.errno) if error.errno else "timeout"


def main(parent: str, *descriptors: str) -> None:
    die_with(int(parent))
    names, *listeners = [socket.socket(fileno=int(descriptor)) for descriptor in descriptors]
    relay = Relay(name_relay.name_servers())
    if not why_not():
        confine(read=[os.path.dirname(os.__file__)], listed=[], write=os.devnull, network=True)
    asyncio.run(relay.serve(names, listeners))
