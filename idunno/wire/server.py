# Listens, identifies each peer that connects, and admits or refuses it.
#
# Rule 1: a peer is identified by its certificate, through `identify` (TLS), or by the kernel (Unix
#         socket): never by what it says.
# Rule 2: connections are counted and bounded. A connection that sends nothing is cut, and so is an
#         anonymous one that is idle. At a limit, an anonymous one makes room for the newcomer.
# Rule 3: a refused peer is told the reason (ERROR 0), so that its error names the next step.
# Rule 4: all refusals and cuts are counted, but strangers cannot fill the log with them.
from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import logging
import os
import socket
import stat
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from ssl import SSLContext
from typing import TYPE_CHECKING, Any, Final, Literal

import msgspec

from idunno.base.errors import (
    WHEN_NO_PORT,
    ConnectionLost,
    DecodeError,
    Exhausted,
    IdunnoError,
    Incompatible,
    Unauthenticated,
    Unavailable,
)
from idunno.base.os_errors import reason
from idunno.base.version import OLDEST_PEER, VERSION
from idunno.wire.calls import BODY_BYTES_MAX, HEADER_BYTES_MAX, Actor, Empty, Handler, Listener, Method, Peer, Role
from idunno.wire.codec import Greeting, decode, encode_greeting
from idunno.wire.connection import CLOSE_S, Link, Wire
from idunno.wire.frames import Frame, FrameDecoder, Kind
from idunno.wire.listening.strangers import QuietLog, address_of, to_displace
from idunno.wire.local_user import local_actor
from idunno.wire.server_session import Dispatch, Serving

if TYPE_CHECKING:
    from idunno.wire.listening.shared_port import SharedPort

log = logging.getLogger("idunno.wire")

_ANONYMOUS: Final = Peer(Actor("", Role.ANYONE))
_ANONYMOUS_HEADER_BYTES_MAX: Final = 64 * 1024
"""A certificate request has 1 KiB. Strangers may send no body and no megabytes."""
# The kernel holds so many connections until they are accepted. All nodes of a cluster may connect
# at once after its restart.
_BACKLOG: Final = 256


@dataclass(frozen=True, slots=True)
class Limits:
    """The limits of a server."""

    connections_max: int = 1024
    clients_max: int = 768  # of these, for peers that are not nodes: users must not shut nodes out
    anonymous_max: int = 64
    handshakes_max: int = 1024  # at a shared port, besides the connections: all may come at once
    first_frame_s: float = 10.0  # handshake and first frame
    anonymous_idle_s: float = 30.0


