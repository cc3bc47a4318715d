# Announces to the other members that this one stops or leaves.
#
# Rule 1: a few members are told directly, and again after each `retry_ms` until they respond.
#         Gossip does the rest.
# Rule 2: it is over when all of them have responded, at the latest after `announce_ms`, because an
#         exit must not hang on dead members.
from __future__ import annotations

import random

from idunno.base.ids import NodeId
from idunno.membership.core.config import SwimConfig
from idunno.membership.core.events import Announced, Output
from idunno.membership.core.member_table import Book
from idunno.membership.core.messages import State
from idunno.membership.core.outgoing import Voice


class Farewell:
    def __init__(self, config: SwimConfig, rng: random.Random, book: Book, voice: Voice) -> None:
        self._config, self._rng, self._book, self._voice = config, rng, book, voice
        self.told: dict[NodeId, bool] = {}  # members that were told -> whether they have responded
        self._seq = 0
        self._retell_ms = 0
        self._end_ms: int | None = None

    @property
    def is_in_progress(self) -> bool:
        return self._end_ms is not None

    def due_ms(self) -> int | None:
        return None if self._end_ms is None else min(self._retell_ms, self._end_ms)

    def begin(self, state: State, seq: int, now_ms: int, out: list[Output]) -> None:
        """`seq` is that of the pings that tell it. An Ack with this `seq` is a response."""
        if state not in (State.STOPPED, State.LEFT):
            raise AssertionError(f"{state.value} is not a state that a member announces of itself")
        book = self._book
        book.state, self._seq = state, seq
        alive = [n for n in book.alive.draw(self._rng, len(book.members)) if book.members[n].state is State.ACTIVE]
        self.told = dict.fromkeys(alive[: self._config.announce_members], False)
        self._end_ms = now_ms + self._config.announce_ms
        self._tell(now_ms, out)
        self._end_if_done(out)

    def tick(self, now_ms: int, out: list[Output]) -> None:
        assert self._end_ms is not None
        if now_ms >= self._end_ms:
            self._end(out)
        elif now_ms >= self._retell_ms:
            self._tell(now_ms, out)

    def acked(self, node: NodeId, seq: int, out: list[Output]) -> None:
        if seq == self._seq and node in self.told:
            self.told[node] = True
            self._end_if_done(out)

    def forget(self, node: NodeId) -> None:
        self.told.pop(node, None)

    def _tell(self, now_ms: int, out: list[Output]) -> None:
        self._retell_ms = now_ms + self._config.retry_ms
        silent = [node for node, answered in self.told.items() if not answered]
        out += [self._voice.ping(self._book.members[node], self._seq) for node in silent]

    def _end_if_done(self, out: list[Output]) -> None:
        if self._end_ms is not None and all(self.told.values()):
            self._end(out)

    def _end(self, out: list[Output]) -> None:
        out.append(Announced(len(self.told), sum(self.told.values())))
        self._end_ms = None
