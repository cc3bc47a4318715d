# What the agent and its tasks may ask of one model version on this worker. The host puts together
# the parts that do the work. Each gets the version's state (version.py) and the parts below it.
#
# Rule 1: A version that is set up but not loaded is *asleep*. A task or request wakes (loads) it.
#         It gets more processes (core/cores.py) if memory allows and tasks or the scheduler
#         (keeper.py) need them. It is asleep again when other models need the memory (loads.py), or
#         it is idle (unloader.py, sleep.py). Only polls tell the scheduler.
# Rule 2: A failure of the set-up is reported at once. After that, or a failure to restart, only a
#         load makes the version ready.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

from idunno.base.causes.cause import NO_CAUSE
from idunno.base.errors import IdunnoError, NotReady
from idunno.base.tasks import for_each
from idunno.models.findings import findings_of
from idunno.models.hosted.devices import NO_CARDS, Cards
from idunno.models.signature import Signature, with_timeouts
from idunno.scheduler.core.common.messages import Assignment
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.core.cores import Cores
from idunno.worker.hosting.host_tasks import HostTasks
from idunno.worker.hosting.loading import ProcessLoads
from idunno.worker.hosting.loads import Eviction, ModelLoader
from idunno.worker.hosting.model_code import LacksPython, Unresolvable
from idunno.worker.hosting.process_queue import ProcessQueue
from idunno.worker.hosting.recovery import Recovery
from idunno.worker.hosting.replacer import Replacer
from idunno.worker.hosting.replays import VersionRefused
from idunno.worker.hosting.restarts import Restarts, SettingsSource
from idunno.worker.hosting.setup import SetupSources, VersionSetup
from idunno.worker.hosting.starter import ProcessStarter
from idunno.worker.hosting.version import SERVING_STATES, TRANSITIONS, HeldVersion, State
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process, ProcessTable
from idunno.worker.processes.reasons import Reason
from idunno.worker.processes.runner import CodeFailed
from idunno.worker.processes.warm_runners import WarmRunners
from idunno.worker.storage.cache import Cache
from idunno.worker.storage.model_files import ModelFiles

log = logging.getLogger("idunno.worker")


