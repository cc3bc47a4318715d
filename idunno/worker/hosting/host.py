# The state of one model version on this worker: whether it is loaded, and when it is loaded again.
# setup.py sets it up, and processes/life_cycle.py has the life of each of its processes.
#
# Rule 1: A version that is set up but not loaded is *asleep*. A task or request wakes (loads) it.
#         It gets more processes (core/cores.py) if memory allows and tasks or the scheduler
#         (keeper.py) need them. It is asleep again when other models need the memory (loads.py), or
#         it is idle (unloader.py, processes/sleep.py). Only polls tell the scheduler.
# Rule 2: A process that dies, busy or idle, is replaced with backoff. While the model has no
#         process, its tasks are returned to the scheduler, where any worker can take them. The same
#         applies during the backoff after a load found no memory.
# Rule 3: A failure of the first set-up is reported at once. A failure to restart is reported after
#         RESTARTS_MAX consecutive attempts. After either, only a load makes the version ready.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from idunno.base.errors import Exhausted, IdunnoError, LoadFailed, NotReady
from idunno.base.tasks import for_each
from idunno.models.findings import findings_of
from idunno.models.hosted.devices import NO_CARDS, Cards, DeviceUse
from idunno.models.signature import Signature, with_timeouts
from idunno.scheduler.core.common.messages import Assignment
from idunno.scheduler.state.printed_lines import without_lines
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.core.cores import Cores
from idunno.worker.core.recent_cost import RecentCost
from idunno.worker.hosting.host_tasks import HostTasks
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.hosting.model_code import ModelCode, Unresolvable
from idunno.worker.hosting.process_queue import ProcessQueue
from idunno.worker.hosting.replacer import Replacer
from idunno.worker.hosting.replays import PrepareReplay, VersionRefused
from idunno.worker.hosting.restarts import Restarts, SettingsSource
from idunno.worker.hosting.runner import CodeFailed
from idunno.worker.hosting.setup import FilesOf, VersionSetup
from idunno.worker.hosting.starter import ProcessStarter
from idunno.worker.hosting.states import SERVING_STATES, TRANSITIONS, next_state, wait_reason
from idunno.worker.hosting.volume_access import VolumeBusy
from idunno.worker.hosting.warm_runners import WarmRunners
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process, ProcessTable
from idunno.worker.processes.reasons import Reason
from idunno.worker.processes.threads import ProcessThreads
from idunno.worker.storage.cache import Cache
from idunno.worker.storage.model_files import ModelFiles

log = logging.getLogger("idunno.worker")

BACKOFF_FIRST_S: Final = 0.5
BACKOFF_MAX_S: Final = 30.0
RESTARTS_MAX: Final = 3


def backoff_s(failures: int) -> float:
    return min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(failures, 16))


