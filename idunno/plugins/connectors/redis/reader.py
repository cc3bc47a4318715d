# Reads a stream through a consumer group.
#
# Rule 1: a stream has one consumer name on all nodes, so what an earlier process left pending is
#         its own. It reads that first, and again after a failure, which may have lost a reply.
# Rule 2: each read checks in the same transaction that the group is where the last read left it.
#         So no other consumer can take an entry unnoticed.
from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from idunno.plugins.connectors.interface import Conflict, InvalidArgument, Unavailable
from idunno.plugins.connectors.interface.brokers import BATCH_BYTES, Consumer, Message, StreamSpec, taken_by
from idunno.plugins.connectors.redis.connection import WAIT_S, Command, Connection
from idunno.plugins.connectors.redis.entries import message_of

ABANDONED_S: Final = 60
"""Another program's consumer has stopped when it has been idle this long."""
PAGE: Final = 200
"""Entries in one reply. Redis cannot limit a reply by its size."""
COUNT_S: Final = 0.1
"""What one call of `lag` may spend on counting entries."""
_PREFIX: Final = "idunno:"

Id = tuple[int, int]


class Reader(Consumer):
    def __init__(self, stream: StreamSpec, attempt: int) -> None:
        self._connection = Connection(stream.source)
        self._key, self._group, self._name = self._connection.key, stream.group, _PREFIX + stream.name
        self._field = self._connection.address.settings.get("field")
        self._ready: list[Message] = []  # read, and not polled
        self._read: Id = (0, 0)  # the last entry that was read
        self._reads_pending = True
        self._page = 1  # it grows while the entries are small
        self._counted: deque[tuple[Id, int]] = deque()  # pages of unread entries: last id and length
        try:
            self._create_group("$" if stream.start == "latest" else "0")
            self._adopt()
            self._delivered = _id(self._state(self._atomically(self._groups)[0])[b"last-delivered-id"])
        except BaseException:
            self.close()
            raise

    def poll(self, limit: int, wait_s: float) -> list[Message]:
        self._fill(limit)
        if not self._ready and (wait_ms := int(min(wait_s, WAIT_S / 2) * 1000)) > 0:
            # A transaction cannot wait, so this only looks.
            self._connection.call(("XREAD", "COUNT", 1, "BLOCK", wait_ms, "STREAMS", self._key, _text(self._delivered)))
            self._fill(limit)
        messages, self._ready = self._ready[:limit], self._ready[limit:]
        return messages

    def commit(self, messages: Sequence[Message]) -> None:
        if messages:
            self._connection.call(("XACK", self._key, self._group, *(message.offset for message in messages)))

    def keep_alive(self) -> None:
        """Pending entries do not expire."""

    def lag(self) -> int:
        groups, length = self._atomically(self._groups, ("XLEN", self._key))
        state = self._state(groups)
        unread = state.get(b"lag")  # not before Redis 7, and not after XDEL
        if unread is None:
            unread = self._count_after(_id(state[b"last-delivered-id"]))
        return int(state[b"pending"] + min(unread, length))  # Redis 7.0 counts trimmed entries too

    def close(self) -> None:
        self._connection.close()

    @property
    def _groups(self) -> Command:
        return ("XINFO", "GROUPS", self._key)

    def _fill(self, limit: int) -> None:
        room = BATCH_BYTES
        while len(self._ready) < limit and room > 0:
            count, was_pending = min(self._page, limit - len(self._ready)), self._reads_pending
            entries = self._read_page(count)
            if entries:
                size = sum(sum(map(len, fields or ())) for _, fields in entries)
                room -= size
                self._page = max(1, min(PAGE, 4 * self._page, BATCH_BYTES // 4 * len(entries) // (size + 1)))
                self._ready += [message_of(entry.decode(), fields, self._field) for entry, fields in entries]
            if len(entries) < count and not was_pending:
                return

    def _read_page(self, count: int) -> list[Any]:
        pending, self._reads_pending = self._reads_pending, True
        after = _text(self._read) if pending else ">"
        groups, reply = self._atomically(
            self._groups, ("XREADGROUP", "GROUP", self._group, self._name, "COUNT", count, "STREAMS", self._key, after)
        )
        delivered = _id(self._state(groups)[b"last-delivered-id"])
        if delivered < self._delivered or (delivered > self._delivered and not pending):
            raise Conflict(
                self._connection.about(
                    f"another consumer reads in the group {self._group}, or the server has lost data"
                )
            )
        entries: list[Any] = reply[0][1] if reply else []
        if entries:
            self._read = _id(entries[-1][0])
            self._delivered = max(self._delivered, self._read)
        self._reads_pending = pending and len(entries) == count
        return entries

    def _atomically(self, *commands: Command) -> list[Any]:
        replies: list[Any] = self._connection.call(("MULTI",), *commands, ("EXEC",))[-1]
        for reply in replies:
            if isinstance(reply, Exception):
                lost = str(reply).startswith(("NOGROUP", "no such key"))
                raise self._lost() if lost else self._connection.failure(reply)
        return replies

    def _state(self, groups: list[Any]) -> dict[bytes, Any]:
        for state in map(_as_dict, groups):
            if state[b"name"] == self._group.encode():
                return state
        raise self._lost()

    def _lost(self) -> Conflict:
        self._create_group("0")  # with start=latest, the next consumer would skip what has come since
        return Conflict(self._connection.about(f"the group {self._group} is gone: the server has lost its data"))

    def _create_group(self, start: str) -> None:
        """Looks first: a server that is out of memory refuses XGROUP CREATE, but can be read."""
        call = self._connection.call
        exists = call(("XLEN", self._key), ("EXISTS", self._key))[1]
        if not exists or all(_as_dict(state)[b"name"] != self._group.encode() for state in call(self._groups)[0]):
            call(("XGROUP", "CREATE", self._key, self._group, start, "MKSTREAM"))

    def _adopt(self) -> None:
        """Take what another program's consumers have left pending, and enter this one's name."""
        call, group = self._connection.call, (self._key, self._group)
        others = [
            one for one in map(_as_dict, call(("XINFO", "CONSUMERS", *group))[0]) if one[b"name"] != self._name.encode()
        ]
        for other in others:
            name = other[b"name"].decode(errors="replace")
            if name.startswith(_PREFIX) and name.isprintable():
                raise InvalidArgument(self._connection.about(taken_by(name.removeprefix(_PREFIX), self._group)))
            if other[b"idle"] < ABANDONED_S * 1000:
                raise Unavailable(
                    self._connection.about(
                        f"the consumer {name!r} has used the group {self._group} in the last {ABANDONED_S} s; "
                        "stop it, or give the stream another group"
                    )
                )
        deadline = time.monotonic() + WAIT_S
        for other in others:
            while pending := call(("XPENDING", *group, "-", "+", 10 * PAGE, other[b"name"]))[0]:
                call(("XCLAIM", *group, self._name, 0, *(entry[0] for entry in pending), "JUSTID"))
                if time.monotonic() > deadline:
                    raise Unavailable(self._connection.about("taking over the pending entries of earlier consumers"))
        call(("XREADGROUP", "GROUP", self._group, self._name, "COUNT", 1, "STREAMS", self._key, "0"))

    def _count_after(self, last: Id) -> int:
        """Redis counts a range only by sending it, so each call continues the last one."""
        pages, deadline, size = self._counted, time.monotonic() + COUNT_S, max(16, self._page)
        while pages and pages[0][0] <= last:
            pages.popleft()
        if pages:  # the group has read a part of it
            pages[0] = pages[0][0], len(self._range(last, _text(pages[0][0]), pages[0][1]))
        while (
            len(page := self._range(pages[-1][0] if pages else last, "+", size)) == size and time.monotonic() < deadline
        ):
            pages.append((_id(page[-1][0]), size))
        return len(page) + sum(count for _, count in pages)

    def _range(self, after: Id, end: str, count: int) -> list[Any]:
        start = _text((after[0], after[1] + 1))
        return self._connection.call(("XRANGE", self._key, start, end, "COUNT", count))[0] or []


def _id(text: bytes) -> Id:
    milliseconds, _, sequence = text.partition(b"-")
    return int(milliseconds), int(sequence)


def _text(entry: Id) -> str:
    return f"{entry[0]}-{entry[1]}"


def _as_dict(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))
