"""Gathers a stream's records, and cuts them into batches. It is pure.

A position counts the bytes of all records. A transaction stays open while an atomic step or a
*rewrite* is: a file that was emptied, and is being written again. So such a file comes back old or
new. An app may also keep it open for good, so a rewrite has deadlines.
"""

from __future__ import annotations

from typing import Final

from idunno.sandbox.secondary.leases import UNLIMITED

IDLE_NS: Final = 250_000_000
"""While output waits, a rewrite ends after this long without a write."""
WAITED_NS: Final = 2_000_000_000
"""While output waits, all rewrites end when their transaction is this old."""
AGE_MAX_NS: Final = 10_000_000_000


class Transactions:
    """The caller appends each record to `gathered`, and adds its length to `logged`."""

    def __init__(self) -> None:
        self.logged = 0
        self.ended = 0  # where the last transaction that was taken ends
        self.gathered = bytearray()
        self.rewrites: dict[int, int] = {}  # the time of the last write, by inode
        self._atomic_depth = 0
        self._opened_at: int | None = None  # where the open transaction begins
        self._opened_ns = 0

    @property
    def is_open(self) -> bool:
        return self._opened_at is not None

    @property
    def has_ended_more(self) -> bool:
        """Whether `take_ended` has anything."""
        return self._boundary() > self.ended

    def forget(self) -> None:
        """A stream begins or ends, so no earlier record is to be sent."""
        self.gathered.clear()
        self.ended = self.logged
        if self._opened_at is not None:
            self._opened_at = self.logged

    def take_ended(self) -> bytearray:
        """What is left of all transactions that have ended."""
        self.ended = self._boundary()
        count = len(self.gathered) - (self.logged - self.ended)
        if count == len(self.gathered):
            return self.take_all()
        taken = self.gathered[:count]
        del self.gathered[:count]
        return taken

    def take_all(self) -> bytearray:
        """Call `take_ended` first, so that this is a part of only the open transaction."""
        taken, self.gathered = self.gathered, bytearray()
        return taken

    def begin_atomic(self, now_ns: int) -> None:
        self._open(now_ns)
        self._atomic_depth += 1

    def end_atomic(self) -> None:
        self._atomic_depth -= 1
        self._end_if_complete()

    def begin_rewrite(self, inode: int, now_ns: int) -> None:
        self._open(now_ns)
        self.rewrites[inode] = now_ns

    def end_rewrite(self, inode: int) -> None:
        del self.rewrites[inode]
        self._end_if_complete()

    def excuse_rewrites(self, now_ns: int) -> None:
        """They could not write until now, so they were not idle."""
        self.rewrites = dict.fromkeys(self.rewrites, now_ns)

    def end_overdue(self, now_ns: int, *, is_awaited: bool) -> int:
        """End rewrites by force. Returns when the next one is due."""
        oldest_ns = self._opened_ns + (WAITED_NS if is_awaited else AGE_MAX_NS)
        due_ns = UNLIMITED
        for inode, written_ns in list(self.rewrites.items()):
            end_ns = min(oldest_ns, written_ns + IDLE_NS) if is_awaited else oldest_ns
            if end_ns <= now_ns:
                self.end_rewrite(inode)
            else:
                due_ns = min(due_ns, end_ns)
        return due_ns

    def _boundary(self) -> int:
        return self.logged if self._opened_at is None else self._opened_at

    def _open(self, now_ns: int) -> None:
        if self._opened_at is None:
            self._opened_at, self._opened_ns = self.logged, now_ns

    def _end_if_complete(self) -> None:
        if not self.rewrites and not self._atomic_depth:
            self._opened_at = None
