"""What the parts of a task share: the worker's resources, the lease, and how far the work is."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Any, Final, Protocol

import msgspec

from idunno.base.disk import Buffer, Disk
from idunno.base.errors import NotReady
from idunno.base.ids import NodeId
from idunno.ipc.control import TaskResult, Upcoming
from idunno.scheduler.core.common.messages import Lease
from idunno.scheduler.core.dispatch.queues import PLAN
from idunno.sdfs.client.file_client import FileClient
from idunno.wire.calls import Method
from idunno.worker.core.task_times import TaskTimes
from idunno.worker.datasets.inspector import Directors
from idunno.worker.datasets.run import Runs
from idunno.worker.hosting.host import ModelHost
from idunno.worker.storage.cache import Cache
from idunno.worker.storage.scratch import Scratch
from idunno.worker.tasks.slots import Slots, Ticket
from idunno.worker.tasks.split_turns import SplitTurns

TRANSITIONS: Final[dict[str, dict[str, str]]] = {
    "fetching": {"fetched": "queued", "failed": "reporting", "ended": "over"},
    "queued": {"slot": "computing", "failed": "reporting", "ended": "over"},
    "computing": {"computed": "storing", "failed": "reporting", "ended": "over"},
    "storing": {"stored": "reporting", "failed": "reporting", "ended": "over"},
    "reporting": {"ended": "over"},
    "over": {},
}


type Report = tuple[Method[Any, Any], msgspec.Struct, bytes]
"""The call that tells the scheduler of a result: its method, request and body."""


class CallWithRetries(Protocol):
    async def __call__[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, body: Buffer = b""
    ) -> A: ...


class TaskContext(msgspec.Struct, frozen=True, kw_only=True):
    """What the tasks of one worker share."""

    me: NodeId
    boot: int
    cache: Cache
    files: FileClient
    disk: Disk
    slots: Slots
    stores: asyncio.Semaphore  # limits concurrent uploads of outputs, because each takes memory
    task_limit_s: float
    scratch: Scratch
    directors: Directors
    runs: Runs | None  # None: the worker is part of no node, and gets no dataset jobs
    host: Callable[[tuple[str, int]], ModelHost | None]
    call_with_retries: CallWithRetries
    on_computed: Callable[[], None]  # another task may be requested
    all_tasks: Callable[[], Iterable[TaskState]]
    slot_count: int
    back_off: Callable[[], None]  # called when this worker itself failed, not the model or the input


def is_engine(host: ModelHost) -> bool:
    return host.signature is not None and host.signature.is_engine


class TaskState:
    """The progress of one lease. `cost_us`: how long such tasks take to compute; 0: not known."""

    def __init__(self, lease: Lease, context: TaskContext, cost_us: int) -> None:
        self.lease, self.context, self.cost_us = lease, context, cost_us
        self.is_plan = lease.task == PLAN
        # A first attempt fetches nothing more for the rows around its own.
        self.has_neighbours = lease.attempt > 0 or len(lease.input_blocks) == 1
        self.phase = "fetching"
        self.needs_slot = True
        self.ticket = Ticket((lease.model, lease.model_version), self.is_plan)  # replaced for each slot
        self.turns: SplitTurns | None = None  # set for a split once it is fetched
        self.computing_from_s: float | None = None  # when it first had a process
        self.clock = asyncio.get_running_loop().time
        rows = 0 if lease.is_dataset else lease.last - lease.first
        self.times = TaskTimes(lease.job, lease.task, lease.attempt, lease.model, rows, self.clock())
        self.out_path = context.scratch.new_path()
        self.stage_bytes = 0  # as in TaskDone
        self.has_file = True  # an output file may exist, and must be removed
        self.group: tuple[object, ...] = ()  # equal for tasks that may run in one request
        self.group_result: TaskResult | None = None  # its result, if it ran in another task's request
        self.is_announced = False  # a process may have begun its rows
        self.announce: Callable[[Upcoming], None] | None = None  # set while its process could begin another's

    def step(self, event: str) -> None:
        """End the present phase, and record its time."""
        new = TRANSITIONS[self.phase].get(event)
        if new is None:
            raise AssertionError(f"task {self.lease.job}/{self.lease.task}: no {event!r} in {self.phase!r}")
        self.times.stages.append((self.phase, self.clock()))
        self.phase = new
        if event in ("computed", "failed", "ended"):
            self.needs_slot = False
        if event == "computed":
            self.context.on_computed()

    def compute_without_slot(self) -> None:
        """Begin work that mostly waits for a store, so that the worker takes another task."""
        self.step("fetched")
        self.step("slot")
        self.needs_slot = False
        self.context.on_computed()

    def host(self, model: str, version: int) -> ModelHost:
        """The host of a model. Raises NotReady unless it serves."""
        host = self.context.host((model, version))
        if host is None or not host.is_serving:
            raise NotReady(f"model {model} version {version} is not held here")
        return host

    def unpaused_s(self) -> float:
        """A clock that stands still while a split waits for its next turn."""
        return self.clock() - (0.0 if self.turns is None else self.turns.paused_s)

    @asynccontextmanager
    async def slot(self, host: ModelHost) -> AsyncIterator[None]:
        """Hold the model, and then a slot: others may compute while the model is loaded."""
        split = None if self.turns is None else self.turns.split
        processes = host.processes_max if host.has_one_process or is_engine(host) else 0
        slot = self.context.slots.acquire(host.key, is_plan=self.is_plan, processes=processes, split=split)
        async with host.awake(), slot as self.ticket:
            if self.phase == "queued":
                self.step("slot")
            yield
