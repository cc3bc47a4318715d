# Gives a worker's models their memory, and takes it back. The I/O shell of core/model_memory.py.
#
# Rule 1: Models wait for memory in FIFO order, for ROOM_S at most. Then the task that needs the
#         model is returned to the scheduler, so that another worker can take it.
# Rule 2: A model is preloaded only into free memory, one at a time, and only when no task has
#         needed any model for QUIET_MS. Idle models that load quickly must also fit their budget.
from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import Final, NamedTuple

from idunno.base.errors import ModelFailed, NotReady
from idunno.base.tasks import begin, end, is_set_within
from idunno.models.findings import Finding
from idunno.models.hosted.devices import Cards, Gpu
from idunno.models.hosted.stopping import STOP_TIMEOUT_MAX_S
from idunno.scheduler.core.common.messages import LoadedModel
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.core.eviction import Step
from idunno.worker.core.held_model import Model
from idunno.worker.core.idle_models import IdleModels, Spare, is_quick
from idunno.worker.core.model_memory import Key, ModelMemory
from idunno.worker.hosting.version import HeldVersion
from idunno.worker.processes import reasons
from idunno.worker.processes.ends import ProcessEnds
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.reasons import Reason
from idunno.worker.processes.standby import Standby
from idunno.worker.storage.quick_loads import QuickLoads

ROOM_S: Final = 30.0
"""Timeout for getting memory: three times as long as a model with tasks may stay loaded."""
CARDS_S: Final = STOP_TIMEOUT_MAX_S + 600.0
"""Timeout for getting reserved GPUs: their last user finishes a task, and then stops."""
QUIET_MS: Final = 1_000
"""A new model often gets requests right after its deploy. Leave the CPU to those."""
READS_MAX: Final = 32
"""A worker that starts may have thousands of models, and a connection takes only 1,024 calls."""
RECHECK_S: Final = 1.0
"""Nothing announces that a process has begun or finished long work, or has shrunk."""
MEASURED_AGE_MAX_MS: Final = 100
"""Maximum age of the sizes from which a load decides."""
WITHDRAWAL_S: Final = 30.0
"""A replaced version is withdrawn only after its successor serves. One that is still assigned after
this long is needed, such as by a job."""
GROWTH_BYTES_MIN: Final = 10**6
FREE_AGE_MAX_MS: Final = 1_000
"""Maximum age of the free memory that a poll reports: a busy worker polls 100 times a second."""


class Content(NamedTuple):
    """What is known of a model before it is loaded."""

    digest: str  # of its kind and files
    file_bytes: int
    spare: Spare | None  # what has the imports that it needs; None: nothing
    on_gpu: bool = False
    is_pinned: bool = False  # as in Model


class Eviction(NamedTuple):
    """How the loader takes memory back from a version. Each returns whether it has freed any."""

    shed_process: Callable[[Reason], bool]
    unload: Callable[[Reason], bool]


class ModelUsage(NamedTuple):
    """What all versions of a model use on this node."""

    memory_bytes: int
    restarts: int  # processes that crashed or were killed, since the node started


class SetupFailure(NamedTuple):
    """Why this node cannot set a version up, and when it first and last failed."""

    error: str
    since_ms: int  # by the loop's clock
    last_ms: int
    lacks_python: bool = False


def _end_switch(version: HeldVersion, model: Model) -> None:
    if not version.latest.replaces:
        model.replaces = None


