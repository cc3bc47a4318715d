"""A container's links: their listeners, whose connections go to the gateway (decision 105)."""

from __future__ import annotations

import errno
import socket
import struct
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from idunno.sandbox import namespaces
from idunno.sandbox.child.container import ContainerPlan
from idunno.sandbox.containers import netlink
from idunno.sandbox.containers.network import BACKLOG, Network, filter_packets, link_address

LOCALHOST: Final = "127.0.0.1"
ERROR_PAUSE_S: Final = 1.0
HEADERS_BYTES: Final = 120
"""The longest headers of IP and TCP."""


class Links:
    """Those of one container. `own_port`: its $PORT, which stays the app's. Raises OSError."""

    def __init__(self, plan: ContainerPlan, network: Network, own_port: str, on_taken: Callable[[int], None]) -> None:
        self.loops: list[Callable[[], None]] = []  # each needs a thread
        self.inside: list[socket.socket] = []  # they may come to listen among the app's own
        local_ports = [port for port in plan.localhost_links if str(port) != own_port]
        is_held = bool(local_ports) and namespaces.within(network.inside, partial(_hold_answers, local_ports))
        channels = {one: socket.socket(fileno=one) for one in {descriptor for _, _, descriptor in plan.links}}
        for number, (_, port, descriptor) in enumerate(plan.links):
            channel = channels[descriptor]
            listener = namespaces.within(network.outside, partial(_listen, link_address(number), port))
            self.loops.append(partial(hand_over, listener, channel))
            if is_held and port in local_ports:
                local_ports.remove(port)
                local = namespaces.within(network.inside, partial(LocalPort, port))
                self.inside.append(local.listener)
                self.loops.append(partial(local.serve, network.inside, channel, on_taken))


class LocalPort:
    """A link's port at localhost. It is the app's if that has it by the first connection."""

    def __init__(self, port: int) -> None:
        self._port, self.listener = port, socket.socket()
        self._packets = socket.socket(type=socket.SOCK_RAW, proto=socket.IPPROTO_TCP)
        self._packets.bind((LOCALHOST, 0))
        # As in refusals.py, but it loads and compares the destination port.
        keep, drop = (0x06, 0, 0, HEADERS_BYTES), (0x06, 0, 0, 0)
        filter_packets(self._packets, [(0xB1, 0, 0, 0), (0x48, 0, 0, 2), (0x15, 0, 1, port), keep, drop])

    def serve(self, namespace: int, channel: socket.socket, on_taken: Callable[[int], None]) -> None:
        namespaces.enter(namespace)
        with self._packets:
            self._packets.recv(1, socket.MSG_PEEK)
            is_free = self._take()
            netlink.release_answers(LOCALHOST, self._port)
            for packet in list(self._unanswered()):  # TCP would repeat them only after a second
                self._packets.sendto(_segment_in(packet), (LOCALHOST, 0))
        if is_free:
            on_taken(self._port)
            hand_over(self.listener, channel)

    def _take(self) -> bool:
        try:
            self.listener.bind((LOCALHOST, self._port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            sys.stderr.write(f"idunno: localhost:{self._port} is the app's own: call its link by the host name\n")
            return False
        self.listener.listen(BACKLOG)
        return True

    def _unanswered(self) -> Iterator[bytes]:
        with suppress(BlockingIOError):
            for _ in range(BACKLOG):
                yield self._packets.recv(HEADERS_BYTES, socket.MSG_DONTWAIT)


def hand_over(listener: socket.socket, channel: socket.socket) -> None:
    """Never returns. While the channel is full, connections wait in the listener's backlog."""
    while True:
        try:
            with listener.accept()[0] as connection:
                socket.send_fds(channel, [b"\n"], [connection.fileno()])
        except OSError as error:  # such as too many open files
            sys.stderr.write(f"idunno: a connection through a link failed: {error.strerror}\n")
            time.sleep(ERROR_PAUSE_S)


def _listen(address: str, port: int) -> socket.socket:
    """It takes precedence over the listener of a granted port, which has all addresses."""
    netlink.add_address("lo", address, 32)
    return socket.create_server((address, port), backlog=BACKLOG, reuse_port=True)


def _hold_answers(ports: Sequence[int]) -> bool:
    try:
        netlink.hold_answers(LOCALHOST, ports)
    except OSError as error:  # it was built without policy routing
        sys.stderr.write(f"idunno: links have only their host names, and not localhost, because {error}\n")
        return False
    return True


def _segment_in(packet: bytes) -> bytes:
    """The TCP segment of an IP packet, with the checksum that loopback has left out (RFC 1071)."""
    segment = packet[(packet[0] & 0xF) * 4 :]
    before, after = segment[:16], segment[18:]
    summed = packet[12:20] + struct.pack("!HH", socket.IPPROTO_TCP, len(segment)) + before + after
    return before + (-int.from_bytes(summed) % 0xFFFF).to_bytes(2) + after
