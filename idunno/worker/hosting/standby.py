"""A worker's standby: a further process of a new model, loaded before it is needed (decision 98).

Rule 1: no memory is reserved for it. So the loader drops it when that memory may be needed.
Rule 2: its failure fails nothing. The process is started again when needed, and reports then.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks, begin
from idunno.ipc.control import Count, Run
from idunno.models.signature import Signature
from idunno.models.timeouts import LOAD_S
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.runner import Runner

log = logging.getLogger("idunno.worker")

KEEP_S: Final = 300.0
"""Long enough for a user to try the model, and then start a job."""
REHEARSALS_MAX: Final = 12
"""Enough for the count and the cost probe of one job."""
REHEARSAL_S: Final = 10.0
"""A job that takes longer to plan has little to gain from a standby."""


@dataclass(slots=True)
class _Process:
    key: Key
    terms: object
    work: list[asyncio.Task[None]]  # its load, and then its rehearsals
    runner: Runner | None = None
    signature: Signature | None = None  # the one that it uses, once it has loaded


class Standby:
    """Holds at most one process."""

    def __init__(self) -> None:
        self._process: _Process | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._exits = Tasks()

    @property
    def key(self) -> Key | None:
        return None if self._process is None else self._process.key

    def memory_bytes(self, key: Key) -> int:
        """0 unless it is this model's."""
        process = self._process
        return process.runner.memory_bytes if process and process.key == key and process.runner else 0

    def begin(
        self,
        key: Key,
        terms: object,
        start: Callable[[], Awaitable[Runner]],
        load: Callable[[Runner], Awaitable[Signature | None]],
    ) -> None:
        """Prepare a process in the background. `terms`: what it is loaded with, and cannot change.
        `load` returns the signature, or None if the model has no use for the process."""

        async def prepare() -> None:
            try:
                process.runner = await start()
                process.signature = await load(process.runner)
            except IdunnoError as error:
                log.info("no standby model process", extra={"model": key[0], "code": error.code})
            if process.signature is None and self._process is process:
                self.drop()

        self.drop()
        self._process = process = _Process(key, terms, [begin(prepare(), f"standby of model {key[0]}")])
        self._expiry = asyncio.get_running_loop().call_later(KEEP_S, self.drop)

    def rehearse(self, key: Key, request: Count | Run) -> None:
        """Let it repeat a step of a job's planning, beside the first process. The first real rows
        import and compile, and show how many fit into a chunk. That would delay its first task."""
        process = self._process
        if process is None or process.key != key or len(process.work) > REHEARSALS_MAX:
            return

        async def repeat(before: asyncio.Task[None]) -> None:
            await asyncio.wait([before])
            if self._process is not process or process.runner is None:  # a task is waiting for it
                return
            try:
                process.signature = await _signature_after(process.runner, request) or process.signature
            except IdunnoError as error:  # the first process reports it
                log.info("standby model process not warmed up", extra={"model": key[0], "code": error.code})

        process.work.append(begin(repeat(process.work[-1]), f"rehearsal of model {key[0]}"))

    async def take(self, key: Key, terms: object, signature: Signature) -> Runner | None:
        """The model's process once it has loaded and uses `signature`, for the caller to close.
        One that was loaded on other terms ends."""
        if self.key != key or (process := self._pop()) is None:
            return None
        try:
            if process.terms != terms:
                return None
            await asyncio.wait(process.work)
            runner = process.runner
            if runner is None or not runner.alive or process.signature is None:
                return None
            if process.signature != signature:  # real rows may have shown that it must not batch
                await runner.settle(signature, timeout_s=LOAD_S)
            process.runner = None
            return runner
        except IdunnoError as error:
            log.info("standby model process not used", extra={"model": key[0], "code": error.code})
            return None
        finally:
            self._discard(process)

    def drop(self, key: Key | None = None) -> None:
        """End the process in the background. `key`: only if it is this model's."""
        if key in (None, self.key) and (process := self._pop()) is not None:
            self._discard(process)

    async def end(self, key: Key | None = None) -> None:
        """As `drop`, but returns when its memory and files are free."""
        self.drop(key)
        await self._exits.ended()

    def _pop(self) -> _Process | None:
        if self._expiry is not None:
            self._expiry.cancel()
        process, self._process = self._process, None
        return process

    def _discard(self, process: _Process) -> None:
        async def close() -> None:
            await asyncio.wait(process.work)
            if process.runner is not None:
                await process.runner.close()

        for task in process.work:
            task.cancel()
        self._exits.begin(close(), "end standby")


async def _signature_after(runner: Runner, request: Count | Run) -> Signature | None:
    """Send the request. None: it has not changed the process's signature."""
    if isinstance(request, Count):
        return (await runner.count(request, timeout_s=REHEARSAL_S)).signature
    return (await runner.run(request, timeout_s=REHEARSAL_S)).signature
