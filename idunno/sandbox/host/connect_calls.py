# Supervises the `connect` calls of a process with ports, to lead those of glibc's resolver to
# name_relay.py. See seccomp_unotify(2), and decision 18.
#
# Rule 1: nothing is allowed here. A call gets a socket pair, or continues to Landlock's check.
# Rule 2: each process has a thread, because reading its memory may block. It ends with the process.
from __future__ import annotations

import asyncio
import fcntl
import logging
import os
import select
import socket
import struct
import sys
import threading
import time
from concurrent.futures import Future
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.sandbox.child.name_relay import DNS_PORT, name_server_at, relay

log = logging.getLogger("idunno.worker")

RELAYS_MAX: Final = 128
"""At once, for one process. Further look-ups use TCP: a wait would hold up its other calls."""
CALL_INTERVAL_S: Final = 0.0002
RELAY_INTERVAL_S: Final = 0.001
BURST_S: Final = 0.1
"""Beyond a burst, calls are spaced by these, so that a process cannot keep its node busy."""

# From <linux/seccomp.h>.
_RECEIVE, _SEND, _ADD_DESCRIPTOR = 0xC0502100, 0xC0182101, 0x40182103
_CONTINUE = _REPLACE = 1
_NOTIFICATION: Final = struct.Struct("=QI20xI4xQI28x")
_ADDRESS_BYTES_MAX: Final = 28
_HOST_AT: Final[dict[int, slice]] = {socket.AF_INET: slice(4, 8), socket.AF_INET6: slice(8, 24)}


class _Call(NamedTuple):
    id: int
    thread: int
    descriptor: int
    address_at: int
    address_bytes: int


def supervise_connects() -> socket.socket:
    """Returns the socket for `confine.hand_over_connects`. Close it after the process's start."""
    ours, theirs = socket.socketpair()
    supervisor = _Supervisor(asyncio.get_running_loop())
    threading.Thread(target=supervisor.run, args=(ours,), name="connects of a process", daemon=True).start()
    return theirs


class _Supervisor:
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._relays: set[Future[None]] = set()  # the loop holds its tasks only weakly
        self._due_s = 0.0
        self._has_warned = False

    def run(self, hand_over: socket.socket) -> None:
        with hand_over:
            text, listeners, _, _ = socket.recv_fds(hand_over, 256, 1)
        if listeners:
            try:
                os.set_inheritable(listeners[0], False)
                self._serve(listeners[0])
            finally:
                os.close(listeners[0])
        elif text:  # else the process has ended
            self._warn(text.decode(errors="replace"))

    def _serve(self, listener: int) -> None:
        calls = select.poll()
        calls.register(listener, select.POLLIN)
        while not calls.poll()[0][1] & select.POLLHUP:
            notification = bytearray(_NOTIFICATION.size)
            with suppress(FileNotFoundError, InterruptedError):  # a signal has ended its call, or ours
                fcntl.ioctl(listener, _RECEIVE, notification)
                self._respond(listener, _Call(*_NOTIFICATION.unpack(notification)))

    def _respond(self, listener: int, call: _Call) -> None:
        is_relayed = False
        try:
            if server := _name_server_of(call):
                is_relayed = self._start_relay(listener, call, server)
        except (OSError, OverflowError) as error:
            self._warn(str(error))
        fcntl.ioctl(listener, _SEND, struct.pack("=QqiI", call.id, 0, 0, 0 if is_relayed else _CONTINUE))
        self._pace(RELAY_INTERVAL_S if is_relayed else CALL_INTERVAL_S)

    def _start_relay(self, listener: int, call: _Call, server: str) -> bool:
        if len(self._relays) >= RELAYS_MAX:
            self._warn(f"more than {RELAYS_MAX} at once")
            return False
        connection = _replace_socket(listener, call)
        relaying = asyncio.run_coroutine_threadsafe(relay(connection, server), self._loop)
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


def _name_server_of(call: _Call) -> str:
    """The name server to which the call connects as glibc does; "" for any other call."""
    memory = os.open(f"/proc/{call.thread}/mem", os.O_RDONLY)
    try:
        address = os.pread(memory, min(call.address_bytes, _ADDRESS_BYTES_MAX), call.address_at)
    finally:
        os.close(memory)
    family, port = int.from_bytes(address[:2], sys.byteorder), int.from_bytes(address[2:4])
    if family not in _HOST_AT or port != DNS_PORT or not _is_blocking(call):
        return ""
    return name_server_at(address[_HOST_AT[family]])


def _is_blocking(call: _Call) -> bool:
    """Another socket may be registered with an event loop, which would miss its replacement."""
    words = Path(f"/proc/{call.thread}/fdinfo/{call.descriptor}").read_bytes().split()
    return not int(words[words.index(b"flags:") + 1], 8) & os.O_NONBLOCK


def _replace_socket(listener: int, call: _Call) -> socket.socket:
    """Put one end of a new pair in the place of the call's socket, and return the other."""
    ours, theirs = socket.socketpair()
    with ours, theirs:
        request = struct.pack("=QIIII", call.id, _REPLACE, theirs.fileno(), call.descriptor, os.O_CLOEXEC)
        fcntl.ioctl(listener, _ADD_DESCRIPTOR, request)
        return ours.dup()