class ModelHost:
    """`on_change` is called after each change of `state`, unless both are SERVING_STATES."""

    def __init__(
        self,
        assignment: Assignment,
        cache: Cache,
        runners: WarmRunners,
        loader: ModelLoader,
        *,
        cores: Cores,
        local_path: Callable[[str], str],
        on_change: Callable[[ModelHost], None],
        sources: SetupSources,
        settings: SettingsSource,
    ) -> None:
        self.assignment, self.key = assignment, (assignment.model, assignment.version)
        self.error = ""
        self.error_cause = NO_CAUSE
        self.error_is_final = False  # the set-up would fail on every other worker too
        self.error_recurs = False  # the set-up would fail again on this one
        self.lacks_python = False  # the set-up would fail here until the node has the interpreter
        self._loader, self._on_change, self._settings = loader, on_change, settings
        self._tasks = HostTasks(self.key, self._on_task_failed)
        self.processes, self.files = ProcessTable(self.key, self), ModelFiles(cache)
        self.version = version = HeldVersion(assignment, self.processes, self.files, cores, self._on_step)
        self.cost, self.threads = version.cost, version.threads
        self.restarts = restarts = Restarts(assignment, settings, self.processes, self._replace)
        self.starter = starter = ProcessStarter(version, restarts, runners, loader.standby, local_path)
        self.loads = loads = ProcessLoads(
            version, loader, starter, restarts, self._claim_cards, sources.code, local_path
        )
        self.queue = ProcessQueue(version, loader, loads, lambda: self.processes_max)
        self._recovery = Recovery(version, loader, loads, restarts, self._let_go)
        self._replacer = Replacer(version, loader, loads, restarts, self.awake)
        eviction = Eviction(self.shed_process, lambda reason: self.unload(reason) or self._recovery.give_way())
        self.setup = VersionSetup(version, loader, loads, starter, restarts, sources, eviction)

    def start(self) -> None:
        """Set the model up in the background, and keep it running."""
        self._tasks.begin_once("supervise", self._supervise)

    def update(self, assignment: Assignment) -> None:
        """The scheduler has sent the assignment again."""
        may_no_longer_sleep = self.version.sleep_after_s and not assignment.sleep_after_s
        self.version.latest = assignment
        self.setup.update(assignment)
        self._loader.on_assignment(self.version)
        if may_no_longer_sleep:
            self.preload()

    def unassign(self) -> None:
        """The host is closed once its tasks have ended."""
        self.version.is_assigned = False
        self._loader.on_assignment(self.version)

    @property
    def state(self) -> State:
        return self.version.state

    @property
    def is_serving(self) -> bool:
        return self.version.is_serving

    @property
    def signature(self) -> Signature | None:
        return self.version.signature

    @property
    def has_one_process(self) -> bool:
        return self.version.has_one_process

    @property
    def processes_max(self) -> int:
        """The number of processes that fill the worker's cores."""
        if self.version.is_single or self.restarts.volumes.is_needed(self.key):
            return 1
        return self.threads.processes_max(self._loader.now_ms())

    @property
    def timed_signature(self) -> Signature | None:
        """Its signature, with the timeouts that its processes have."""
        return None if self.signature is None else with_timeouts(self.signature, self.restarts.settings.timeouts)

    # -- waking and unloading ----------------------------------------------------------------------

    @asynccontextmanager
    async def awake(self) -> AsyncIterator[None]:
        """Load the model if it is asleep, and keep it loaded for a task. Raises NotReady."""
        while not self._loader.begin(self.key):
            if not self.is_serving:
                raise self.version.not_ready()
            if self.state == "ready":  # it is draining, or its only process is being replaced
                await self._loader.wait_for_change()
                continue
            with self._loader.waiting_for(self.key):
                await self._tasks.join("wake", self._recovery.wake)
        try:
            yield
        finally:
            self._loader.end(self.key)

    async def wake(self, timeout_s: float) -> None:
        """Load the model for an online request if it is asleep. Raises NotReady with what the model
        is waiting for; the load then continues."""
        if not self.is_serving:
            obstacle = self.restarts.volumes.obstacle(self.key)
            raise NotReady(obstacle or _wait_reason(self.version, self._loader))
        self._loader.memory.on_request_waiting(self.key, self._loader.now_ms())
        self._loader.notify()
        try:
            async with asyncio.timeout(timeout_s), self.awake():
                return
        except TimeoutError:
            raise NotReady(_wait_reason(self.version, self._loader)) from None

    async def prove(self, *, must_load: bool = False) -> bool:
        """Whether the version is known to load here, after a load if one is needed."""
        if self.state not in ("asleep", "waking") or not (must_load or self._is_doubtful):
            return self.is_serving
        may_evict = must_load or not self.version.sleep_after_s
        wake = self._recovery.wake if may_evict else self._recovery.wake_if_it_fits
        await asyncio.wait([self._tasks.begin_once("wake", wake)])  # the supervisor handles a failure
        return self.is_serving if may_evict else self.version.state == "ready"

    def restore(self) -> None:
        """Load it in the background, after it has made way for a version that did not take over."""
        has_rival_with_state = any(one.is_single for one in self._loader.memory.resident.values())
        if self.version.is_single and not has_rival_with_state:
            self._tasks.begin_once("wake", self._recovery.wake)
        else:
            self.grow(1)

    def preload(self) -> None:
        """If the model is asleep, load it in the background, as far as loads.py allows."""
        if self.state == "asleep" and not self.version.sleep_after_s:
            self._tasks.begin_once("preload", self._preload)

    def grow(self, count: int) -> None:
        """Start `count` more processes in the background, as far as there is unused memory."""
        self._tasks.begin_once("grow", partial(self._grow, count))

    def unload(self, reason: Reason) -> bool:
        """Stop all processes, which no task needs now. Returns False if the model is not loaded."""
        if self.state != "ready":
            return False
        log.info("model unloaded", extra={"model": self.assignment.model, "version": self.assignment.version})
        self.version.step("evicted")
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
        self.version.step("closed")
        self._tasks.cancel()
        await asyncio.gather(self.restarts.close(), *last_work)
        await self.queue.close()
        await self._tasks.ended()
        await self._end_all(self._explained(reason))
        await self.setup.close()
        self._loader.unregister(self.version)

    # -- replacing processes -----------------------------------------------------------------------

    async def restart(self) -> None:
        """Replace the processes in turn, or load the model if it has none. Raises IdunnoError."""
        if self.state == "ready":
            await self._tasks.join("replace", self.restarts.replace_now)
        else:
            await self._tasks.join("wake", self._recovery.wake)

    async def heal(self, sick: Process, reason: Reason) -> None:
        """Replace one process. Raises IdunnoError."""
        await self._tasks.join("heal", partial(self.restarts.replace_sick, sick, reason))

    async def apply_threads(self, processes: int) -> None:
        """As Replacer.apply_threads. Raises IdunnoError."""
        await self._tasks.join("threads", partial(self._replacer.apply_threads, processes))

    async def _replace(self, old: Process, reason: Reason) -> None:
        await self._replacer.replace(old, reason)

    # -- what its parts are handed -----------------------------------------------------------------

    def _on_step(self, old: State) -> None:
        if self.state == "failed":
            self._loader.record_failure(self.key, self.error, lacks_python=self.lacks_python)
        self._loader.notify()
        self._report_sleep()
        if not (old in SERVING_STATES and self.is_serving):
            self._on_change(self)

    async def _claim_cards(self, process: Process) -> Cards:
        """The reserved GPUs of a process that starts. It has them until it exits."""
        return NO_CARDS

    def _let_go(self) -> None:
        """Release what a version without processes does not need."""
        self.threads.drop_choice()
        self.files.release()
        self.restarts.volumes.leave(self.key)

    # -- what its table reports --------------------------------------------------------------------

    def on_records_changed(self) -> None:
        self._loader.on_records_changed(self.key)

    def on_idle(self) -> None:
        self._loader.notify()

    def on_stopping(self, process: Process, reason: Reason) -> None:
        if process.has_served:  # a process that has died may have had a leak
            self._loader.memory.models[self.key].last_bytes = process.runner.memory_bytes if process.is_alive else 0
        self._recovery.on_stopping(reason)

    def on_work_done(self) -> None:
        self.version.crashes = 0

    def on_exit(self, process: Process, reason: Reason) -> None:
        if process.child is not None and (process.has_served or reason is reasons.LOAD_FAILED):
            reason = self._explained(reason)
            self._loader.ends.add(self.key, process.child.pid, reason, had_state=self.version.is_single)
        if not self.processes.records and self.state in ("asleep", "waiting for memory"):
            self._let_go()
            self._loader.idle_changed.set()
            self._report_sleep()

    # -- inside ------------------------------------------------------------------------------------

    @property
    def _is_doubtful(self) -> bool:
        """Whether a proof must load it. Only a failure is worth waking one that may sleep."""
        return self.key in self._loader.failures if self.version.sleep_after_s else not self._loader.is_proved(self.key)

    def _explained(self, reason: Reason) -> Reason:
        """The reason, with why the version was withdrawn if this node knows that yet."""
        return self._settings.why_unassigned(self.key) if reason is reasons.UNASSIGNED else reason

    def _report_sleep(self) -> None:
        if self.version.sleep_after_s:
            self._loader.on_sleeper_changed()

    def _on_task_failed(self, name: str, error: BaseException) -> None:
        expected = IdunnoError if name in ("replace", "heal", "threads") else NotReady  # its waiters get these
        if not isinstance(error, expected):
            log.critical("model host failed", extra={"model": self.assignment.model}, exc_info=error)
            if name == "supervise" and "failed" in TRANSITIONS[self.state]:  # else the deploy would wait forever
                self.error = f"idunno itself failed: {type(error).__name__}: {error}"
                self.version.step("failed")

    async def _supervise(self) -> None:
        try:
            await self._set_up()
            log.info("model ready", extra={"model": self.assignment.model, "version": self.assignment.version})
            self.preload()
            await self._recovery.run()
        except IdunnoError as error:
            self._fail(error)
            await self._end_all(reasons.VERSION_FAILED)

    async def _set_up(self) -> None:
        await self.setup.install()
        if not await self.setup.wait_for_turn():
            self.version.step("signature read")
            return
        replay = await self.setup.fetch()
        self.version.step("fetched")
        self._recovery.on_loaded(await self.setup.load(replay))

    def _fail(self, error: IdunnoError) -> None:
        self.error = without_lines(str(error))  # the cluster stores it
        self.error_cause = error.cause
        self.error_is_final = isinstance(error, Unresolvable | VersionRefused)
        self.lacks_python = isinstance(error, LacksPython)
        is_closed = not (self.restarts.settings.has_effects or self.assignment.is_upstream or self.assignment.needs.gpu)
        if isinstance(error, CodeFailed) and is_closed:
            self.error_recurs, self.error_is_final = True, error.recurs == "everywhere"
        self._loader.on_causes(self.key, findings_of(error))
        log.warning("model not set up", extra={"model": self.assignment.model, "error": self.error})
        self.version.step("failed")

    async def _preload(self) -> None:
        async def load() -> None:
            if not self.version.sleep_after_s:
                await self._tasks.join("wake", self._recovery.wake_if_it_fits)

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
            await self._tasks.join("wake", self._recovery.wake_if_it_fits)
            count -= 1
        if count and self.queue.may_grow:
            with self._loader.holding(self.key):
                await for_each(range(count), lambda _: add(), count)

    async def _end_all(self, reason: Reason) -> None:
        await self._loader.standby.end(self.key)
        await self.processes.end(self.processes.records, reason)
        self._let_go()


def _wait_reason(version: HeldVersion, loader: ModelLoader) -> str:
    """Why the version cannot take a request yet."""
    state, key, memory, now_ms = version.state, version.key, loader.memory, loader.now_ms()
    if state == "waking" and memory.models[key].count("stopping") and not memory.models[key].count("starting"):
        return "its last process is still stopping"
    if state in ("waking", "waiting for memory") and not memory.models[key].count("starting"):
        usage = memory.describe_usage() or "by other programs"
        return memory.why_not_beside_caller(key, now_ms) or f"it is waiting for memory, which is in use: {usage}"
    if state == "fetching" or (state == "waking" and not version.files.is_pinned):
        return "its files are being fetched"
    if state == "closed":
        return "its worker is stopping, or no longer holds it"
    if state == "restarting":
        return "its process died and is restarting"
    return "it could not be set up" if state == "failed" else "it is being loaded"