class Server:
    """calls.Registrar: runs the handlers of a node for all peers that connect to it."""

    def __init__(
        self,
        identify: Callable[[bytes | None], Peer | None],
        *,
        name: str,
        limits: Limits | None = None,
        guard: Callable[[Method[Any, Any], Handler[Any, Any]], Handler[Any, Any]] = lambda _, handler: handler,
    ) -> None:
        """`identify` returns the peer of a certificate, by the SHA-256 of its DER. None: the
        certificate is unknown.

        It is called with None, too, and may return a Peer of role ANYONE for anonymous peers.
        Anything more that it gives them is ignored. If it raises an IdunnoError, the peer is told
        that error and is not admitted. `guard` wraps each handler that is registered.
        """
        self._guard = guard
        self.name = name
        self.counters: Counter[str] = Counter()  # accepted, refused, cut: closed set of words
        self._quiet_log = QuietLog()
        self._identify = identify
        self._limits = limits or Limits()
        self._dispatch = Dispatch(name)
        self._channels: dict[_Channel, None] = {}  # in the order in which they came, and are closed
        self._local: list[Serving] = []
        self._listening: list[asyncio.AbstractServer] = []
        self._shared_ports: list[SharedPort] = []
        self._unix_paths: list[str] = []
        self.take_stream: Callable[[socket.socket], None] = lambda connection: None
        """Borrows the connections of volumes' streams at a shared port. Set it before listening."""

    def register[Q: msgspec.Struct, A: msgspec.Struct](self, method: Method[Q, A], handler: Handler[Q, A]) -> None:
        assert method.name not in self._dispatch.handlers, f"two handlers for {method.name}"
        self._dispatch.handlers[method.name] = (method, self._guard(method, handler))

    def listen[Q: msgspec.Struct](self, method: Method[Q, Empty], listener: Listener[Q]) -> None:
        """For a method that is only notified, and often. It costs no task and no deadline, only a
        decoded message."""
        assert method.name not in self._dispatch.listeners, f"two listeners for {method.name}"
        self._dispatch.listeners[method.name] = (method, listener)

    @property
    def connections(self) -> int:
        return len(self._channels)

    async def listen_tcp(
        self,
        host: str,
        port: int,
        ssl_context: SSLContext | None,
        hand_over: Callable[[socket.socket], None] | None = None,
    ) -> int:
        """Serve on a TCP port, or on a free one if `port` is 0. Returns the port. Raises
        Unavailable.

        Without `ssl_context` every peer is anonymous. That is of use only for measurements, and
        inside a simulated network. `hand_over` gets the connections of gateways (shared_port.py).
        """
        # Every command imports this module, and only a node listens.
        from idunno.wire.listening.shared_port import GATEWAY_MARK, STREAM_MARK, SharedPort
        from idunno.wire.listening.sockets import serve_tcp

        times: dict[str, Any] = {}
        if ssl_context is not None:
            times = {"ssl_handshake_timeout": self._limits.first_frame_s, "ssl_shutdown_timeout": CLOSE_S}
        accept = partial(self._accept, unix=False)
        try:
            if hand_over is None:
                listening = await serve_tcp(accept, host, port, ssl=ssl_context, backlog=_BACKLOG, **times)
            else:
                serve = partial(asyncio.get_running_loop().connect_accepted_socket, accept, ssl=ssl_context, **times)
                takers = {GATEWAY_MARK: hand_over, STREAM_MARK: self.take_stream}
                shared = SharedPort(serve, takers, self._limits.first_frame_s, self._limits.handshakes_max)
                self._shared_ports.append(shared)
                listening = await serve_tcp(lambda: shared, host, port, backlog=_BACKLOG)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                text = f"port {port} of {host} is in use by another process: stop that one, or {WHEN_NO_PORT}"
            else:
                text = f"cannot listen on {host}:{port}: {reason(error)}; {WHEN_NO_PORT}"
            raise Unavailable(text) from None
        self._listening.append(listening)
        return int(listening.sockets[0].getsockname()[1])

    async def listen_unix(self, path: str) -> None:
        """Serve on a Unix socket, for processes of the same user and of root. Raises
        Unavailable."""
        loop = asyncio.get_running_loop()
        try:
            with short_path(path) as short:
                _remove_stale_socket(short)
                self._listening.append(
                    await loop.create_unix_server(lambda: self._accept(unix=True), short, backlog=_BACKLOG)
                )
                os.chmod(short, 0o600)
        except OSError as error:
            raise Unavailable(f"cannot listen on {path}: {reason(error)}") from None
        self._unix_paths.append(path)

    async def serve_socket(self, connection: socket.socket, peer: Callable[[], Peer]) -> None:
        """Serve a connected socket, whose other end the caller knows. If `peer` raises an
        IdunnoError, that end is told the error."""
        wire = self._accept(unix=False, known=peer)
        await asyncio.get_running_loop().connect_accepted_socket(lambda: wire, connection)

    def attach(self, link: Link, peer: Peer) -> Serving:
        """Serve a caller within this process (loopback.py)."""
        serving = Serving(self._dispatch, link, peer)
        self._local.append(serving)
        return serving

    def recheck(self) -> None:
        """The roster has changed: cut the peers that `identify` does not know any more. Changed
        roles hold from the next call."""
        for channel in list(self._channels):
            if channel.serving is not None and channel.fingerprint is not None:
                try:
                    peer = self._identify(channel.fingerprint)
                except IdunnoError as error:
                    channel.refuse(error)
                    continue
                if peer is None:
                    channel.refuse(self._unknown())
                else:
                    channel.serving.peer = peer

    async def close(self, grace_s: float) -> None:
        """Accept no more requests, let those in progress end for `grace_s`, cancel the rest, and
        close all connections."""
        self._dispatch.stopping = True
        for listening in self._listening:
            listening.close()
        for path in self._unix_paths:
            with contextlib.suppress(OSError), short_path(path) as short:
                os.unlink(short)
        self._unix_paths.clear()
        for shared in self._shared_ports:
            await shared.close()
        serving = [channel.serving for channel in self._channels if channel.serving is not None] + self._local
        tasks = [call.task for one in serving for call in one.calls.values() if call.task is not None]
        tasks = [task for task in tasks if task is not asyncio.current_task()]
        if tasks and grace_s > 0:
            await asyncio.wait(tasks, timeout=grace_s)
        for one in serving:
            # Not `Cancelled`, which says that a user wanted this end: these callers should ask
            # another node.
            one.stop(ConnectionLost(f"node {self.name} is stopping: use another node"))
        channels = list(self._channels)
        for channel in channels:
            if channel.link is not None:
                channel.link.close()
        for one in self._local:
            one.link.close()
        waiting: list[asyncio.Future[Any]] = [
            asyncio.ensure_future(channel.link.gone()) for channel in channels if channel.link is not None
        ]
        waiting += [asyncio.ensure_future(asyncio.wait([task])) for task in tasks if not task.done()]
        if waiting:
            await asyncio.wait(waiting, timeout=CLOSE_S + 1)
        for future in waiting:
            future.cancel()

    # -- new peers ---------------------------------------------------------------------------------

    def _accept(self, *, unix: bool, known: Callable[[], Peer] | None = None) -> Wire:
        channel = _Channel(self, self._limits, unix=unix, known=known)
        return Wire(channel, channel.decoder, hold_reading=True)

    def admit(self, channel: _Channel, link: Link, transport: asyncio.BaseTransport) -> Serving:
        """Raises IdunnoError with the text that the peer is told."""
        if self._dispatch.stopping:
            raise Unavailable(f"node {self.name} is stopping: use another node")
        if channel.known is not None:
            peer = channel.known()
        elif channel.unix:
            peer = unix_peer(transport)
        else:
            channel.fingerprint = peer_fingerprint(transport)
            known = self._identify(channel.fingerprint)
            if channel.fingerprint is None:
                peer = _ANONYMOUS
            elif known is None:
                raise self._unknown()
            else:
                peer = known
        channel.anonymous, channel.client = peer.actor.role is Role.ANYONE, peer.node is None
        if (full := self._limit_reached(channel)) is not None:
            self._make_room(channel, full)
        self._channels[channel] = None
        self.counters["accepted"] += 1
        return Serving(self._dispatch, link, peer)

    def left(self, channel: _Channel) -> None:
        self._channels.pop(channel, None)

    def note(self, what: Literal["refused", "cut"], channel: _Channel, error: IdunnoError) -> None:
        self.counters[what] += 1
        if channel.serving is None or channel.anonymous:
            self._quiet_log.add(f"connection {what}", error, channel.address)
        else:
            log.info("connection cut", extra={"peer": channel.serving.peer.actor.name, "error": str(error)})

    def _limit_reached(self, newcomer: _Channel) -> Exhausted | None:
        limits, channels = self._limits, self._channels
        if len(channels) >= limits.connections_max:
            return Exhausted(f"node {self.name} has {len(channels)} connections, which is its limit: use another node")
        if newcomer.anonymous and (strangers := sum(one.anonymous for one in channels)) >= limits.anonymous_max:
            return Exhausted(f"node {self.name} has {strangers} connections without a certificate: try again later")
        if newcomer.client and (clients := sum(one.client for one in channels)) >= limits.clients_max:
            return Exhausted(f"node {self.name} has {clients} client connections, which is its limit: use another node")
        return None

    def _make_room(self, newcomer: _Channel, full: Exhausted) -> None:
        """Cut an anonymous connection, which counts for every limit, or else raise `full`."""
        strangers = {one: one.address for one in self._channels if one.anonymous}
        busy = {one for one in strangers if one.serving is not None and one.serving.calls}
        displaced = to_displace(strangers, newcomer.address if newcomer.anonymous else None, busy)
        if displaced is None:
            raise full
        displaced.refuse(full)

    def _unknown(self) -> Unauthenticated:
        return Unauthenticated(
            f"node {self.name} does not know this certificate: it was removed or revoked, or "
            "belongs to another cluster; join or log in again with a new token"
        )


