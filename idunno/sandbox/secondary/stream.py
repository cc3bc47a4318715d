"""The holder's end of a volume's stream. `leases.py` has its rules, and this its input and output.

Records are sent when somebody waits and nothing is in flight, so a round trip serves all who have
come during the last one. Otherwise they are sent once a batch has gathered, or as a heartbeat.
"""

from __future__ import annotations

import select
import selectors
import socket
import ssl
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from idunno.sandbox.secondary import leases, link
from idunno.sandbox.secondary.gates import Gates
from idunno.sandbox.secondary.link import BATCH, BATCH_BYTES, Link, now_ns
from idunno.sandbox.secondary.records import HEADER, NAME_BYTES_MAX
from idunno.sandbox.secondary.transactions import Transactions

WINDOW_BYTES: Final = 8 * 1024**2
"""With this much in flight, the app's next change waits."""
FILL_WINDOW_BYTES: Final = 1024**2
"""Enough for 100 MB/s at 10 ms. As small files, it takes the secondary 0.3 s."""
PROMPT_NS: Final = 500_000_000
"""While a secondary lags by more, the filler pauses, and the gate does not begin to wait."""
CATCH_UP_NS: Final = 60_000_000_000
"""How long it may still lag after the fill."""
_IDLE_NS: Final = 60_000_000_000
_TOO_SLOW: Final = "the secondary did not respond in time"
_REFUSALS: Final = {
    link.FULL: "the secondary's disk is nearly full",
    link.FAILED: "the secondary could not apply a change",
}