class ModelLoader:
    def __init__(self, memory: ModelMemory, available: Callable[[], int], idle: IdleModels, quick: QuickLoads) -> None:
        """`available`: the free memory of the machine in bytes."""
        self.memory, self.available, self.idle, self._quick = memory, available, idle, quick
        self.idle_changed = asyncio.Event()  # set when `idle` may give other answers
        self.has_loaded = asyncio.Event()  # set after each first process of a model
        self.on_sleeper_changed: Callable[[], None] = lambda: None
        self.standby, self.ends = Standby(), ProcessEnds()
        self._measured_at_ms, self._measured_bytes = -MEASURED_AGE_MAX_MS, 0
        self._replaced: set[Key] = set()  # unloaded for a new version, and not loaded since
        self._contents: dict[Key, Content] = {}
        self.restarts = Counter[str]()  # by model, as in ModelUsage
        self.failures: dict[Key, SetupFailure] = {}  # each stays until its version has loaded
        self.on_causes: Callable[[Key, Sequence[Finding]], None] = lambda key, causes: None
        """Called with the findings of a failed set-up, before the scheduler learns of it."""
        self._proved_spares: set[Spare] = set()
        self._free_at_ms, self._free = -FREE_AGE_MAX_MS, 0  # the last result of `available` for a poll
        self._versions: dict[Key, HeldVersion] = {}
        self._evictions: dict[Key, Eviction] = {}
        self._last_task_ms = -QUIET_MS  # when a task last began or stopped using a model
        self._shrink_task: asyncio.Task[None] | None = None
        self._load_lock = asyncio.Lock()  # held by the model that is loaded next
        self._gpu_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)  # by the device's id
        self._preload_lock = asyncio.Lock()
        self._changed = asyncio.Event()
        self.signature_reads, self.prefetches = asyncio.Semaphore(READS_MAX), asyncio.Semaphore(READS_MAX)

    def now_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1000)

    async def register(self, version: HeldVersion, content: Content, eviction: Eviction) -> None:
        """The worker may load the model from now on."""
        while (key := version.key) in self._versions:  # it was reassigned, and its old processes are still exiting
            await self.wait_for_change()
        self.collect_request_times(key[0])  # for the new version to inherit
        self._versions[key], self._contents[key], self._evictions[key] = version, content, eviction
        records = version.processes.records
        self.memory.hold(key, content.file_bytes, records, on_gpu=content.on_gpu, is_pinned=content.is_pinned)
        self.on_assignment(version)
        self._recall(key)

    def on_assignment(self, version: HeldVersion) -> None:
        """Follow what may change while the worker holds a version."""
        if self._versions.get(key := version.key) is not version:
            return
        model, replaced = self.memory.models[key], version.latest.replaces
        model.is_single, model.is_assigned = version.is_single, version.is_assigned
        if replaced:
            self.memory.set_replaces(key, (key[0], replaced))
        elif model.replaces is not None:
            asyncio.get_running_loop().call_later(WITHDRAWAL_S, _end_switch, version, model)
        if model.may_sleep != (may_sleep := bool(version.sleep_after_s)):
            model.may_sleep = may_sleep
            self.idle.set_spare(key, None)  # only its own setting ends it, and it keeps no spare process
            self._recall(key)
        self.notify()

    def _recall(self, key: Key) -> None:
        """Use the timing of an earlier load of the same files."""
        content = self._contents[key]
        if content.spare is not None and self._quick.has(content.digest) and not self.memory.models[key].may_sleep:
            self.idle.set_spare(key, content.spare)

    def record_load(self, key: Key, load_ms: int) -> None:
        """A first process took `load_ms` (as in control.Loaded) to load it."""
        content = self._contents[key]
        if content.spare is not None:
            self._proved_spares.add(content.spare)
            quick = is_quick(load_ms, content.file_bytes)
            self._quick.record(content.digest, is_quick=quick)
            self.idle.set_spare(key, content.spare if quick and not self.memory.models[key].may_sleep else None)

    def is_proved(self, key: Key) -> bool:
        """Whether it has loaded since the start. For a known quick model, its libraries suffice."""
        content = self._contents[key]
        is_known = content.spare in self._proved_spares and self._quick.has(content.digest)
        return (is_known or self.memory.models[key].load_ms > 0) and key not in self.failures

    def record_failure(self, key: Key, error: str, *, lacks_python: bool = False) -> None:
        since_ms = self.failures[key].since_ms if key in self.failures else self.now_ms()
        self.failures[key] = SetupFailure(without_lines(error), since_ms, self.now_ms(), lacks_python)

    def usage(self) -> dict[str, ModelUsage]:
        """The usage of each model that has a process, or has lost one."""
        sizes = Counter[str]()
        for key in self.memory.resident:
            sizes[key[0]] += sum(one.memory_bytes + one.command_bytes for one in self._versions[key].processes.runners)
        return {model: ModelUsage(sizes[model], self.restarts[model]) for model in (*sizes, *self.restarts)}

    def stored_bytes(self, model: str) -> int:
        """The most that a process of the model has written, as in Runner."""
        versions = (self._versions[key] for key in self.memory.resident if key[0] == model)
        return max((one.stored_bytes for version in versions for one in version.processes.runners), default=0)

    def unregister(self, version: HeldVersion) -> None:
        """The worker does not hold the model any more, and its processes have ended."""
        if self._versions.get(key := version.key) is version:
            del self._versions[key], self._contents[key], self._evictions[key]
            self._replaced.discard(key)
            self.idle.set_spare(key, None)
            self.idle_changed.set()
            self.memory.drop(key)
            self.notify()

    def begin(self, key: Key) -> bool:
        """A task needs the model. Returns False if it has to be loaded first."""
        self._last_task_ms = self.now_ms()
        return self.memory.begin(key, self.now_ms())

    @contextmanager
    def waiting_for(self, key: Key) -> Iterator[None]:
        """The model is not unloaded before the caller has had its chance to `begin`."""
        model = self.memory.models[key]
        model.waiting += 1
        try:
            yield
        finally:
            model.waiting -= 1
            self.notify()

    def end(self, key: Key) -> None:
        self._last_task_ms = self.now_ms()
        self.memory.end(key, self.now_ms())
        self.notify()

    @contextmanager
    def holding(self, key: Key) -> Iterator[None]:
        """The model is not unloaded in this context. Unlike a task, that is no use of it."""
        model = self.memory.models[key]
        model.tasks += 1
        try:
            yield
        finally:
            model.tasks -= 1
            self.notify()

    def on_records_changed(self, key: Key) -> None:
        self.memory.on_records_changed(key)
        self.notify()

    def on_loaded(self, key: Key, load_ms: int, *, is_stepwise: bool) -> None:
        """Its first process is about to serve."""
        self.memory.on_loaded(key, self.now_ms(), load_ms, is_stepwise=is_stepwise)
        self.idle_changed.set()
        self.has_loaded.set()
        self._replaced.discard(key)
        self.failures.pop(key, None)

    def take_report(self) -> list[LoadedModel]:
        """See Poll.loaded."""
        size_of = self.memory.size_of_next
        return [
            LoadedModel(*key, size_of(key), one.load_ms, version.cost.query_us, not one.is_loaded, one.started)
            for key, one in self.memory.take_report()
            if (version := self._versions[key]).is_assigned
        ]

    def room(self) -> int:
        """See Poll.room."""
        now_ms = self.now_ms()
        if now_ms - self._free_at_ms >= FREE_AGE_MAX_MS:
            self._free_at_ms, self._free = now_ms, self.available()
            self.collect_request_times()
        return self.memory.room(self._free)

    def displaces(self, key: Key) -> bool:
        """Whether its load leaves no memory for another version of the model."""
        model = self.memory.models[key]
        return model.replaces in model.displaced or self.memory.displaces(key, self.available())

    def to_restore(self) -> list[Key]:
        """The versions that have made way for one that did not take over."""
        orphans = (key for key in self._replaced if not self.memory.successors(key))
        return sorted(key for key in orphans if not self.memory.models[key].may_sleep)

    def displaced_by(self, version: HeldVersion) -> list[Key]:
        return self.memory.models[version.key].displaced if self._versions.get(version.key) is version else []

    def notify(self) -> None:
        """Wake all waiters."""
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_for_change(self) -> None:
        await self._changed.wait()

    async def reserve(self, key: Key) -> Process:
        """Wait for the memory that the model needs, and reserve it for a new process.

        Raises NotReady if there is none in time, and ModelFailed if there never will be.
        """
        self.memory.models[key].displaced = []
        while (process := await self._reserve_in_time(key)) is None:
            if not self.memory.has_leaving:  # else a load that is in the way may be waiting for that stop
                raise NotReady(
                    f"model {key[0]} was not loaded within {ROOM_S:g} s, because the memory for models is "
                    f"in use: {self.memory.describe_usage()}"
                )
        return process

    def reserve_again(self, key: Key) -> Process:
        """Reserve the memory that a process of the model leaves for its successor."""
        return self._add_process(key, self.memory.size_to_reserve(key, self.available()), is_successor=True)

    def _add_process(self, key: Key, size: int, *, is_successor: bool = False) -> Process:
        is_growth = size > self.memory.models[key].need  # else it would outlast an estimate that is too high
        process = Process(expected_bytes=size if is_growth else 0, is_successor=is_successor)
        return self._versions[key].processes.add(process)

    async def _reserve_in_time(self, key: Key) -> Process | None:
        self.collect_request_times()
        # The model whose turn it is may be waiting for the memory of this one's caller. A version
        # that is being replaced may wait as long as the deploy, so others must not queue behind it.
        skips_queue = self.memory.waiting_callers(key, self.now_ms()) or self.memory.successors(key)
        turn = nullcontext() if skips_queue else self._load_lock
        try:
            async with asyncio.timeout(ROOM_S), turn:
                await self.standby.end()
                await self._take_steps(key, lambda: self.memory.make_room(key, self.now_ms(), self.available()))
                return self._add_process(key, self.memory.size_to_reserve(key, self.available()))
        except TimeoutError:
            return None

    async def admit(self, key: Key, process: Process) -> None:
        """Wait until the processes whose memory this one has reserved are gone."""
        while not process.is_successor and self.memory.has_leaving:
            self._refresh()
            if self.memory.may_start(key, process, self.now_ms(), self.available()):
                return
            await is_set_within(self._changed, RECHECK_S)

    @asynccontextmanager
    async def gpu_for_load(self, key: Key) -> AsyncIterator[Gpu | None]:
        """The GPU that is reserved for the model. It loads one model at a time, so that the growth
        of its used memory is that model's."""
        model = self.memory.models[key]
        assert (model.gpu is not None) == bool(model.gpu_need), "a load without a reservation"
        async with nullcontext() if model.gpu is None else self._gpu_locks[model.gpu.device.id]:
            yield model.gpu

    async def claim_cards(self, key: Key, ids: Sequence[str], share: int, claims: ExitStack) -> Cards:
        """Wait until these reserved cards have room for a container, which then has them until
        `claims` closes. `share`: as Needs.gpu_memory. Raises NotReady, ModelFailed."""
        gpus = tuple(gpu for gpu in self.memory.gpus if gpu.device.id in ids)
        if len(gpus) < len(ids):
            raise ModelFailed("this worker no longer offers the reserved GPUs: see `idunno doctor`")
        try:
            async with asyncio.timeout(CARDS_S):
                while not self.memory.try_claim(gpus, share):
                    await self.wait_for_change()
                claims.callback(self.notify)
                claims.callback(self.memory.unclaim, gpus, share)
                for gpu in gpus:
                    await self._take_steps(key, partial(self._vacate, key, gpu))
        except TimeoutError:
            raise NotReady(f"the earlier users of its GPUs have not stopped within {CARDS_S:g} s") from None
        return Cards(gpus, is_shared=bool(share))

    def _vacate(self, key: Key, gpu: Gpu) -> Step | None:
        return self.memory.vacate(key, gpu, self.now_ms())

    def collect_request_times(self, model: str = "") -> None:
        """Online requests bypass the agent, so their times are collected only when needed. `model`:
        only for its versions."""
        for key in self.memory.versions.get(model, ()) if model else self.memory.resident:
            if at_ms := self._versions[key].processes.last_request_ms():
                self.memory.on_request_served(key, at_ms)
                self.memory.on_asked(key, at_ms)

    def record_need(self, key: Key, size: int) -> None:
        """Record the bytes of one of the model's processes, after a load or a task."""
        self.memory.record_need(key, size)
        self._versions[key].processes.measure()
        self._shrink_if_needed(has_grown=False)

    def check_sizes(self) -> None:
        """Measure all processes, and stop some if they have outgrown the memory."""
        before = self._measured_bytes
        self._measure()
        self._measured_bytes = sum(
            one.measured_bytes for model in self.memory.resident.values() for one in model.records
        )
        self._shrink_if_needed(has_grown=self._measured_bytes >= before + GROWTH_BYTES_MIN)

    def _shrink_if_needed(self, *, has_grown: bool) -> None:
        if (waiting := self.standby.key) is not None and not self.memory.fits(waiting, self.available()):
            self.standby.drop()
        is_short = self.memory.is_over_limit or (has_grown and self.memory.is_machine_short(self.available()))
        if is_short and (self._shrink_task is None or self._shrink_task.done()):
            self._shrink_task = begin(self._shrink(), "room for models that have grown")

    def _measure(self) -> None:
        self._measured_at_ms = self.now_ms()
        for key in self.memory.resident:
            self._versions[key].processes.measure()

    def _refresh(self) -> None:
        """Bring up to date what a choice of victims depends on."""
        self.collect_request_times()
        if self.now_ms() >= self._measured_at_ms + MEASURED_AGE_MAX_MS:
            self._measure()
        for key, model in self.memory.resident.items():
            if model.count("stopping"):  # what it has just freed must not count twice
                self._versions[key].processes.measure()

    async def _shrink(self) -> None:
        async with self._load_lock:
            await self._take_steps(None, lambda: self.memory.shrink(self.now_ms(), self.available()))

    async def close(self) -> None:
        await end(self._shrink_task)

    async def _take_steps(self, key: Key | None, next_step: Callable[[], Step | None]) -> None:
        """Stop processes, without waiting for their exit. `key`: the model that needs memory."""
        draining: tuple[Key, ...] = ()
        try:
            while True:
                changed = self._changed
                self._refresh()
                step = next_step()
                if step is None or step.can_load:
                    return
                self.memory.drain(step.drain, instead_of=draining)
                if step.drain != draining:
                    draining = step.drain
                    self.notify()
                reason = reasons.GROWTH if key is None else reasons.memory_for(*key)
                stopped = [self._evictions[other].shed_process(reason) for other in step.spare]
                stopped += [self._evict(other, key, reason) for other in step.unload]
                if not any(stopped):
                    if key is None and not draining:  # loads must not wait; the next check goes on
                        return
                    left_s = RECHECK_S if step.again_ms is None else (step.again_ms - self.now_ms()) / 1000
                    await is_set_within(changed, min(max(0.0, left_s), RECHECK_S))
        finally:
            self.memory.drain((), instead_of=draining)
            self.notify()

    def _evict(self, victim: Key, key: Key | None, reason: Reason) -> bool:
        """Unload a model, and note whose deploy has to announce that."""
        successors = self.memory.successors(victim, key)
        is_replaced = self.memory.is_replaced(victim, key)
        if not self._evictions[victim].unload(reasons.REPLACED if is_replaced else reason):
            return False
        if successors:
            self._replaced.add(victim)
        for successor in successors:
            self.memory.models[successor].displaced.append(victim)
        if key is not None and not is_replaced and self.memory.models[victim].is_single:
            self.memory.models[key].displaced.append(victim)
        return True

    def is_busy(self) -> bool:
        """Whether a model has tasks or requests."""
        self.collect_request_times()
        since_ms = self.now_ms() - QUIET_MS
        return any(one.tasks or one.online_ms > since_ms for one in self.memory.resident.values())

    def has_room_for(self, key: Key, size: int = 0) -> bool:
        """Whether one more process of the model fits, and no other model waits for memory. `size`:
        as in ModelMemory.fits."""
        self._refresh()
        return not self._load_lock.locked() and self.memory.fits(key, self.available(), size)

    def try_reserve(self, key: Key, size: int = 0) -> Process | None:
        """Reserve memory for one more process of the model, if there is some."""
        if self.standby.key != key:
            self.standby.drop()
        if not self.has_room_for(key, size):
            return None
        return self._add_process(key, size or self.memory.size_of_next(key))

    async def evict_idle_for(self, key: Key, size: int = 0) -> bool:
        """Evict unused models so that this one can have another process. Returns whether it fits,
        once they have exited."""
        if self._load_lock.locked():
            return False
        self._refresh()
        memory = self.memory
        for other in memory.idle_victims(key, self.now_ms(), self.available(), size):
            self._evict(other, key, reasons.memory_for(*key))
        while not (fits := memory.fits(key, self.available(), size)):
            if not (memory.has_leaving and memory.fits_later(key, self.available(), size)):
                break
            await is_set_within(self._changed, RECHECK_S)
        return fits

    async def run_when_idle(self, key: Key, load: Callable[[], Awaitable[None]]) -> None:
        """Wait until the worker is idle, then call `load` if the model fits into free memory."""
        async with self._preload_lock:
            while (left_ms := self._last_task_ms + QUIET_MS - self.now_ms()) > 0:
                await asyncio.sleep(left_ms / 1000)
                if any(one.tasks for one in self.memory.resident.values()):
                    self._last_task_ms = self.now_ms()
            if not self.memory.models[key].is_measured:  # a copy of it may have been timed meanwhile
                self._recall(key)
            if not self.idle.may_preload(key, self.now_ms()):
                self.idle_changed.set()  # it needs a spare
            elif self.has_room_for(key):
                await load()