class _Channel:
    """connection.Session of an accepted connection. It admits the peer, then passes everything to
    its Serving."""

    def __init__(self, server: Server, limits: Limits, *, unix: bool, known: Callable[[], Peer] | None = None) -> None:
        self.unix, self.known = unix, known
        self.anonymous = self.client = False
        self.address = ""
        self.fingerprint: bytes | None = None  # SHA-256 of the caller's certificate
        self.serving: Serving | None = None
        self.link: Link | None = None
        self.decoder = FrameDecoder(_ANONYMOUS_HEADER_BYTES_MAX, 0)
        self._server, self._limits = server, limits
        self._since = self._heard = asyncio.get_running_loop().time()  # before the handshake
        self._is_greeted = False
        self._timer: asyncio.TimerHandle | None = None

    def opened(self, link: Link, transport: asyncio.BaseTransport | None) -> None:
        assert transport is not None
        self.link, self.address = link, address_of(transport)
        try:
            self.serving = self._server.admit(self, link, transport)
        except IdunnoError as error:
            self._server.note("refused", self, error)
            link.close(error)
            return
        if not self.anonymous:
            self.decoder.header_bytes_max, self.decoder.body_bytes_max = HEADER_BYTES_MAX, BODY_BYTES_MAX
        self._timer = asyncio.get_running_loop().call_at(self._since + self._limits.first_frame_s, self._check)

    def received(self, frame: Frame) -> None:
        if self.serving is None:
            return
        if self.anonymous:
            self._heard = asyncio.get_running_loop().time()
        if self._is_greeted:
            self.serving.received(frame)
        else:
            self._answer_greeting(frame, self.serving.link)

    def lost(self, error: IdunnoError) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._server.left(self)
        if self.serving is not None:
            if isinstance(error, DecodeError):
                self._server.note("cut", self, error)
            self.serving.lost(error)

    def refuse(self, error: IdunnoError) -> None:
        if not isinstance(error, DecodeError):  # `lost` notes those
            self._server.note("cut", self, error)
        if self.link is not None:
            self.link.close(error)

    def _answer_greeting(self, frame: Frame, link: Link) -> None:
        """The caller waits for this answer, so one that is refused here has sent no request."""
        if frame.kind is not Kind.NOTIFY or frame.request:
            raise DecodeError(f"the first frame is a {frame.kind.name} frame, not a greeting")
        if decode(frame.header, Greeting).is_too_old:
            self.refuse(
                Incompatible(
                    f"node {self._server.name} runs idunno {VERSION}, which refuses releases before {OLDEST_PEER}: "
                    f"upgrade idunno on this machine to {VERSION}"
                )
            )
        else:
            self._is_greeted = True
            link.send(Kind.NOTIFY, 0, encode_greeting(self._server.name))

    def _check(self) -> None:
        """Cut a connection that sends nothing. Check an anonymous one again later."""
        assert self.serving is not None
        loop = asyncio.get_running_loop()
        if not self._is_greeted:
            self.refuse(DecodeError(f"nothing was received for {self._limits.first_frame_s:g} s"))
            return
        if self.anonymous:
            if not self.serving.calls and loop.time() - self._heard >= self._limits.anonymous_idle_s:
                self.refuse(Unauthenticated(f"idle for {self._limits.anonymous_idle_s:g} s without a certificate"))
                return
            self._timer = loop.call_at(max(self._heard, loop.time()) + self._limits.anonymous_idle_s, self._check)


