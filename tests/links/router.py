"""A router in user space, which limits each machine's link. It needs no queueing discipline, which
many kernels of containers lack."""

from __future__ import annotations

import errno
import heapq
import itertools
import math
import os
import random
import selectors
import socket
import threading
import time
from dataclasses import dataclass

PACKET_MAX_BYTES = 65_535
READS_PER_TURN = 64
"""So that a fast sender does not delay the packets that are due."""
IDLE_S = 0.1
"""How soon an idle router notices that it is closed."""


@dataclass(frozen=True)
class Link:
    """One direction of the link between a machine and the router."""

    mbit_per_s: float = math.inf
    delay_s: float = 0.0
    queue_s: float = 0.1
    """A packet that would wait longer for its turn is dropped."""
    loss: float = 0.0
    """The share of packets that are dropped at random."""
    largest_bytes: int = PACKET_MAX_BYTES
    """Larger packets are dropped, without an ICMP message."""


class Direction:
    """A link and its queue. `link` may be replaced at any time."""

    def __init__(self) -> None:
        self.link = Link()
        self.carried_bytes = 0
        self._busy_until_s = 0.0
        self._random = random.Random(0)

    def arrival_s(self, size: int, now_s: float) -> float | None:
        """Queue a packet. Returns when it reaches the other end, or None if it is dropped."""
        link, start_s = self.link, max(now_s, self._busy_until_s)
        if size > link.largest_bytes or start_s - now_s > link.queue_s or self._random.random() < link.loss:
            return None
        self.carried_bytes += size
        self._busy_until_s = start_s + size * 8 / (link.mbit_per_s * 1e6)
        return self._busy_until_s + link.delay_s


@dataclass(frozen=True)
class Port:
    """Where a machine is plugged in."""

    device: int
    """The descriptor of its TUN device, which must not block."""
    outgoing: Direction
    incoming: Direction


class Router:
    """Forwards IPv4 packets between its ports, in a thread, until `close`."""

    def __init__(self, ports: dict[str, Port]) -> None:
        self._ports = {socket.inet_aton(address): port for address, port in ports.items()}
        # By time of arrival: at the router while the port is None, and then at that port.
        self._under_way: list[tuple[float, int, Port | None, bytes]] = []
        self._numbers = itertools.count()
        self._is_closed = False
        self._thread = threading.Thread(target=self._run, name="router", daemon=True)
        self._thread.start()

    def add_address(self, address: str, port: Port) -> None:
        self._ports[socket.inet_aton(address)] = port

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()

    def _run(self) -> None:
        with selectors.DefaultSelector() as selector:
            for port in set(self._ports.values()):
                selector.register(port.device, selectors.EVENT_READ, port)
            while not self._is_closed:
                wait_s = self._under_way[0][0] - time.monotonic() if self._under_way else IDLE_S
                for key, _ in selector.select(min(wait_s, IDLE_S)):
                    self._read(key.data)
                self._forward()

    def _read(self, port: Port) -> None:
        for _ in range(READS_PER_TURN):
            try:
                packet = os.read(port.device, PACKET_MAX_BYTES)
            except BlockingIOError:
                return
            if packet[0] >> 4 == 4:  # the kernel also looks for IPv6 routers
                self._send(port.outgoing, None, packet, time.monotonic())

    def _send(self, direction: Direction, target: Port | None, packet: bytes, now_s: float) -> None:
        if (arrival_s := direction.arrival_s(len(packet), now_s)) is not None:
            heapq.heappush(self._under_way, (arrival_s, next(self._numbers), target, packet))

    def _forward(self) -> None:
        while self._under_way and self._under_way[0][0] <= time.monotonic():
            arrival_s, _, target, packet = heapq.heappop(self._under_way)
            if target is not None:
                _deliver(target, packet)
            elif target := self._ports.get(packet[16:20]):
                self._send(target.incoming, target, packet, arrival_s)


def _deliver(port: Port, packet: bytes) -> None:
    try:
        os.write(port.device, packet)
    except OSError as error:
        if error.errno != errno.EIO:  # the interface is down, so the packet is lost
            raise
