# Finds the entries that the core wants to send. Recent ones come
# from memory at once, older ones from the disk.
#
# Rule: entries are sent only while this node still leads the term in which they were ordered. A
#       leader never changes its log.
from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from idunno.base.errors import DiskFailed, NotFound
from idunno.base.ids import Index, NodeId, Term
from idunno.consensus.core.events import SendEntries
from idunno.consensus.core.messages import Append, Entry, RaftMessage
from idunno.consensus.core.raft import Raft
from idunno.consensus.storage.log import Log

log = logging.getLogger("idunno.consensus")

type _What = tuple[Term, Index, Index, Index, int]


class Feeder:
    """`spawn` starts a task, keeps it referenced and sees its errors."""

    def __init__(
        self,
        core: Raft,
        log: Log,
        send: Callable[[NodeId, RaftMessage], None],
        spawn: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]],
    ) -> None:
        self._core, self._log, self._send, self._spawn = core, log, send, spawn
        self._behind: dict[NodeId, deque[SendEntries]] = {}  # followers that a task is reading for
        self._made: Append  # the last one: most often the next follower gets the same
        self._made_of: _What | None = None

    def send(self, order: SendEntries) -> None:
        if _what(order) == self._made_of:
            self._send(order.to, self._made)
            return
        payloads = self._log.cached(order.first, order.last)
        if payloads is not None:
            self._send_append(order, payloads)
            return
        queue = self._behind.get(order.to)
        if queue is not None:
            queue.append(order)  # there are few: the core waits for responses (inflight_messages_max)
            return
        self._behind[order.to] = deque([order])
        self._spawn(self._read_and_send(order.to), f"raft entries for {order.to}")

    def _send_append(self, order: SendEntries, payloads: list[bytes]) -> None:
        entries = tuple(map(Entry, self._core.terms.each(order.first, order.last), payloads, strict=False))
        self._made = Append(order.term, Index(order.first - 1), order.prev_term, order.commit, order.round, entries)
        self._made_of = _what(order)
        self._send(order.to, self._made)

    async def _read_and_send(self, to: NodeId) -> None:
        queue = self._behind[to]
        try:
            while queue:
                order = queue.popleft()
                if not self._leads(order.term):
                    continue
                try:
                    payloads = await self._log.read(order.first, order.last)
                except NotFound:
                    # They were cut in the meantime: this node does not lead that term any more, or
                    # a snapshot took their place.
                    continue
                except DiskFailed as error:
                    # As if they were lost on the way: the core asks for them again.
                    log.warning("entries for a follower not read", extra={"node": to, "error": str(error)})
                    continue
                if self._leads(order.term) and order.first > self._core.terms.base:
                    self._send_append(order, payloads)
        finally:
            del self._behind[to]

    def _leads(self, term: Term) -> bool:
        return self._core.is_leader and self._core.term == term


def _what(order: SendEntries) -> _What:
    """The values that make two appends equal."""
    return order.term, order.first, order.last, order.commit, order.round
