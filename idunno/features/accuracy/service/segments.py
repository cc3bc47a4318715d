# Stores the responses that this node's gateway has collected.
#
# Rule 1: the node never decodes their entries. It adds chunks to a model's open segment.
# Rule 2: chunks wait in memory until they are stored. Beyond a limit, new ones are dropped.
# Rule 3: a rollout begins a new segment, so that its rule compares rows of the same period.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.tasks import is_set_within
from idunno.features.accuracy.core.segments import Chunk, Segment
from idunno.features.accuracy.core.sheets import DAY_MS, REQUESTS, State
from idunno.features.accuracy.service.store import PREDICTIONS, Store, folder

log = logging.getLogger("idunno.node")

SEGMENT_BYTES: Final = 512 * 1024
"""Larger segments make a single label cost more, and smaller ones make more files."""
CHUNKS_MAX: Final = 4_096
SAVE_S: Final = 10.0
"""This much is lost when the node is killed."""
WAITING_BYTES_MAX: Final = 64 * 1024 * 1024


class _Open(NamedTuple):
    epoch: str
    segment: Segment
    chunks: tuple[Chunk, ...]
    size: int

    def with_chunk(self, chunk: Chunk) -> _Open:
        return _Open(self.epoch, self.segment, (*self.chunks, chunk), self.size + len(chunk.entries))

    def takes(self, state: State, rollout_ms: int, at_ms: int, chunk: Chunk) -> bool:
        began_ms, gateway, _ = self.segment
        is_same = (self.epoch, gateway, began_ms // DAY_MS) == (state.epoch, chunk.gateway, at_ms // DAY_MS)
        has_room = self.size < SEGMENT_BYTES and len(self.chunks) < CHUNKS_MAX
        is_cut = began_ms < rollout_ms <= at_ms
        return is_same and has_room and began_ms > state.expired[REQUESTS].closed_ms and not is_cut


class SegmentWriter:
    def __init__(self, store: Store, now_ms: Callable[[], int]) -> None:
        self._store, self._now_ms = store, now_ms
        self._waiting: dict[str, list[tuple[int, Chunk]]] = {}  # by model, each with its time
        self._open: dict[str, _Open] = {}
        self._bytes = self._dropped = 0
        self._has_some, self._has_many, self._saving = asyncio.Event(), asyncio.Event(), asyncio.Lock()

    def add(self, model: str, encoded: bytes) -> None:
        chunk = msgspec.msgpack.decode(encoded, type=Chunk)
        if self._bytes >= WAITING_BYTES_MAX:
            self._dropped += 1
            return
        self._waiting.setdefault(model, []).append((self._now_ms(), chunk))
        self._bytes += len(chunk.entries)
        self._has_some.set()
        if self._bytes >= 2 * SEGMENT_BYTES:
            self._has_many.set()

    def forget(self, model: str) -> None:
        self._bytes -= sum(len(chunk.entries) for _, chunk in self._waiting.pop(model, ()))
        self._open.pop(model, None)

    async def run(self) -> None:
        while True:
            await self._has_some.wait()
            await is_set_within(self._has_many, SAVE_S)
            self._has_some.clear()
            self._has_many.clear()
            try:
                await self.save()
            except IdunnoError as error:
                log.warning("predictions not stored yet", extra={"error": str(error)})
                self._has_some.set()
                await asyncio.sleep(SAVE_S)
            if self._dropped:
                log.warning("predictions dropped, because the store is too slow", extra={"chunks": self._dropped})
                self._dropped = 0

    async def save(self, only: str = "") -> None:
        """Store what waits now, of all models or of one. Raises IdunnoError."""
        async with self._saving:
            for model in [model for model in self._waiting if only in ("", model)]:
                await self._save(model)

    async def _save(self, model: str) -> None:
        state = await self._store.state(model)
        if state is None:
            self.forget(model)
            return
        waiting = self._waiting.get(model, [])
        # A node that was cut off may have missed that the model's name has changed hands.
        owners = state.owner, self._store.application_owner(model)
        self._bytes -= sum(len(chunk.entries) for _, chunk in waiting)
        waiting[:] = [(at, chunk) for at, chunk in waiting if chunk.version >= state.oldest and chunk.owner in owners]
        self._bytes += sum(len(chunk.entries) for _, chunk in waiting)
        left, rollout_ms = len(waiting), self._store.rollout_ms(model)
        while left:
            (at_ms, chunk), current = waiting[0], self._open.get(model)
            if current is None or not current.takes(state, rollout_ms, at_ms, chunk):
                segment = Segment(max(at_ms, state.expired[REQUESTS].closed_ms + 1), chunk.gateway, chunk.first)
                current = _Open(state.epoch, segment, (), 0)
            new, taken = current.with_chunk(chunk), 1
            if new.segment.first:  # otherwise it has only shadows of requests in an earlier segment
                while taken < left and new.takes(state, rollout_ms, *waiting[taken]):
                    new, taken = new.with_chunk(waiting[taken][1]), taken + 1
                name = folder(model, state, PREDICTIONS) + new.segment.name
                await self._store.write(name, msgspec.msgpack.encode(new.chunks))
                if self._waiting.get(model) is not waiting:  # tracking has stopped meanwhile
                    return
                self._open[model] = new
            del waiting[:taken]
            left, self._bytes = left - taken, self._bytes - (new.size - current.size)
        if not waiting:
            self._waiting.pop(model, None)
