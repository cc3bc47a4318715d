"""The state of both ends of a volume's stream (decision 126). It is pure: each time is passed in,
as nanoseconds of that machine's CLOCK_BOOTTIME, which runs on while the machine is suspended.

Rule 1: From `begin_waiting` until `close`, nothing leaves the app before the secondary has all that
        was logged before it, and only within a lease.
Rule 2: A lease counts from the sending of a batch, and the secondary counts it from the later
        moment of its acknowledgement. So it ends on the holder before the secondary takes over.
"""

from __future__ import annotations

from collections import deque
from typing import Final

LEASE_NS: Final = 3_000_000_000
MARGIN_NS: Final = 100_000_000
"""The secondary waits this much longer, since two clocks differ in their rates."""
HEARTBEAT_NS: Final = 500_000_000
ACKNOWLEDGEMENT_NS: Final = 1_500_000_000
"""A batch that has had no response for this long breaks the stream."""
FILLING_NS: Final = 10_000_000_000
"""The same while nothing waits for it: the receiver must start, and its disk may stall."""
BUSY_MAX_NS: Final = 60_000_000_000
"""A batch of this age breaks it, however often the secondary has said that it is busy."""
UNLIMITED: Final = 2**64 - 1

ALONE: Final = "alone"
FILLING: Final = "filling"
"""Records go to a secondary, but the gate is open."""
PAIRED: Final = "paired"
BROKEN: Final = "broken"
"""The gate stays as it was, until the log says that this secondary cannot be promoted."""


class HolderEnd:
    """`safe` and `lease_end_ns` are for the gate's page. Positions never go back, not even between
    streams."""

    state: str
    safe: int
    lease_end_ns: int
    _acknowledged: int
    _filled_at: int
    _granted_ns: int
    _sent_ns: int
    _heard_ns: int

    def __init__(self) -> None:
        self.in_flight: deque[tuple[int, int]] = deque()  # the position and time of each batch; the stream bounds it
        self.close()

    def open(self, now_ns: int) -> None:
        """A new secondary is to be filled."""
        assert self.state == ALONE, "the last secondary may still be promoted"
        self.state, self._sent_ns, self._heard_ns = FILLING, now_ns, now_ns

    def begin_waiting(self, logged: int) -> None:
        """All files are in the records up to this position. From here on, rule 1 holds."""
        if self.state == FILLING:
            self.state, self._filled_at = PAIRED, logged
            self.safe, self.lease_end_ns = self._acknowledged, self._granted_ns

    def fail(self) -> None:
        """The stream has ended, so no acknowledgement counts any more."""
        if self.state != ALONE:
            self.state = BROKEN
            self.in_flight.clear()

    def close(self) -> None:
        """The log has no secondary, and cannot get this one any more."""
        self.state, self.safe, self.lease_end_ns = ALONE, UNLIMITED, UNLIMITED
        self._acknowledged = self._granted_ns = self._filled_at = self._sent_ns = self._heard_ns = 0
        self.in_flight.clear()

    def sent(self, position: int, now_ns: int) -> None:
        """Call it before the first byte of a batch leaves. `position` is the end of the last whole
        transaction, in this batch or an earlier one."""
        self.in_flight.append((position, now_ns))
        self._sent_ns = now_ns

    def acknowledged(self, now_ns: int) -> None:
        """The secondary has the oldest batch in flight. There must be one."""
        self._acknowledged, sent_ns = self.in_flight.popleft()
        self._granted_ns = sent_ns + LEASE_NS
        if self.state == PAIRED:
            self.safe, self.lease_end_ns = self._acknowledged, self._granted_ns
        else:  # nothing waits, so any progress will do. Later, a secondary that lags is dropped
            self._heard_ns = now_ns

    def busy(self, now_ns: int) -> None:
        """The secondary still applies a large transaction. That grants no lease."""
        self._heard_ns = now_ns

    @property
    def is_open(self) -> bool:
        return self.state in (FILLING, PAIRED)

    @property
    def is_filled(self) -> bool:
        """Whether the secondary has all that has left the app, and so may be added to the log."""
        return self.state == PAIRED and self.safe >= self._filled_at

    @property
    def heartbeat_ns(self) -> int:
        """When the next batch is due, even if it is empty."""
        return self._sent_ns + HEARTBEAT_NS if self.is_open and not self.in_flight else UNLIMITED

    @property
    def deadline_ns(self) -> int:
        """When the stream breaks, unless the secondary responds before."""
        if not self.in_flight:
            return UNLIMITED
        sent_ns = self.in_flight[0][1]
        patience_ns = ACKNOWLEDGEMENT_NS if self.state == PAIRED else FILLING_NS
        return min(max(sent_ns, self._heard_ns) + patience_ns, sent_ns + BUSY_MAX_NS)

    def lets_out(self, mark: int, now_ns: int) -> bool:
        """The gate's rule, for output that was made when the position was `mark`."""
        return mark <= self.safe and now_ns < self.lease_end_ns


class SecondaryEnd:
    """It knows when the holder's last lease has surely ended."""

    __slots__ = ("_heard_ns", "is_stopped", "lease_end_ns")

    def __init__(self, now_ns: int) -> None:
        self._heard_ns, self.lease_end_ns, self.is_stopped = now_ns, 0, False

    def heard(self, now_ns: int) -> None:
        self._heard_ns = now_ns

    def grant(self, now_ns: int) -> bool:
        """Call it when a batch has arrived. Returns whether that may be acknowledged."""
        if not self.is_stopped:
            self._heard_ns, self.lease_end_ns = now_ns, now_ns + LEASE_NS + MARGIN_NS
        return not self.is_stopped

    def stop(self) -> int:
        """Acknowledge nothing more. Returns when the last lease ends."""
        self.is_stopped = True
        return self.lease_end_ns

    @property
    def silent_ns(self) -> int:
        """From when the holder counts as silent, unless it is heard before."""
        return self._heard_ns + LEASE_NS