def _remove_stale_socket(path: str) -> None:
    """Remove the socket of a process that died. The data directory has one owner at a time, and
    that is this process."""
    with contextlib.suppress(FileNotFoundError):
        if stat.S_ISSOCK(os.stat(path).st_mode):
            os.unlink(path)


def peer_fingerprint(transport: asyncio.BaseTransport) -> bytes | None:
    """SHA-256 of the other side's certificate, which TLS has verified under the CA. None: it showed
    none."""
    tls = transport.get_extra_info("ssl_object")
    certificate = tls.getpeercert(binary_form=True) if tls is not None else None
    return hashlib.sha256(certificate).digest() if certificate else None


def unix_peer(transport: asyncio.BaseTransport) -> Peer:
    """The peer at the other end of a Unix socket: this process's user or root. Raises
    Unauthenticated for all others."""
    size = struct.calcsize("3i")
    credentials = transport.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, size)
    _, uid, _ = struct.unpack("3i", credentials)
    if uid not in (0, os.getuid()):
        raise Unauthenticated(f"user id {uid} may not use this node's socket: run as user id {os.getuid()}, or log in")
    return Peer(local_actor(uid), local=True)


@contextlib.contextmanager
def short_path(path: str) -> Iterator[str]:
    """A name of `path` that fits into a socket address (108 bytes on Linux) as long as its last
    part does."""
    if len(os.fsencode(path)) <= 100:
        yield path
        return
    folder, name = os.path.split(path)
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{descriptor}/{name}"
    finally:
        os.close(descriptor)
