"""The life of a model's process, from the reservation of its memory to its exit.

Rule 1: A process has one record. Every count of processes, and of their memory, is derived from
        the records, which are removed only at the exit.
Rule 2: Every stop is a call of `retire` with a reason, which waits for nothing. A process that
        ends otherwise, also by a kill for a limit or a lost volume, counts as crashed.
Rule 3: An optional stop cuts off no work: the process gets no new requests, and ends when it is
        done. A later stop of another kind limits that to the usual drain.
Rule 4: A process is taken and given back only through its table.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from idunno.base.tasks import Tasks
from idunno.models.signature import Signature
from idunno.worker.core.held_model import ProcessState
from idunno.worker.core.model_memory import Key
from idunno.worker.core.process_spec import Revision
from idunno.worker.processes import reasons
from idunno.worker.processes.reasons import Reason
from idunno.worker.processes.runner import Runner

log = logging.getLogger("idunno.worker")

EXPECTATION_S: Final = 60.0
"""How long memory stays reserved for the growth of a new process, such as by weights that load at
its first request."""
TRANSITIONS: Final[dict[ProcessState, tuple[ProcessState, ...]]] = {
    "standby": ("starting", "stopping"),
    "waiting": ("starting", "stopping"),
    "starting": ("serving", "stopping"),
    "serving": ("stopping",),
    "stopping": (),
}


@dataclass(eq=False, slots=True)
class Process:
    """The record of one process."""

    state: ProcessState = "waiting"
    child: Runner | None = None  # None until it is spawned
    expected_bytes: int = 0  # what its predecessors grew to
    measured_bytes: int = 0
    is_successor: bool = False  # it has the memory of a process that is gone by its start
    threads: int = 0  # with which it was loaded
    is_main: bool = False  # it may use all cores
    revision: Revision | None = None  # its settings, once it has loaded
    signature: Signature | None = None  # the one that it uses
    slot: int | None = None  # its replica on reserved GPUs
    claims: ExitStack = field(default_factory=ExitStack)  # its ports and cards, until it exits
    is_taken: bool = False  # by a task, or by whatever else calls it
    is_withdrawn: bool = False  # no further task may take it
    is_sleep_pending: bool = False  # it sleeps if the gateway confirms that it has no request
    idle_order: int = 0  # higher than that of each process that has been idle for longer
    served_s: float | None = None  # since when, by the loop's clock
    reason: Reason | None = None  # why it stops
    is_gone: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def runner(self) -> Runner:
        assert self.child is not None, "the process is not spawned yet"
        return self.child

    @property
    def is_alive(self) -> bool:
        return self.child is not None and self.child.alive

    @property
    def is_idle(self) -> bool:
        """Whether it serves, and no task has it."""
        return self.state == "serving" and not self.is_taken

    @property
    def has_long_work(self) -> bool:
        return self.is_alive and self.runner.has_long_work

    @property
    def has_served(self) -> bool:
        return self.served_s is not None

    @property
    def has_optional_stop(self) -> bool:
        return self.reason is not None and self.reason.is_optional

    @property
    def is_draining_without_deadline(self) -> bool:
        """The process is finishing long work, such as a stream. Do not plan with its memory."""
        return self.has_optional_stop and self.has_long_work

    @property
    def is_leaving(self) -> bool:
        """Whether it stops, and its memory will soon be free."""
        return self.state == "stopping" and not self.is_draining_without_deadline


class Owner(Protocol):
    """What a table tells the host of its version."""

    def on_records_changed(self) -> None: ...

    def on_idle(self) -> None: ...

    def on_stopping(self, process: Process, reason: Reason) -> None: ...

    def on_work_done(self) -> None:
        """A process that has exited had online requests, so it was no crash loop."""
        ...

    def on_exit(self, process: Process, reason: Reason) -> None:
        """Its record is removed by now."""
        ...


class ProcessTable:
    """The records of one version's processes on this worker."""

    def __init__(self, key: Key, owner: Owner) -> None:
        self.key, self._owner = key, owner
        self.records: list[Process] = []
        self._serial = itertools.count(1)
        self._stops = Tasks()  # never cancelled, which would leave a process behind

    # -- what is derived from the records ----------------------------------------------------------

    @property
    def active(self) -> list[Process]:
        """Those that serve, or are about to."""
        return [one for one in self.records if one.state in ("waiting", "starting", "serving")]

    @property
    def count(self) -> int:
        return len(self.active)

    @property
    def serving(self) -> list[Process]:
        return [one for one in self.records if one.state == "serving"]

    @property
    def loaded(self) -> list[Process]:
        """Those that serve, or still finish their work."""
        return [one for one in self.records if one.has_served]

    @property
    def idle(self) -> list[Process]:
        return [one for one in self.records if one.is_idle]

    @property
    def runners(self) -> list[Runner]:
        return [one.child for one in self.records if one.child is not None]

    def find(self, runner: Runner) -> Process | None:
        """None: it has exited."""
        for process in self.records:
            if process.child is runner:
                return process
        return None

    def last_request_ms(self) -> int:
        """When one of them last received an online request; 0: never."""
        return int(max((runner.last_request_s for runner in self.runners), default=0.0) * 1000)

    def measure(self) -> None:
        now_s = asyncio.get_running_loop().time()
        for one in self.records:
            one.measured_bytes = 0 if one.child is None else one.child.memory_bytes
            if one.served_s is not None and now_s >= one.served_s + EXPECTATION_S:
                one.expected_bytes = 0

    def least_needed(self, reason: Reason) -> Process | None:
        """The process that the version can best do without, unless it is the only one. A stop that
        may cut off work avoids that first, and prefers a process that is draining already."""
        idle = self.idle if len(self.serving) > 1 else []
        if reason.is_optional:
            return min(idle, key=lambda one: (one.is_main, one.has_long_work, one.runner.last_request_s), default=None)
        draining = [one for one in self.records if one.is_draining_without_deadline]
        return min(
            draining + idle,
            key=lambda one: (one.has_long_work, one.is_idle, one.is_main, one.runner.last_request_s),
            default=None,
        )

    # -- from the start to the exit ----------------------------------------------------------------

    def add(self, process: Process) -> Process:
        """From now on its memory counts. The caller must `serve` or `retire` it."""
        self.records.append(process)
        self._owner.on_records_changed()
        return process

    def start(self, process: Process) -> None:
        """Its memory is free."""
        self._step(process, "starting")

    def attach(self, process: Process, runner: Runner) -> None:
        """It is spawned. A repeated load attaches another runner, after closing the last."""
        assert process.state != "stopping", "only whoever spawns a process may retire it meanwhile"
        process.child, runner.on_exit = runner, partial(self._on_child_exit, process)
        runner.retire = partial(self._end_child, process, runner)

    def promote(self, standby: Process, reservation: Process) -> None:
        """The standby takes the place of a process that is not spawned yet."""
        self._step(standby, "starting")
        self.retire(reservation, reasons.NOT_STARTED)

    def serve(self, process: Process) -> None:
        """It has loaded, and takes tasks from now on."""
        self._step(process, "serving")
        process.served_s, process.idle_order = asyncio.get_running_loop().time(), next(self._serial)
        self._retire_if_dead(process)

    def take(self, process: Process) -> None:
        """No other task gets the process until the caller calls `give_back`."""
        process.is_taken = True

    async def take_after_task(self, process: Process, wait_for_change: Callable[[], Awaitable[None]]) -> bool:
        """Take the process once its task has ended, before any other task does. False: the process
        no longer serves."""
        process.is_withdrawn = True
        try:
            while process.state != "stopping" and not process.is_idle:
                await wait_for_change()
        finally:
            process.is_withdrawn = False
        if is_idle := process.is_idle:
            self.take(process)
        return is_idle

    @contextmanager
    def taken(self, process: Process, *, for_sleep: bool = False) -> Iterator[None]:
        """`for_sleep`: new tasks of the version wait until the context ends."""
        self.take(process)
        process.is_sleep_pending = for_sleep
        try:
            yield
        finally:
            process.is_sleep_pending = False
            self.give_back(process)

    def give_back(self, process: Process) -> None:
        """Whoever had taken the process is done."""
        if process.is_gone.is_set():
            return
        process.is_taken, process.idle_order = False, next(self._serial)
        self._retire_if_dead(process)
        self._owner.on_idle()

    def retire(self, process: Process, reason: Reason) -> None:
        """Begin its stop. A task that still has it gets NotReady."""
        if process.state == "stopping":
            if process.has_optional_stop and not reason.is_optional and process.is_alive:
                self._hurry(process, reason)
            return
        process.reason = reason
        self._step(process, "stopping")
        self._log(process, reason)
        self._owner.on_stopping(process, reason)
        if process.child is None:
            self._remove(process)
        else:
            self._stops.begin(self._stop(process), f"stop of a process of {self.key[0]}")

    async def end(self, processes: Iterable[Process], reason: Reason) -> None:
        """As `retire`, but returns when they are gone. Cancelling it does not shorten the stops."""
        processes = list(processes)
        for process in processes:
            self.retire(process, reason)
        for process in processes:
            await process.is_gone.wait()

    async def stops_ended(self) -> None:
        await self._stops.ended()

    async def _end_child(self, process: Process, runner: Runner, reason: Reason) -> None:
        if process.child is runner and process.revision is not None:
            await self.end([process], reason)
        else:  # the load then fails, and its caller retires the record
            await runner.close()

    def _hurry(self, process: Process, reason: Reason) -> None:
        process.reason = reason
        self._log(process, reason)
        self._stops.begin(process.runner.close(), f"stop of a process of {self.key[0]}")
        self._owner.on_records_changed()

    async def _stop(self, process: Process) -> None:
        try:
            await (process.runner.close_when_done() if process.has_optional_stop else process.runner.close())
        finally:
            self._remove(process)

    def _on_child_exit(self, process: Process, had_requests: bool) -> None:
        """A process may die of an online request, which no task would notice."""
        if process.revision is not None:  # else its load may be repeated
            process.claims.close()
        if had_requests:
            self._owner.on_work_done()
        self._retire_if_dead(process)

    def _retire_if_dead(self, process: Process) -> None:
        if not process.is_alive and process.is_idle:
            self.retire(process, reasons.crash(process.runner.exit_reason))

    def _remove(self, process: Process) -> None:
        assert process.reason is not None
        process.claims.close()
        self.records.remove(process)
        process.is_gone.set()
        self._owner.on_records_changed()
        self._owner.on_exit(process, process.reason)

    def _step(self, process: Process, state: ProcessState) -> None:
        if state not in TRANSITIONS[process.state]:
            raise AssertionError(f"a process of {self.key[0]} is {process.state}, and cannot be {state}")
        process.state = state
        self._owner.on_records_changed()

    def _log(self, process: Process, reason: Reason) -> None:
        if process.child is None:
            return
        model, version = self.key
        log.info("model process stops", extra={"model": model, "version": version, "cause": reason.cause})
        if process.has_served and process.is_alive:
            level = "" if reason.kind == "needed" else "info: "
            process.child.note(f"{level}idunno stops this process: {reason.text}")
