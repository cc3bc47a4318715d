"""A worker's standby: a further process of a new model, loaded before it is needed (decision 98).

Rule 1: no memory is reserved for it. So the loader drops it when that memory may be needed.
Rule 2: its failure fails nothing. The process is started again when needed, and reports then.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks, begin
from idunno.ipc.control import Count, Run
from idunno.models.signature import Signature
from idunno.models.timeouts import LOAD_S
from idunno.worker.core.model_memory import Key
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process, ProcessTable
from idunno.worker.processes.runner import Runner

log = logging.getLogger("idunno.worker")

KEEP_S: Final = 300.0
"""Long enough for a user to try the model, and then start a job."""
REHEARSALS_MAX: Final = 12
"""Enough for the count and the cost probe of one job."""
REHEARSAL_S: Final = 10.0
"""A job that takes longer to plan has little to gain from a standby."""


class _Prepared(NamedTuple):
    table: ProcessTable
    process: Process  # it has a signature once it has loaded
    work: list[asyncio.Task[None]]  # its load, and then its rehearsals


class Standby:
    """Prepares at most one process, which is in the state "standby" of its version's table."""

    def __init__(self) -> None:
        self._prepared: _Prepared | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._exits = Tasks()

    @property
    def key(self) -> Key | None:
        return None if self._prepared is None else self._prepared.table.key

    def begin(
        self,
        table: ProcessTable,
        threads: int,
        start: Callable[[], Awaitable[Runner]],
        load: Callable[[Runner], Awaitable[Signature | None]],
    ) -> None:
        """Prepare a process in the background. `load` returns the signature, or None if the model
        has no use for the process."""

        async def prepare() -> None:
            try:
                table.attach(process, await start())
                process.signature = await load(process.runner)
            except IdunnoError as error:
                log.info("no standby model process", extra={"model": table.key[0], "code": error.code})
            if process.signature is None and self._is_current(process):
                self.drop()

        self.drop()
        process = table.add(Process("standby", threads=threads))
        self._prepared = _Prepared(table, process, [begin(prepare(), f"standby of model {table.key[0]}")])
        self._expiry = asyncio.get_running_loop().call_later(KEEP_S, self.drop)

    def rehearse(self, key: Key, request: Count | Run) -> None:
        """Let it repeat a step of a job's planning, beside the first process. The first real rows
        import and compile, and show how many fit into a chunk. That would delay its first task."""
        if self._prepared is None or self.key != key or len(self._prepared.work) > REHEARSALS_MAX:
            return
        _, process, work = self._prepared

        async def repeat(before: asyncio.Task[None]) -> None:
            await asyncio.wait([before])
            if not self._is_current(process) or process.child is None:  # a task is waiting for it
                return
            try:
                process.signature = await _signature_after(process.child, request) or process.signature
            except IdunnoError as error:  # the first process reports it
                log.info("standby model process not warmed up", extra={"model": key[0], "code": error.code})

        work.append(begin(repeat(work[-1]), f"rehearsal of model {key[0]}"))

    async def take(self, key: Key, threads: int, signature: Signature) -> Process | None:
        """The model's process once it has loaded and uses `signature`, for the caller to promote.
        One that was loaded with other threads ends."""
        if self.key != key or (prepared := self._pop()) is None:
            return None
        is_usable = False
        try:
            is_usable = prepared.process.threads == threads and await _becomes_ready(prepared, signature)
        finally:
            if not is_usable:
                self._discard(prepared)
        return prepared.process if is_usable else None

    def drop(self, key: Key | None = None) -> None:
        """End the process in the background. `key`: only if it is this model's."""
        if key in (None, self.key) and (prepared := self._pop()) is not None:
            self._discard(prepared)

    async def end(self, key: Key | None = None) -> None:
        """As `drop`, but returns when its memory and files are free."""
        self.drop(key)
        await self._exits.ended()

    def _is_current(self, process: Process) -> bool:
        return self._prepared is not None and self._prepared.process is process

    def _pop(self) -> _Prepared | None:
        if self._expiry is not None:
            self._expiry.cancel()
        prepared, self._prepared = self._prepared, None
        return prepared

    def _discard(self, prepared: _Prepared) -> None:
        async def end() -> None:
            await asyncio.wait(prepared.work)
            await prepared.table.end([prepared.process], reasons.NOT_NEEDED)

        for task in prepared.work:
            task.cancel()
        self._exits.begin(end(), "end standby")


async def _becomes_ready(prepared: _Prepared, signature: Signature) -> bool:
    table, process, work = prepared
    await asyncio.wait(work)
    if not process.is_alive or process.signature is None:
        return False
    try:
        if process.signature != signature:  # real rows may have shown that it must not batch
            await process.runner.settle(signature, timeout_s=LOAD_S)
    except IdunnoError as error:
        log.info("standby model process not used", extra={"model": table.key[0], "code": error.code})
        return False
    process.signature = signature
    return process.state == "standby"


async def _signature_after(runner: Runner, request: Count | Run) -> Signature | None:
    """Send the request. None: it has not changed the process's signature."""
    if isinstance(request, Count):
        return (await runner.count(request, timeout_s=REHEARSAL_S)).signature
    return (await runner.run(request, timeout_s=REHEARSAL_S)).signature
