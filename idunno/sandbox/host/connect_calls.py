# Makes the `connect` calls of a process with a network. See seccomp_unotify(2), and decision 18.
#
# Rule 1: no call continues in the process, which could change the address after its check. This
#         module connects the process's socket to its own copy of the address.
# Rule 2: so Landlock never sees a call, and the ports are checked here too.
# Rule 3: each process has a thread, because reading its memory may block. It ends with the process.
#         It never waits for one connection, since the process's other threads have calls too.
from __future__ import annotations

import asyncio
import ctypes
import errno
import fcntl
import logging
import math
import os
import select
import socket
import struct
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.sockets.link_local import is_closed
from idunno.sandbox.child.name_relay import DNS_PORT, name_server_at, relay
from idunno.sandbox.child.pidfds import copy_descriptor

log = logging.getLogger("idunno.worker")

RELAYS_MAX: Final = 128
"""At once, for one process. Further look-ups use TCP: a wait would hold up its other calls."""
WAITS_MAX: Final = 512
"""The blocking calls of one process that wait for their servers."""
STAND_INS_MAX: Final = 1_024
CALL_INTERVAL_S: Final = 0.0002
RELAY_INTERVAL_S: Final = 0.001
BURST_S: Final = 0.1
"""Beyond a burst, calls are spaced by these, so that a process cannot keep its node busy."""
POLL_MAX_S: Final = 60.0

# From <linux/seccomp.h>.
_RECEIVE, _SEND, _ADD_DESCRIPTOR = 0xC0502100, 0xC0182101, 0x40182103
_REPLACE: Final = 1
_NOTIFICATION: Final = struct.Struct("=QI20xI4xQI28x")
_ADDRESS_BYTES_MAX: Final = 28
_HOST_AT: Final[dict[int, slice]] = {socket.AF_INET: slice(4, 8), socket.AF_INET6: slice(8, 24)}
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class _Call(NamedTuple):
    id: int
    thread: int
    descriptor: int
    address_at: int
    address_bytes: int


class _Attempt(NamedTuple):
    """A call that is allowed."""

    call: _Call
    connection: socket.socket
    address: bytes
    until_s: float  # the end of its own timeout; the kernel has one too


def supervise_connects(ports: Sequence[int]) -> socket.socket:
    """Returns the socket for `confine.hand_over_connects`. Close it after the process's start.
    `ports`: those that it may connect to; none: all."""
    ours, theirs = socket.socketpair()
    supervisor = _Supervisor(ports, asyncio.get_running_loop())
    threading.Thread(target=supervisor.run, args=(ours,), name="connects of a process", daemon=True).start()
    return theirs