class Stream:
    """For one thread. No method raises. `on_filled` and `on_broken` are called only by `tick`."""

    def __init__(
        self,
        selector: selectors.BaseSelector,
        on_filled: Callable[[], None],
        on_broken: Callable[[str], None],
        clock: Callable[[], int] = now_ns,
    ) -> None:
        self._selector, self._on_filled, self._on_broken, self._clock = selector, on_filled, on_broken, clock
        self._end, self._transactions = leases.HolderEnd(), Transactions()
        self._gates = Gates(selector, self._hurry)
        self._link: Link | None = None
        self._awaits_room = False  # in the link's socket
        self._batch_bytes: deque[int] = deque()  # of each batch in flight
        self._bytes_in_flight = 0
        self._prompt_at = -1  # the position of the last acknowledgement, if that was prompt
        self._fill_end = 0
        self._catch_up_ns: int | None = None  # its deadline, from `end_fill` until `on_filled`
        self._why_broken = ""  # until it is reported
        self._due_ns = 0
        self._publish()

    @property
    def is_open(self) -> bool:
        """Whether records go to a secondary."""
        return self._link is not None

    @property
    def has_room(self) -> bool:
        """Whether the filler may log another BATCH_BYTES, which leaves room for the app."""
        return self.is_open and self._bytes_in_flight < FILL_WINDOW_BYTES and self._oldest_age_ns() < PROMPT_NS

    def open(self, connected: socket.socket, key: bytes) -> None:
        """Begin to fill a new secondary. Only while alone."""
        self._end.open(self._clock())
        self._transactions.forget()
        self._prompt_at, self._due_ns = -1, 0
        try:
            self._link = Link(connected, key, is_sender=True)
        except OSError as error:
            connected.close()
            self._break(_why_lost(error))
            return
        self._selector.register(connected, selectors.EVENT_READ, self._exchange)
        self._send(b"", is_applied=False)

    def close(self) -> None:
        """The log has no secondary, and cannot get this one any more. This opens the gate."""
        self._disconnect()
        self._end.close()
        self._why_broken = ""
        self._publish()
        self._gates.finish_calls()

    def fail(self, why: str) -> None:
        """Break the stream, for a change that cannot be logged. Later output waits for `close`."""
        self._transactions.logged += 1
        self._gates.page.set_logged(self._transactions.logged)
        if self.is_open:
            self._break(why)

    def add_gate(self, gate: socket.socket) -> None:
        self._gates.add(gate)

    def log(self, operation: int, name: bytes, number: int = 0, data: bytes | bytearray | memoryview = b"") -> None:
        """`data` has at most DATA_BYTES_MAX. Blocks while the window is full. Without a secondary
        it only advances the position, which keeps a shut gate shut."""
        if len(name) > NAME_BYTES_MAX:
            self.fail("its folders are nested too deeply")
        transactions = self._transactions
        transactions.logged += HEADER.size + len(name) + len(data)
        self._gates.page.set_logged(transactions.logged)
        if self._link is None:
            return
        gathered = transactions.gathered
        gathered += HEADER.pack(operation, len(name), len(data), number)
        gathered += name
        gathered += data
        if len(gathered) >= BATCH_BYTES:
            self._send_gathered()

    def end_fill(self) -> None:
        """All files are logged. Once the secondary has caught up, the gate begins to wait, and
        `on_filled` follows when that position is safe."""
        if self.is_open:
            self._catch_up_ns, self._due_ns = self._clock() + CATCH_UP_NS, 0
            self._fill_end = self._transactions.logged

    @contextmanager
    def atomic(self) -> Iterator[None]:
        """Its records are in one transaction, however large."""
        self._transactions.begin_atomic(self._clock())
        try:
            yield
        finally:
            self._transactions.end_atomic()
            self._hurry()

    def begin_rewrite(self, inode: int) -> None:
        """Call it before logging that the file is emptied."""
        self._transactions.begin_rewrite(inode, self._clock())
        self._hurry()

    def extend_rewrite(self, inode: int) -> None:
        if inode in self._transactions.rewrites:
            self._transactions.rewrites[inode] = self._clock()

    def end_rewrite(self, inode: int) -> None:
        if inode in self._transactions.rewrites:
            self._transactions.end_rewrite(inode)
            self._hurry()

    def when_safe(self, done: Callable[[], None]) -> None:
        """Call `done` when the gate would let out what the app says now: at once, or later in
        `tick` or `close`."""
        self._gates.call_when_safe(self._transactions.logged, done)

    def tick(self) -> float:
        """Call it after each round of the loop. Returns the seconds until it is due again."""
        now = self._clock()
        if now >= self._due_ns:
            self._due_ns = self._advance(now)
            self._report()
        return max(0, self._due_ns - now) / 1e9

    def _hurry(self) -> None:
        self._due_ns = 0

    def _advance(self, now: int) -> int:
        """Do what is due. Returns when more is."""
        end, transactions, due_ns = self._end, self._transactions, now + _IDLE_NS
        if now >= end.deadline_ns:
            self._check_deadline(now)
        is_awaited = self._gates.is_any_waiting or self._catch_up_ns is not None
        if transactions.rewrites:
            due_ns = min(due_ns, transactions.end_overdue(now, is_awaited=is_awaited))
        if self._catch_up_ns is not None and end.state == leases.FILLING:
            self._catch_up(now, self._catch_up_ns)
        if self._link is not None and not end.in_flight:
            if transactions.has_ended_more and (is_awaited or now >= end.heartbeat_ns):
                self._send(transactions.take_ended(), is_applied=True)
            elif now >= end.heartbeat_ns:
                self._send(b"", is_applied=False)
        return min(due_ns, end.deadline_ns if end.in_flight else end.heartbeat_ns)

    def _catch_up(self, now: int, deadline_ns: int) -> None:
        has_caught_up = self._prompt_at >= self._fill_end and self._oldest_age_ns() < PROMPT_NS
        # During the fill, the secondary also applies parts of a transaction. So none may be open.
        if has_caught_up and not self._transactions.is_open:
            self._end.begin_waiting(self._transactions.logged)
            self._publish()
            self._send(self._transactions.take_ended(), is_applied=True)
        elif now >= deadline_ns:
            self._break("the secondary does not keep up with the app's writes")

    def _report(self) -> None:
        self._gates.finish_calls()
        if self._why_broken:
            why, self._why_broken = self._why_broken, ""
            self._on_broken(why)
        elif self._catch_up_ns is not None and self._end.is_filled:
            self._catch_up_ns = None
            self._on_filled()

    def _send_gathered(self) -> None:
        if self._transactions.has_ended_more:
            self._send(self._transactions.take_ended(), is_applied=True)
        if len(self._transactions.gathered) >= BATCH_BYTES:
            self._send(self._transactions.take_all(), is_applied=self._end.state == leases.FILLING)
        if self._awaits_room:  # the loop may not get its turn before the deadline
            self._exchange()
        if self._bytes_in_flight > WINDOW_BYTES:
            self._wait_for_room()

    def _wait_for_room(self) -> None:
        while self._link is not None and self._bytes_in_flight > WINDOW_BYTES:
            poll = select.poll()
            poll.register(self._link.socket, select.POLLIN | (select.POLLOUT if self._link.unsent else 0))
            poll.poll(max(0, self._blocking_deadline_ns() - self._clock()) / 1e6)
            now = self._clock()
            self._exchange()
            if self._bytes_in_flight > WINDOW_BYTES and now >= self._blocking_deadline_ns():
                self._break(_TOO_SLOW)
        self._transactions.excuse_rewrites(self._clock())

    def _blocking_deadline_ns(self) -> int:
        """The fill's patience ends where the app has to wait."""
        if self._end.state == leases.FILLING:
            return self._end.in_flight[0][1] + leases.ACKNOWLEDGEMENT_NS
        return self._end.deadline_ns

    def _check_deadline(self, now: int) -> None:
        self._exchange()  # this thread may have been held up, while the secondary was not
        if now >= self._end.deadline_ns:
            self._break(_TOO_SLOW)

    def _send(self, records: bytes | bytearray, *, is_applied: bool) -> None:
        if self._link is None:
            return
        self._end.sent(self._transactions.ended, self._clock())
        self._batch_bytes.append(len(records))
        self._bytes_in_flight += len(records)
        try:
            self._link.send(BATCH.pack(len(records), is_applied) + records)
        except OSError as error:
            self._exchange()  # the secondary may have said why
            if self.is_open:
                self._break(_why_lost(error))
        else:
            self._watch_room(self._link)

    def _exchange(self) -> None:
        """Take the secondary's responses, and send what the socket had no room for."""
        if (open_link := self._link) is None:
            return
        try:
            open_link.receive()
            why = self._take_responses(open_link.received)
            if open_link.unsent and not why:
                open_link.flush()
        except OSError as error:
            why = _why_lost(error)
        if why:
            self._break(why)
        else:
            self._watch_room(open_link)

    def _take_responses(self, responses: bytearray) -> str:
        """Returns why the stream is broken, or ""."""
        if not responses:
            return ""
        end, now, why = self._end, self._clock(), ""
        for response in responses:
            if response == link.ACKNOWLEDGED and end.in_flight:
                position, sent_ns = end.in_flight[0]
                self._prompt_at = position if now - sent_ns < PROMPT_NS else -1
                self._bytes_in_flight -= self._batch_bytes.popleft()
                end.acknowledged(now)
            elif response == link.BUSY:
                end.busy(now)
            else:
                why = _REFUSALS.get(response, "the secondary's response is invalid")
                break
        responses.clear()
        self._publish()
        self._hurry()
        return why

    def _watch_room(self, open_link: Link) -> None:
        if bool(open_link.unsent) != self._awaits_room:
            self._awaits_room = not self._awaits_room
            events = selectors.EVENT_READ | (selectors.EVENT_WRITE if self._awaits_room else 0)
            self._selector.modify(open_link.socket, events, self._exchange)

    def _oldest_age_ns(self) -> int:
        return self._clock() - self._end.in_flight[0][1] if self._end.in_flight else 0

    def _publish(self) -> None:
        self._gates.set_safe(self._end.safe, self._end.lease_end_ns)

    def _break(self, why: str) -> None:
        self._disconnect()
        self._end.fail()
        self._why_broken = why
        self._hurry()

    def _disconnect(self) -> None:
        if self._link is not None:
            self._selector.unregister(self._link.socket)
            self._link.socket.close()
        self._link, self._awaits_room, self._catch_up_ns, self._bytes_in_flight = None, False, None, 0
        self._batch_bytes.clear()
        self._transactions.forget()


def _why_lost(error: OSError) -> str:
    if isinstance(error, ssl.SSLError):
        return f"the encryption of the stream has failed ({error.reason})"
    return f"the connection to the secondary has ended ({error.strerror or 'it was closed'})"
