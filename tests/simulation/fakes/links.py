# Links that are narrow, or that lose large packets without a word, as a tunnel may.
#
# Rule 1: a machine's narrow link has one queue in each direction, which all its connections and
#         datagrams share. Busy connections take turns piece by piece, so a small message waits for
#         the queue, but not for what other connections have yet to send.
# Rule 2: a packet above the limit never arrives, and neither does anything behind it on its
#         connection. TCP sends it again until it gives up, or the limit is lifted.
from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tests.simulation.fakes.loop import Scheduler, new_loop

RTO_FIRST_S: Final = 0.2
RTO_MAX_S: Final = 5.0
GIVE_UP_S: Final = 30.0
"""TCP_USER_TIMEOUT as wire/connection.py sets it: bytes that are unacknowledged for so long end the
connection."""
HEADER_BYTES: Final = 74
"""Of IP, TCP and a TLS record."""
PIECE_S: Final = 0.05
"""A piece stands for the packets of this time. One event for each packet would cost too much."""


@dataclass(slots=True)
class Queue:
    """One direction of a narrow link."""

    bytes_per_s: float
    depth_s: float
    """How full busy connections keep it."""
    carried_bytes: int = 0
    _free_s: float = 0.0

    def passed_at(self, now: float, size: int) -> float:
        self.carried_bytes += size
        self._free_s = max(self._free_s, now) + size / self.bytes_per_s
        return self._free_s


@dataclass(frozen=True, slots=True)
class NarrowLink:
    up: Queue
    down: Queue


class Links:
    def __init__(self, scheduler: Scheduler) -> None:
        self.loop = new_loop(scheduler, "links")
        """Kernels go on sending while their processes are frozen."""
        self.narrow: dict[str, NarrowLink] = {}
        """By address."""
        self.packet_bytes_max: dict[tuple[str, str], int] = {}
        """From one address to another."""

    def make_narrow(self, address: str, bytes_per_s: float, depth_s: float = 0.1) -> NarrowLink:
        self.narrow[address] = link = NarrowLink(Queue(bytes_per_s, depth_s), Queue(bytes_per_s, depth_s))
        return link

    def affect(self, source: str, target: str) -> bool:
        return source in self.narrow or target in self.narrow or (source, target) in self.packet_bytes_max

    def fits(self, source: str, target: str, size: int) -> bool:
        return size + HEADER_BYTES <= self.packet_bytes_max.get((source, target), math.inf)

    def queues(self, source: str, target: str) -> list[Queue]:
        up = [self.narrow[source].up] if source in self.narrow else []
        return [*up, self.narrow[target].down] if target in self.narrow else up

    def wait_s(self, source: str, target: str, size: int) -> float:
        """Put so many bytes into the queues on the way. Returns when they will have passed."""
        at = now = self.loop.scheduler.now
        for queue in self.queues(source, target):
            at = queue.passed_at(at, size)
        return at - now


class SendBuffer:
    """What a kernel has taken for one connection over such links. None is the end of the data."""

    def __init__(
        self,
        links: Links,
        source: str,
        target: str,
        deliver: Callable[[bytes | None, float], None],
        give_up: Callable[[], None],
    ) -> None:
        """`deliver` gets each piece, and the time that it spends in queues."""
        self.unsent: deque[memoryview | None] = deque()
        self._links, self._way, self._deliver, self._give_up = links, (source, target), deliver, give_up
        self._waiting = False
        self._burst_bytes = 0  # sent since it last waited: small messages share one turn
        self._rto_s, self._stuck_s = RTO_FIRST_S, 0.0

    def put(self, data: bytes | None) -> None:
        self.unsent.append(None if data is None else memoryview(data))
        if not self._waiting:
            self._send()

    def _send(self) -> None:
        self._waiting = False
        while self.unsent and not self._waiting:
            head = self.unsent[0]
            if head is None:
                self._deliver(self.unsent.popleft(), 0.0)
            elif self._links.fits(*self._way, len(head)):
                self._rto_s, self._stuck_s = RTO_FIRST_S, 0.0
                self._send_piece(head)
            elif self._stuck_s < GIVE_UP_S:
                self._wait(self._rto_s)
                self._stuck_s += self._rto_s
                self._rto_s = min(2 * self._rto_s, RTO_MAX_S)
            else:
                self.unsent.clear()
                self._give_up()

    def _send_piece(self, head: memoryview) -> None:
        queues = self._links.queues(*self._way)
        size = min((math.ceil(queue.bytes_per_s * PIECE_S) for queue in queues), default=len(head))
        piece = bytes(head[:size])
        self.unsent.popleft()
        if len(head) > size:
            self.unsent.appendleft(head[size:])
        wait_s = self._links.wait_s(*self._way, len(piece))
        self._deliver(piece, wait_s)
        self._burst_bytes += len(piece)
        too_deep_s = wait_s - sum(queue.depth_s for queue in queues)
        if too_deep_s > 0 and self._burst_bytes >= size:
            self._burst_bytes = 0
            self._wait(too_deep_s)

    def _wait(self, seconds: float) -> None:
        self._waiting = True
        self._links.loop.call_later(seconds, self._send)
