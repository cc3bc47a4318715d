# Moves content between an open file and the cluster, in the connection's
# loop.
#
# Rule 1: memory is bounded. A Reader fetches at most AHEAD blocks besides the one asked for. A
#         Writer holds one piece besides what the put holds.
# Rule 2: only `finish` completes the put of a Writer. Until then nothing is visible, and `discard`
#         takes it back.
from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from itertools import accumulate
from typing import Final

from idunno.base.disk import Buffer
from idunno.base.errors import InvalidArgument
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.client.upload import Source
from idunno.sdfs.core.api import FileInfo, PutResponse

AHEAD: Final = 2
"""Blocks (16 MiB) fetched before they are asked for: one arrives while the next is requested."""
DISCARD_S: Final = 5.0
"""Time to tell the cluster that a put is given up. It forgets an abandoned put by itself, later."""


class Reader:
    """The blocks of one version, read ahead when they are read in order."""

    def __init__(self, files: FileClient, info: FileInfo, timeout_s: float) -> None:
        self.info = info
        self._files, self._timeout_s = files, timeout_s
        self._starts = [0, *accumulate(block.size for block in info.blocks)]
        self._in_flight: dict[int, asyncio.Task[Buffer]] = {}
        self._before = -2  # the block given last

    async def block(self, number: int, last: int) -> Buffer:
        """Return a block, for a read that ends in `last`. Raises what FileClient.read raises."""
        if number == self._before + 1:
            last = number + AHEAD
        end = min(last, number + AHEAD, len(self.info.blocks) - 1) + 1
        for other, task in list(self._in_flight.items()):
            if not number <= other < end or _has_failed(task):  # a second try may succeed
                self._in_flight.pop(other).cancel()
        for wanted in range(number, end):
            if wanted not in self._in_flight:
                self._in_flight[wanted] = task = asyncio.create_task(self._fetch(wanted), name=f"read ahead {wanted}")
                task.add_done_callback(_has_failed)  # asyncio complains of errors that nobody reads
        self._before = number
        return await self._in_flight.pop(number)

    def source(self) -> Source:
        """The whole content, in order."""
        rest, number, last = memoryview(b""), 0, len(self.info.blocks) - 1

        async def read(length: int) -> Buffer:
            nonlocal rest, number
            if not rest and number <= last:
                rest = memoryview(await self.block(number, last))
                number += 1
            piece, rest = rest[:length], rest[length:]
            return piece

        return read

    def drop(self) -> None:
        """Stop reading ahead."""
        while self._in_flight:
            self._in_flight.popitem()[1].cancel()

    async def _fetch(self, number: int) -> Buffer:
        start, size = self._starts[number], self.info.blocks[number].size
        return await self._files.read(self.info, start, size, timeout_s=self._timeout_s)


def _has_failed(task: asyncio.Task[Buffer]) -> bool:
    return task.done() and (task.cancelled() or task.exception() is not None)


class Writer:
    """One put whose content comes piece by piece."""

    def __init__(self, put: Callable[[Source], Awaitable[PutResponse]]) -> None:
        self._rest = memoryview(b"")
        self._ended = self._discarded = False
        self._more, self._room = asyncio.Event(), asyncio.Event()
        self._room.set()
        self._task = asyncio.ensure_future(put(self._source))
        self._task.add_done_callback(lambda _: self._room.set())

    async def write(self, piece: Buffer) -> None:
        """Wait until the put has taken the last piece, then offer this one. Raises the put's
        error."""
        await self._room.wait()
        if self._task.done():
            self._task.result()
            raise AssertionError("the put ended before all its content was read")
        self._rest = memoryview(piece)
        if self._rest:
            self._room.clear()
        self._more.set()

    async def finish(self) -> PutResponse:
        """The content is complete: make the version. Raises what FileClient.put raises."""
        await self._room.wait()
        self._ended = True
        self._more.set()
        return await self._task

    def give_up(self) -> None:
        """End the put without a version: its content will never be complete. Never waits."""
        self._discarded = True
        self._more.set()
        self._task.add_done_callback(lambda task: task.cancelled() or task.exception())

    async def discard(self) -> None:
        """Give up, and wait until the put has ended."""
        self.give_up()
        await asyncio.wait({self._task}, timeout=DISCARD_S)
        if not self._task.done():
            self._task.cancel()
            await asyncio.wait({self._task})

    async def _source(self, length: int) -> Buffer:
        while not self._rest and not self._ended and not self._discarded:
            self._more.clear()
            await self._more.wait()
        if self._discarded:
            # The put then aborts in the cluster too.
            raise InvalidArgument("the program that wrote this file gave it up")
        piece, self._rest = self._rest[:length], self._rest[length:]
        if not self._rest:
            self._room.set()
        return piece


def joined(first: Source, second: Source) -> Source:
    """What `first` gives, then what `second` gives."""
    ended = False

    async def read(length: int) -> Buffer:
        nonlocal ended
        if not ended and len(piece := await first(length)):
            return piece
        ended = True
        return await second(length)

    return read