class _Supervisor:
    def __init__(self, ports: Sequence[int], loop: asyncio.AbstractEventLoop) -> None:
        self._ports, self._loop = ports, loop
        self._poll = select.poll()
        self._waits: dict[int, _Attempt] = {}  # by our descriptor
        self._stand_ins: deque[int] = deque(maxlen=STAND_INS_MAX)  # their inodes
        self._relays: set[Future[None]] = set()  # the loop holds its tasks only weakly
        self._due_s = 0.0
        self._has_warned = False

    def run(self, hand_over: socket.socket) -> None:
        with hand_over:
            pid, listeners, _, _ = socket.recv_fds(hand_over, 16, 1)
        if not listeners:  # the process has ended
            return
        self._pid, self._listener = int(pid), listeners[0]
        try:
            os.set_inheritable(self._listener, False)
            self._serve()
        except OSError:
            log.exception("connections of a process no longer made")
        finally:
            os.close(self._listener)  # every further call fails
            for attempt in self._waits.values():
                attempt.connection.close()

    def _serve(self) -> None:
        self._poll.register(self._listener, select.POLLIN)
        while not (events := self._next_events()).get(self._listener, 0) & select.POLLHUP:
            now_s = time.monotonic()
            for descriptor in [key for key, one in self._waits.items() if key in events or one.until_s <= now_s]:
                self._poll.unregister(descriptor)
                self._connect(self._waits.pop(descriptor))
            if self._listener in events:
                self._receive()

    def _next_events(self) -> dict[int, int]:
        left_s = min((one.until_s for one in self._waits.values()), default=math.inf) - time.monotonic()
        return dict(self._poll.poll(1000 * max(0.0, min(left_s, POLL_MAX_S))))

    def _receive(self) -> None:
        notification = bytearray(_NOTIFICATION.size)
        try:
            fcntl.ioctl(self._listener, _RECEIVE, notification)
        except FileNotFoundError, InterruptedError:  # a signal has ended its call, or ours
            return
        call = _Call(*_NOTIFICATION.unpack(notification))
        try:
            self._begin(call)
        except OSError as error:
            self._respond(call, error.errno or errno.EACCES)
        self._pace(CALL_INTERVAL_S)

    def _begin(self, call: _Call) -> None:
        """Raises the OSError that the call gets."""
        address = _address_of(call)
        server = _check_address(address, self._ports)
        # glibc's sockets block. Another may be registered with an event loop, which would miss its
        # replacement.
        if server and self._ports and _is_blocking(call) and self._start_relay(call, server):
            self._respond(call, 0)
            self._pace(RELAY_INTERVAL_S - CALL_INTERVAL_S)
            return
        if len(self._waits) >= WAITS_MAX and _is_blocking(call):
            raise OSError(errno.EAGAIN, "too many calls wait")
        connection = self._socket_of(call)
        seconds, micros = struct.unpack("qq", connection.getsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, 16))
        self._connect(_Attempt(call, connection, address, time.monotonic() + (seconds + micros / 1e6 or math.inf)))

    def _connect(self, attempt: _Attempt) -> None:
        """Begin it, or learn its outcome: `connect` does both."""
        descriptor, address = attempt.connection.fileno(), attempt.address
        is_blocking = os.get_blocking(descriptor)
        os.set_blocking(descriptor, False)
        error = ctypes.get_errno() if _LIBC.connect(descriptor, address, len(address)) else 0
        os.set_blocking(descriptor, is_blocking)
        if is_blocking and error in (errno.EINPROGRESS, errno.EALREADY):
            if time.monotonic() < attempt.until_s:
                self._waits[descriptor] = attempt
                self._poll.register(descriptor, select.POLLOUT)
                return
            error = errno.EINPROGRESS
        attempt.connection.close()  # first, so that the process's own `close` ends the connection
        self._respond(attempt.call, error)

    def _respond(self, call: _Call, error: int) -> None:
        with suppress(FileNotFoundError):  # the process was killed
            fcntl.ioctl(self._listener, _SEND, struct.pack("=QqiI", call.id, 0, -error, 0))

    def _socket_of(self, call: _Call) -> socket.socket:
        """A descriptor of ours for the call's socket. Raises OSError."""
        try:
            descriptor = copy_descriptor(self._pid, call.descriptor)
        except OSError as error:
            if error.errno not in (errno.EPERM, errno.ENOSYS):
                raise
            return self._stand_in_for(call)
        try:
            return socket.socket(fileno=descriptor)
        except OSError:  # it is another kind of file
            os.close(descriptor)
            raise

    def _stand_in_for(self, call: _Call) -> socket.socket:
        """Replace the call's socket with a new one, which lacks its options. The default seccomp
        profiles of Docker and Kubernetes forbid a node to copy the original. Raises OSError."""
        path = f"/proc/{call.thread}/fd/{call.descriptor}"
        protocol = os.getxattr(path, "system.sockprotoname").rstrip(b"\0").decode()
        if protocol not in ("TCP", "TCPv6", "UDP", "UDPv6"):
            raise OSError(errno.EACCES, "it is no socket of the internet")
        is_tcp, is_ipv6, inode = protocol.startswith("TCP"), protocol.endswith("v6"), os.stat(path).st_ino
        # Some clients call again to learn the outcome.
        if is_tcp and inode in self._stand_ins and _is_open(inode, "/proc/net/tcp6" if is_ipv6 else "/proc/net/tcp"):
            raise OSError(errno.EISCONN, "it is connected")
        family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
        with socket.socket(family, socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM) as new:
            if is_tcp:  # most clients ask for these
                new.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                new.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                new.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60)
            os.set_blocking(new.fileno(), _is_blocking(call))
            self._replace_socket(call, new)
            self._stand_ins.append(os.fstat(new.fileno()).st_ino)
            return socket.socket(fileno=new.detach())

    def _replace_socket(self, call: _Call, new: socket.socket) -> None:
        request = struct.pack("=QIIII", call.id, _REPLACE, new.fileno(), call.descriptor, os.O_CLOEXEC)
        fcntl.ioctl(self._listener, _ADD_DESCRIPTOR, request)

    def _start_relay(self, call: _Call, server: str) -> bool:
        """Put one end of a new pair in the place of the call's socket, and serve the other."""
        if len(self._relays) >= RELAYS_MAX:
            self._warn(f"more than {RELAYS_MAX} at once")
            return False
        ours, theirs = socket.socketpair()
        with ours, theirs:
            self._replace_socket(call, theirs)
            relaying = asyncio.run_coroutine_threadsafe(relay(ours.dup(), server), self._loop)
        self._relays.add(relaying)
        relaying.add_done_callback(self._on_relay_ended)
        return True

    def _on_relay_ended(self, relaying: Future[None]) -> None:
        self._relays.discard(relaying)
        if not relaying.cancelled() and (error := relaying.exception()):
            self._warn(repr(error))

    def _pace(self, interval_s: float) -> None:
        now_s = time.monotonic()
        self._due_s = max(self._due_s, now_s - BURST_S) + interval_s
        if self._due_s > now_s:
            time.sleep(self._due_s - now_s)

    def _warn(self, error: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            log.warning("look-ups of a model not relayed: they need a name server with TCP", extra={"error": error})


def _address_of(call: _Call) -> bytes:
    """Raises OSError."""
    memory = os.open(f"/proc/{call.thread}/mem", os.O_RDONLY)
    try:
        return os.pread(memory, min(call.address_bytes, _ADDRESS_BYTES_MAX), min(call.address_at, sys.maxsize))
    finally:
        os.close(memory)


def _check_address(address: bytes, ports: Sequence[int]) -> str:
    """Raises OSError unless a process with these ports may connect to this `sockaddr`. Returns the
    machine's name server if it is one, which in a cloud is often link-local; else ""."""
    family, port = int.from_bytes(address[:2], sys.byteorder), int.from_bytes(address[2:4])
    if family == socket.AF_UNSPEC:  # it disconnects
        return ""
    if family not in _HOST_AT or (ports and port not in ports):
        raise OSError(errno.EACCES, "the port is not granted")
    host = address[_HOST_AT[family]]
    server = name_server_at(host) if port == DNS_PORT else ""
    if not server and is_closed(host):
        raise OSError(errno.EACCES, "the address is closed")
    return server


def _is_blocking(call: _Call) -> bool:
    words = Path(f"/proc/{call.thread}/fdinfo/{call.descriptor}").read_bytes().split()
    return not int(words[words.index(b"flags:") + 1], 8) & os.O_NONBLOCK


def _is_open(inode: int, table: str) -> bool:
    return any(line.split()[9] == str(inode) for line in Path(table).read_text().splitlines())