class ModelHost:
    """`on_change` is called after each change of `state`, unless both are SERVING_STATES."""

    def __init__(
        self,
        assignment: Assignment,
        cache: Cache,
        runners: WarmRunners,
        loads: ModelLoader,
        *,
        cores: Cores,
        local_path: Callable[[str], str],
        files_of: FilesOf,
        on_change: Callable[[ModelHost], None],
        store: FileClient,
        code: ModelCode,
        prepare_replay: PrepareReplay | None = None,
        settings: SettingsSource,
    ) -> None:
        self.assignment, self.state, self.error = assignment, "fetching", ""
        self.latest = assignment  # only its fields that may change are read
        self.is_assigned = True  # False: it only finishes its tasks
        self.error_is_final = False  # the set-up would fail on every other worker too
        self.error_recurs = False  # it would fail again on this one
        self.signature: Signature | None = None  # None: the model's runtime has no signatures
        self.device: DeviceUse | None = None  # what its last load on a GPU found
        self.crashes = 0  # consecutive ones, with no completed task or request in between
        self.cost, self.files = RecentCost(), ModelFiles(cache)
        self._loader, self._local_path, self._on_change = loads, local_path, on_change
        self._tasks = HostTasks(self.key, self._on_task_failed)
        self.processes = ProcessTable(self.key, self, self.forget_crashes)
        self.threads = ProcessThreads(self.processes, cores)
        self.starter = ProcessStarter(self, runners, settings.volumes, loads.standby)
        self.queue = ProcessQueue(self, loads)
        self._replacer = Replacer(self, loads)
        self.restarts = Restarts(assignment, settings, self.processes, self._replace)
        self.setup = VersionSetup(self, loads, code, store, files_of, prepare_replay)
        self.load_ms = self._load_began_ms = 0  # of the last load
        self.used_ms = 0  # when a task last ended, or it was last woken
        self._memory_failures = 0  # consecutive loads that found no memory
        self._successor: Process | None = None  # has the memory of a lost process, for the restart
        self._recovery_needed = asyncio.Event()

    @property
    def key(self) -> tuple[str, int]:
        return self.assignment.model, self.assignment.version

    def start(self) -> None:
        """Set the model up in the background, and keep it running."""
        self._tasks.begin_once("supervise", self._supervise)

    def update(self, assignment: Assignment) -> None:
        """The scheduler has sent the assignment again."""
        may_no_longer_sleep = self.sleep_after_s and not assignment.sleep_after_s
        self.latest = assignment
        self.setup.update(assignment)
        self._loader.on_assignment(self)
        if may_no_longer_sleep:
            self.preload()

    @property
    def is_serving(self) -> bool:
        return self.state in SERVING_STATES

    @property
    def sleep_after_s(self) -> int:
        """0: only the need for memory, or the budget of idle models, unloads it."""
        return self.latest.sleep_after_s

    @property
    def is_asleep(self) -> bool:
        """Whether it has no process, and starts none."""
        return self.state == "asleep" and not self.processes.records

    @property
    def is_stepwise(self) -> bool:
        return self.signature is not None and self.signature.stepwise

    @property
    def is_single(self) -> bool:
        """Whether its process is the only one in the cluster, and so may have state."""
        return self.latest.has_one_process

    @property
    def has_one_process(self) -> bool:
        """Whether this worker runs at most one."""
        return self.setup.shares_cores or self.is_single

    @property
    def processes_max(self) -> int:
        """The number of processes that fill the worker's cores."""
        if self.is_single or self.restarts.volumes.is_needed(self.key):
            return 1
        return self.threads.processes_max(self._loader.now_ms())

    @property
    def timed_signature(self) -> Signature | None:
        """Its signature, with the timeouts that its processes have."""
        return None if self.signature is None else with_timeouts(self.signature, self.restarts.settings.timeouts)

    @property
    def folder(self) -> str:
        """The path of its files, while they are pinned."""
        return self._local_path(self.files.folder)

    @property
    def loading_ms(self) -> int:
        """How long a deploy has waited for one of its processes; 0: none does."""
        return self._loader.now_ms() - self._load_began_ms if self._is_loading else 0

    # -- waking and unloading ----------------------------------------------------------------------

    @asynccontextmanager
    async def awake(self) -> AsyncIterator[None]:
        """Load the model if it is asleep, and keep it loaded for a task. Raises NotReady."""
        while not self._loader.begin(self.key):
            if not self.is_serving:
                raise self.not_ready()
            if self.state == "ready":  # it is draining, or its only process is being replaced
                await self._loader.wait_for_change()
                continue
            with self._loader.waiting_for(self.key):
                await self._tasks.join("wake", self._wake)
        try:
            yield
        finally:
            self._loader.end(self.key)

    def not_ready(self) -> NotReady:
        return NotReady(f"model {self.assignment.model} is {self.state} here")

    async def wake(self, timeout_s: float) -> None:
        """Load the model for an online request if it is asleep. Raises NotReady with what the model
        is waiting for; the load then continues."""
        if not self.is_serving:
            obstacle = self.restarts.volumes.obstacle(self.key)
            raise NotReady(obstacle or wait_reason(self.state, self.key, self._loader, self.files))
        self._loader.memory.on_request_waiting(self.key, self._loader.now_ms())
        self._loader.notify()
        try:
            async with asyncio.timeout(timeout_s), self.awake():
                return
        except TimeoutError:
            raise NotReady(wait_reason(self.state, self.key, self._loader, self.files)) from None

    async def prove(self, *, must_load: bool = False) -> bool:
        """Whether the version is known to load here, after a load if one is needed."""
        if self.state in ("asleep", "waking") and (must_load or self._is_doubtful):
            await asyncio.wait([self._tasks.begin_once("wake", self._wake)])  # the supervisor handles a failure
        return self.is_serving

    def preload(self) -> None:
        """If the model is asleep, load it in the background, as far as loads.py allows."""
        if self.state == "asleep" and not self.sleep_after_s:
            self._tasks.begin_once("preload", self._preload)

    def grow(self, count: int) -> None:
        """Start `count` more processes in the background, as far as there is unused memory."""
        self._tasks.begin_once("grow", partial(self._grow, count))

    def unload(self, reason: Reason) -> bool:
        """Stop all processes, which no task needs now. Returns False if the model is not loaded."""
        if self.state != "ready":
            return False
        log.info("model unloaded", extra={"model": self.assignment.model, "version": self.assignment.version})
        self._step("evicted")
        self._loader.standby.drop(self.key)
        for process in self.processes.loaded:
            self.processes.retire(process, reason)
        return True

    def shed_process(self, reason: Reason) -> bool:
        """Stop the least needed of several processes. Returns whether there was one."""
        if self.restarts.is_replacing or (process := self.processes.least_needed(reason)) is None:
            return False
        self.processes.retire(process, reason)
        return True

    async def close(self, reason: Reason = reasons.UNASSIGNED, *last_work: Awaitable[None]) -> None:
        """End the model's processes and release its files. Its tasks must end with `last_work`."""
        self._step("closed")
        self._tasks.cancel()
        await asyncio.gather(self.restarts.close(), *last_work)
        await self.queue.close()
        await self._tasks.ended()
        await self._end_all(reason)
        await self.setup.close()
        self._loader.unregister(self.key, self)

    # -- replacing processes -----------------------------------------------------------------------

    async def restart(self) -> None:
        """Replace the processes in turn, or load the model if it has none. Raises IdunnoError."""
        if self.state == "ready":
            await self._tasks.join("replace", self.restarts.replace_now)
        else:
            await self._tasks.join("wake", self._wake)

    async def heal(self, sick: Process, reason: Reason) -> None:
        """Replace one process. Raises IdunnoError."""
        await self._tasks.join("heal", partial(self.restarts.replace_sick, sick, reason))

    async def apply_threads(self, processes: int) -> None:
        """As Replacer.apply_threads. Raises IdunnoError."""
        await self._tasks.join("threads", partial(self._replacer.apply_threads, processes))

    async def replace_in_place(self, old: Process, reason: Reason, *, is_taken: bool = False) -> Process:
        """Stop a process that the caller has taken, and then load another into its memory."""
        if self.state != "ready":
            self.processes.retire(old, reason)
            raise self.not_ready()
        new = self._loader.reserve_again(self.key)
        new.slot = old.slot
        try:
            await self.processes.end([old], reason)
        except BaseException:
            self.processes.retire(new, reasons.NOT_STARTED)
            raise
        return await self.load_extra(new, is_taken=is_taken)

    async def _replace(self, old: Process, reason: Reason) -> None:
        await self._replacer.replace(old, reason)

    # -- loading -----------------------------------------------------------------------------------

    async def load(self, process: Process, *, is_private: bool = False, replaces: Process | None = None) -> None:
        """Load the model into a process whose memory is reserved. If this raises, that is gone."""
        try:
            await self.files.pin()
            await self._loader.admit(self.key, process)
            self.processes.start(process)
            self._load_began_ms = self._loader.now_ms()
            await self._load_into(process, is_private=is_private, replaces=replaces)
        except BaseException as error:
            has_failed = isinstance(error, IdunnoError)
            await self.processes.end([process], reasons.LOAD_FAILED if has_failed else reasons.NOT_STARTED)
            raise

    async def load_first(self, process: Process, *, is_private: bool = False) -> None:
        """As `load`, for the only process, which is timed and measured."""
        await self.load(process, is_private=is_private)
        self.load_ms = self._loader.now_ms() - self._load_began_ms
        try:
            self._loader.record_need(self.key, process.runner.memory_bytes)
            self._loader.memory.check_limit(self.key)
        except IdunnoError:
            await self.processes.end([process], reasons.LOAD_FAILED)
            raise
        self._loader.record_load(self.key, self.starter.load_ms)

    async def load_extra(self, process: Process, *, replaces: Process | None = None, is_taken: bool = False) -> Process:
        """As `load`, while the model is ready. Returns what serves now, which may be the standby.
        `is_taken`: by the caller."""
        if (standby := await self._activate_standby(process)) is not None:
            process = standby
        else:
            await self.load(process, replaces=replaces)
        if self.state != "ready" or process.state == "stopping":
            await self.processes.end([process], reasons.NOT_STARTED)
            raise self.not_ready()
        process.is_taken = is_taken
        self.processes.serve(process)
        return process

    async def _activate_standby(self, reservation: Process) -> Process | None:
        if self._loader.standby.key != self.key or not self.processes.serving:
            return None
        try:
            return await self.starter.activate_standby(reservation)
        except BaseException:
            self.processes.retire(reservation, reasons.NOT_STARTED)
            raise

    async def _load_into(
        self, process: Process, *, is_private: bool, replaces: Process | None, cards: Cards = NO_CARDS
    ) -> None:
        turn = self.restarts.volumes.turn(self.key, self._replacer.give_up_volume, may_wait=not self.is_serving)
        async with turn, self._loader.gpu_for_load(self.key) as gpu:
            load = partial(self.starter.load, process, gpu, cards, is_private=is_private, replaces=replaces)
            await self.restarts.load(process, load, may_fall_back=replaces is None)
        if self.starter.device is not None:
            self.device = self._loader.memory.record_gpu_use(self.key, self.starter.device)

    def _on_loaded(self, process: Process) -> None:
        self._loader.on_loaded(self.key, self.load_ms, is_stepwise=self.is_stepwise)
        self._step("loaded")
        if process.state == "stopping":  # it has lost its ports or its volume meanwhile
            self._begin_backoff("died")
        else:
            self.processes.serve(process)
            self._drop_successor()

    # -- what its table reports --------------------------------------------------------------------

    def on_records_changed(self) -> None:
        self._loader.on_records_changed(self.key)

    def on_stopping(self, process: Process, reason: Reason) -> None:
        """If it was the last one, a restart follows, for which its memory stays reserved."""
        if reason.cause == reasons.CRASH_CAUSE:
            self.crashes += 1
            self._loader.restarts[self.key[0]] += 1
        if process.has_served:  # a process that has died may have had a leak
            self._loader.memory.models[self.key].last_bytes = process.runner.memory_bytes if process.is_alive else 0
        if self.processes.count or reason is reasons.NOT_NEEDED or self.state not in ("ready", "waking", "restarting"):
            return
        if reason is not reasons.VOLUME:  # which may be away for long
            self._successor = self._loader.reserve_again(self.key)
        if self.state == "ready":
            self._begin_backoff("died")

    def on_exit(self, process: Process, reason: Reason) -> None:
        if process.child is not None and (process.has_served or reason is reasons.LOAD_FAILED):
            self._loader.ends.add(self.key, process.child.pid, reason, had_state=self.is_single)
        if not self.processes.records and self.state in ("asleep", "waiting for memory"):
            self._let_go()
            self._loader.idle_changed.set()
            self._report_sleep()

    def forget_crashes(self) -> None:
        self.crashes = 0

    # -- inside ------------------------------------------------------------------------------------

    @property
    def _is_loading(self) -> bool:
        return self.state == "loading" and any(one.state == "starting" for one in self.processes.records)

    @property
    def _is_doubtful(self) -> bool:
        """Whether a proof must load it. Only a failure is worth waking one that may sleep."""
        return self.key in self._loader.failures if self.sleep_after_s else not self._loader.is_proved(self.key)

    def _report_sleep(self) -> None:
        if self.sleep_after_s:
            self._loader.on_sleeper_changed()

    def _step(self, event: str) -> None:
        new = next_state(self.state, event, self.key)
        old, self.state = self.state, new
        if new == "failed":
            self._loader.record_failure(self.key, self.error)
        self._loader.notify()
        self._report_sleep()
        if not (old in SERVING_STATES and new in SERVING_STATES):
            self._on_change(self)

    def _on_task_failed(self, name: str, error: BaseException) -> None:
        expected = IdunnoError if name in ("replace", "heal", "threads") else NotReady  # its waiters get these
        if not isinstance(error, expected):
            log.critical("model host failed", extra={"model": self.assignment.model}, exc_info=error)
            if name == "supervise" and "failed" in TRANSITIONS[self.state]:  # else the deploy would wait forever
                self.error = f"idunno itself failed: {type(error).__name__}: {error}"
                self._step("failed")

    async def _supervise(self) -> None:
        try:
            await self._set_up()
            log.info("model ready", extra={"model": self.assignment.model, "version": self.assignment.version})
            self.preload()
            while True:
                await self._recovery_needed.wait()
                self._recovery_needed.clear()
                if self.state == "waiting for memory":
                    await asyncio.sleep(backoff_s(self._memory_failures))
                    self._step("retry")
                else:
                    await self._restart()
        except IdunnoError as error:
            self._fail(error)
            await self._end_all(reasons.VERSION_FAILED)

    async def _set_up(self) -> None:
        await self.setup.install()
        if not await self.setup.wait_for_turn():
            self._step("signature read")
            return
        replay = await self.setup.fetch()
        self._step("fetched")
        self._on_loaded(await self.setup.load(replay))

    def _fail(self, error: IdunnoError) -> None:
        self.error = without_lines(str(error))  # every user can read it
        self.error_is_final = isinstance(error, Unresolvable | VersionRefused)
        is_closed = not (self.restarts.settings.has_effects or self.assignment.is_upstream or self.assignment.needs.gpu)
        if isinstance(error, CodeFailed) and is_closed:
            self.error_recurs, self.error_is_final = True, error.recurs == "everywhere"
        self._loader.on_causes(self.key, findings_of(error))
        log.warning("model not set up", extra={"model": self.assignment.model, "error": self.error})
        self._step("failed")

    async def _preload(self) -> None:
        async def load() -> None:
            if not self.sleep_after_s:
                await self._tasks.join("wake", self._wake_if_it_fits)

        try:
            async with self._loader.prefetches:
                await self.files.prefetch()
            await self._loader.run_when_idle(self.key, load)
        except IdunnoError as error:  # the first task will retry
            log.info("model not prepared", extra={"model": self.assignment.model, "error": str(error)})

    async def _grow(self, count: int) -> None:
        async def add() -> None:
            if self.queue.may_grow and await self._loader.evict_idle_for(self.key):
                await self.queue.grow()

        if self.state == "asleep" and await self._loader.evict_idle_for(self.key):
            await self._tasks.join("wake", self._wake_if_it_fits)
            count -= 1
        if count and self.queue.may_grow:
            with self._loader.holding(self.key):
                await for_each(range(count), lambda _: add(), count)

    async def _wake_if_it_fits(self) -> None:
        """As `_wake`, for a load that nothing waits for, and that must evict nothing."""
        if self.is_asleep and (process := self._loader.try_reserve(self.key)) is not None:
            self._step("needed")
            await self._wake_into(process)

    async def _wake(self) -> None:
        """Load the model again. On failure, schedule the recovery and raise NotReady."""
        if self.state != "asleep":  # it has changed since this task was begun
            raise self.not_ready()
        self._step("needed")
        try:
            if self.has_one_process or self.restarts.stops_first:  # else it may start beside one that still stops
                await self.processes.stops_ended()
            process = await self._loader.reserve(self.key)
        except IdunnoError as error:
            raise self._on_wake_failed(error) from error
        await self._wake_into(process)

    async def _wake_into(self, process: Process) -> None:
        try:
            await self.load_first(process)
        except IdunnoError as error:
            raise self._on_wake_failed(error) from error
        self._memory_failures, self.used_ms = 0, self._loader.now_ms()
        self._on_loaded(process)

    def _on_wake_failed(self, error: IdunnoError) -> NotReady:
        """Schedule the recovery. Returns the error for those that wait."""
        if isinstance(error, VolumeBusy):
            self._drop_successor()
            self._begin_backoff("died")  # the restart waits for the volume
            return error
        if isinstance(error, NotReady | Exhausted):
            self._memory_failures += not self._loader.memory.successors(self.key)  # that is no fault
            if self._memory_failures >= RESTARTS_MAX:
                self._loader.record_failure(self.key, str(error))
            self._begin_backoff("no memory")
            self._drop_successor()
            if not self.processes.records:
                self._let_go()
            return NotReady(str(error))
        if self.restarts.settings.health:  # each further attempt waits for the path again
            self._loader.record_failure(self.key, str(error))
        self.crashes += 1
        self._begin_backoff("died")
        return LoadFailed(f"model {self.assignment.model} could not be loaded: {without_lines(str(error))}")

    def _drop_successor(self) -> None:
        successor, self._successor = self._successor, None
        if successor is not None:
            self.processes.retire(successor, reasons.NOT_NEEDED)

    def _begin_backoff(self, event: str) -> None:
        if self.state != "closed":
            self._loader.memory.on_restart(self.key)
            self._step(event)
            self._recovery_needed.set()

    async def _restart(self) -> None:
        """Start a process, in up to RESTARTS_MAX attempts. Raises the error of the last one."""
        for failed in range(1, RESTARTS_MAX + 1):
            if self.crashes:  # a process that we killed ourselves is replaced at once
                await asyncio.sleep(backoff_s(self.crashes - 1))
            process, self._successor = self._successor, None
            try:
                if process is None:
                    await self.restarts.volumes.wait(self.key)
                    process = await self._loader.reserve(self.key)
                await self.load_first(process)
                self._on_loaded(process)
                return
            except IdunnoError as error:
                log.warning("model not restarted", extra={"model": self.assignment.model, "error": str(error)})
                if failed == RESTARTS_MAX:
                    raise
                self.crashes += 1

    async def _end_all(self, reason: Reason) -> None:
        await self._loader.standby.end(self.key)
        await self.processes.end(self.processes.records, reason)
        self._let_go()

    def _let_go(self) -> None:
        """It has no process, and starts none by itself."""
        self.threads.drop_choice()
        self.files.release()
        self.restarts.volumes.leave(self.key)
