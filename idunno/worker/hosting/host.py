# Hosts one model version on this worker: loads it on demand, and supervises its processes.
#
# Rule 1: The first worker that loads a version stores its signature, which all processes use. Other
#         workers then accept its tasks without loading it: the model is *asleep* there.
# Rule 2: A task wakes (loads) the model. It gets more processes (core/cores.py) if memory allows
#         and tasks or the scheduler (keeper.py) need them. It is evicted, and so asleep again, when
#         other models need the memory (loads.py), or it is idle (unloader.py). The scheduler learns
#         that only from polls.
# Rule 3: A process that dies, busy or idle, is replaced with backoff. While the model has no
#         process, its tasks are returned to the scheduler, where any worker can take them. The same
#         applies during the backoff after a load found no memory.
# Rule 4: A failure of the first set-up is reported at once. A failure to restart is reported after
#         RESTARTS_MAX consecutive attempts. After either, only a load makes the version ready.
# Rule 5: Rows of the serving version are replayed in a process that serves nothing, and that ends
#         before the first one that does. The same holds for a deploy's example. Until that has
#         passed, no signature is stored, so no worker reports the version ready.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final

from idunno.base.errors import Exhausted, IdunnoError, LoadFailed, NotReady
from idunno.base.tasks import for_each
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.findings import findings_of
from idunno.models.hosted.devices import NO_CARDS, Cards, DeviceUse, why_not_on_gpu
from idunno.models.kinds import kind
from idunno.models.signature import Signature, with_timeouts
from idunno.scheduler.core.common.messages import Assignment
from idunno.scheduler.state.printed_lines import without_lines
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.environment_names import is_wheel
from idunno.worker.core.cores import Cores
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.core.recent_cost import RecentCost
from idunno.worker.hosting.example_check import ExampleCheck
from idunno.worker.hosting.host_tasks import HostTasks
from idunno.worker.hosting.loads import Content, ModelLoader
from idunno.worker.hosting.model_code import ModelCode, Unresolvable
from idunno.worker.hosting.model_processes import MEASURE_MS, ModelProcesses
from idunno.worker.hosting.process_queue import ProcessQueue
from idunno.worker.hosting.replacer import Replacer
from idunno.worker.hosting.replays import PendingReplay, PrepareReplay, VersionRefused
from idunno.worker.hosting.restarts import Restarts, SettingsSource
from idunno.worker.hosting.runner import CodeFailed, Runner
from idunno.worker.hosting.states import SERVING_STATES, TRANSITIONS, load_progress, next_state, wait_reason
from idunno.worker.hosting.volume_access import VolumeBusy
from idunno.worker.hosting.warm_runners import WarmRunners
from idunno.worker.storage.cache import Cache
from idunno.worker.storage.model_files import ModelFiles
from idunno.worker.storage.signatures import StoredSignature, digest

log = logging.getLogger("idunno.worker")

REFRESH_S: Final = 5.0
"""Timeout for reading the stored signature while a task waits in its slot. After that, the task
decides on batching itself."""
BACKOFF_FIRST_S: Final = 0.5
BACKOFF_MAX_S: Final = 30.0
RESTARTS_MAX: Final = 3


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
        files_of: Callable[[Assignment], Awaitable[Sequence[ModelFile]]],
        on_change: Callable[[ModelHost], None],
        store: FileClient,
        code: ModelCode,
        prepare_replay: PrepareReplay | None = None,
        settings: SettingsSource,
    ) -> None:
        self.assignment, self.state, self.error = assignment, "fetching", ""
        self.cost = RecentCost()
        self.displaced_ms = 0  # how long the set-up left no memory for another version of the model
        self.error_is_final = False  # the set-up would fail on every other worker too
        self.error_recurs = False  # it would fail again on this one
        self.replay = b""  # the result of its replay, if this worker ran it
        self._prepare_replay, self._is_replaying = prepare_replay, False
        self.example = ExampleCheck()
        self._files = ModelFiles(cache)
        self.processes = ModelProcesses(assignment, runners, cores, self._on_exit, settings.volumes, loads.standby)
        self._queue = ProcessQueue(self.key, self.processes, loads, lambda: self.state == "ready", self.load_extra)
        self._tasks = HostTasks(self.key, self._on_task_failed)
        self._replacer = Replacer(self, loads, self._queue, self._tasks)
        self.restarts = Restarts(assignment, settings, self._replace)
        self._has_spares = runners.is_on
        self._local_path, self._files_of, self._on_change = local_path, files_of, on_change
        self._store, self._loader = store, loads
        self._code, self._exit_stack = code, AsyncExitStack()
        self._shares_cores = False  # its engine does that itself, in one process
        self.device: DeviceUse | None = None  # what its last load on a GPU found
        self._signature_file: StoredSignature  # set by `_register`, which comes before all loads
        self.signature: Signature | None = None  # None: the model's runtime has no signatures
        self._crashes = 0  # consecutive ones, with no completed task in between
        self._memory_at_ms = 0  # when it was last measured
        self._load_ms = 0  # how long the last load took
        self._load_began_ms = 0
        self._memory_failures = 0  # consecutive loads that found no memory
        self._load_allowed, self._must_test_load = asyncio.Event(), assignment.is_untried
        if assignment.load:
            self._load_allowed.set()
        self._recovery_needed = asyncio.Event()

    @property
    def key(self) -> tuple[str, int]:
        return self.assignment.model, self.assignment.version

    def start(self) -> None:
        """Set the model up in the background, and keep it running."""
        self._tasks.begin_once("supervise", self._supervise)

    def update(self, assignment: Assignment) -> None:
        """The scheduler has sent the assignment again. If it allows the load, it is this worker's
        turn, or another worker has loaded the version."""
        self.processes.is_single = assignment.has_one_process
        if assignment.load:
            self._must_test_load = assignment.is_untried
            self._load_allowed.set()

    @property
    def is_serving(self) -> bool:
        return self.state in SERVING_STATES

    @property
    def is_stepwise(self) -> bool:
        return self.signature is not None and self.signature.stepwise

    @property
    def has_one_process(self) -> bool:
        return self._shares_cores or self.processes.is_single

    @property
    def processes_max(self) -> int:
        """The number of processes that fill the worker's cores."""
        return self.processes.maximum(self._loader.now_ms())

    @property
    def timed_signature(self) -> Signature | None:
        """Its signature, with the timeouts that its processes have."""
        return None if self.signature is None else with_timeouts(self.signature, self.restarts.settings.timeouts)

    @property
    def is_loading(self) -> bool:
        """Whether a deploy waits for one of its processes."""
        return self.state == "loading" and self.processes.count > 0

    @property
    def progress(self) -> str:
        """Progress for a client that waits for the deploy; "": nothing to report."""
        if self._is_replaying:
            return "trying the new version on recent rows"
        loading_ms = self._loader.now_ms() - self._load_began_ms if self.is_loading else 0
        return load_progress(loading_ms, self.restarts.settings.timeouts) or self._code.progress(*self.key)

    @asynccontextmanager
    async def awake(self) -> AsyncIterator[None]:
        """Load the model if it is asleep, and keep it loaded for a task. Raises NotReady."""
        while not self._loader.begin(self.key):
            if not self.is_serving:
                raise NotReady(f"model {self.assignment.model} is {self.state} here")
            if self.state == "ready":  # it is draining, to free its memory
                await self._loader.wait_for_change()
                continue
            with self._loader.waiting_for(self.key):
                await self._tasks.join("wake", self._wake)
        try:
            yield
        finally:
            self._loader.end(self.key)

    async def wake(self, timeout_s: float) -> None:
        """Load the model for an online request if it is asleep. Raises NotReady with what the model
        is waiting for; the load then continues."""
        if not self.is_serving:
            obstacle = self.restarts.volumes.obstacle(self.key)
            raise NotReady(obstacle or wait_reason(self.state, self.key, self._loader, self._files))
        self._loader.memory.on_request_waiting(self.key, self._loader.now_ms())
        self._loader.notify()
        try:
            async with asyncio.timeout(timeout_s), self.awake():
                return
        except TimeoutError:
            raise NotReady(wait_reason(self.state, self.key, self._loader, self._files)) from None

    async def prove(self, *, must_load: bool = False) -> bool:
        """Whether the version is known to load here, after a load if one is needed."""
        if self.state in ("asleep", "waking") and (must_load or not self._loader.is_proved(self.key)):
            await asyncio.wait([self._tasks.begin_once("wake", self._wake)])  # the supervisor handles a failure
        return self.is_serving

    async def restart(self) -> None:
        """Replace the processes in turn, or load the model if it has none. Raises IdunnoError."""
        if self.state == "ready":
            await self._tasks.join("replace", self.restarts.replace_now)
        else:
            await self._tasks.join("wake", self._wake)

    async def heal(self, sick: Runner) -> None:
        """Replace one process. Raises IdunnoError."""
        await self._tasks.join("heal", partial(self.restarts.replace_sick, sick))

    async def apply_threads(self, processes: int) -> None:
        """As Replacer.apply_threads. Raises IdunnoError."""
        await self._tasks.join("threads", partial(self._replacer.apply_threads, processes))

    async def acquire(self) -> Runner:
        """A process with the model loaded, for one task that keeps the model `awake`. The caller
        must `release` it. Raises NotReady when there is none now."""
        await self._refresh_signature()
        while True:
            runner = await self._queue.take()
            if runner is None:
                raise NotReady(f"model {self.assignment.model} is {self.state} here")
            if runner.alive:
                try:
                    await self.processes.settle(runner, self.signature)
                except BaseException:
                    await self._reap(runner, crashed=not runner.alive)
                    raise
                return runner
            await self._reap(runner, crashed=True)
            if self.state != "ready":
                raise NotReady(f"model {self.assignment.model} died here and is restarting")

    async def store_batching(self, signature: Signature, runner: Runner) -> bool:
        """Store the signature with a task's batching decision, and return whether its outputs are
        valid. If another worker decided differently first, `runner` switches to that signature, and
        the task must run again."""
        if self.signature is None or not self.signature.batching.is_decided:  # else a concurrent task was faster
            self.signature = await self._signature_file.write(signature)
        stored, found = self.signature.batching, signature.batching
        agreed = (stored.is_decided, stored.is_batched) == (found.is_decided, found.is_batched)
        agreed = agreed and self.signature.outputs == signature.outputs
        self.processes.signatures[runner] = self._signature_file.with_digest(signature)
        await self.processes.settle(runner, self.signature)
        return agreed

    async def renew(self, dead: Runner) -> Runner:
        """Replace a task's dead process. If this raises NotReady or ModelFailed, there is no
        process to release."""
        await dead.close()
        self._forget(dead)
        self._loader.restarts[self.key[0]] += not self.restarts.is_replacing
        try:
            if self.state != "ready":
                raise NotReady(f"model {self.assignment.model} is {self.state} here")
            return await self._load()
        except BaseException:
            self._on_process_lost()
            raise

    async def release(self, runner: Runner, *, done: bool) -> None:
        """`done`: the task completed. Otherwise a process that is gone counts as a crash."""
        if done:
            self._crashes = 0
            if runner.alive and self._loader.now_ms() >= self._memory_at_ms + MEASURE_MS:
                self._measure(runner)
        if runner.alive and self.state == "ready":
            self.processes.idle.append(runner)
        else:
            await self._reap(runner, crashed=not runner.alive and not done)

    async def sleep(self) -> bool:
        """Unload the model, which no task needs now. Returns False if it is not loaded."""
        if self.state != "ready":
            return False
        log.info("model unloaded", extra={"model": self.assignment.model, "version": self.assignment.version})
        self._step("evicted")
        await self._tasks.shielded(self._release_all())
        return True

    def preload(self) -> None:
        """If the model is asleep, load it in the background, as far as loads.py allows."""
        if self.state == "asleep":
            self._tasks.begin_once("preload", self._preload)

    def grow(self, count: int) -> None:
        """Start `count` more processes in the background, as far as there is unused memory."""
        self._tasks.begin_once("grow", partial(self._grow, count))

    async def end_idle_process(self) -> bool:
        """End an idle process, unless it is the only one. Returns whether one was ended."""
        if self.processes.count < 2 or not self.processes.idle or self.restarts.is_replacing:
            return False
        await self.end_process(self.processes.pop_least_needed())
        return True

    async def load_extra(self, replaces: Runner | None = None) -> None:
        """Load one more process, for which memory is reserved."""
        try:
            runner = await self._load(replaces=replaces)
        except BaseException:
            self._on_process_lost()
            raise
        await self.release(runner, done=False)

    async def end_process(self, runner: Runner) -> None:
        await self._tasks.shielded(self._reap(runner, crashed=False))

    async def close(self, *last_work: Awaitable[None]) -> None:
        """End the model's processes and release its files. Its tasks must end with `last_work`."""
        self._step("closed")
        self._tasks.cancel()
        await asyncio.gather(self.restarts.close(), *last_work)
        await self._queue.close()
        await self._tasks.ended()
        await self._tasks.reapers.ended()
        await self._release_all()
        await self._exit_stack.aclose()
        self._loader.unregister(self.key, self)

    # -- inside ------------------------------------------------------------------------------------

    def _step(self, event: str) -> None:
        new = next_state(self.state, event, self.key)
        old, self.state = self.state, new
        if new == "failed":
            self._loader.record_failure(self.key, self.error)
        self._loader.notify()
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
        model = self.assignment.model
        try:
            await self._register()
            async with self._loader.signature_reads:
                self.signature = await self._signature_file.read()
            if self._must_set_up():
                await self._set_up()
            else:
                self._step("signature read")
            log.info("model ready", extra={"model": model, "version": self.assignment.version})
            self.preload()
            while True:
                await self._recovery_needed.wait()
                self._recovery_needed.clear()
                if self.state == "waiting for memory":
                    await asyncio.sleep(min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(self._memory_failures, 16)))
                    self._step("retry")
                else:
                    await self._restart()
        except IdunnoError as error:
            self.error = without_lines(str(error))  # every user can read it
            self.error_is_final = isinstance(error, Unresolvable | VersionRefused)
            is_closed = not (
                self.restarts.settings.has_effects or self.assignment.is_upstream or self.assignment.needs.gpu
            )
            if isinstance(error, CodeFailed) and is_closed:
                self.error_recurs, self.error_is_final = True, error.recurs == "everywhere"
            self._loader.on_causes(self.key, findings_of(error))
            log.warning("model not set up", extra={"model": model, "error": self.error})
            self._step("failed")
            await self._release_all()

    def _must_set_up(self) -> bool:
        """Another worker's load says nothing about this one's GPU."""
        has_failed = self.key in self._loader.failures
        return self.signature is None or self._must_test_load or has_failed or self.assignment.needs.gpu

    async def _register(self) -> None:
        """Install the model's packages or image, and make it known to the cache and the loader."""
        of_kind, files = kind(self.assignment.runtime), await self._files_of(self.assignment)
        needs = self.assignment.needs
        if (on_gpu := needs.gpu and not needs.gpus) and (refusal := why_not_on_gpu(of_kind.name)):
            raise Unresolvable(refusal)
        await self._code.admit(self.assignment)
        await self.restarts.prepare()
        network = await self._code.network(self.assignment, files)
        if ports := self.restarts.settings.ports:  # a node that refuses them says so before any load
            self._exit_stack.enter_context(self._code.granted_network(self.assignment, ports))
        hold = self._exit_stack.enter_async_context
        environment = await hold(self._code.environment(self.assignment, files, self._load_allowed))
        image = await hold(self._code.image(self.assignment, files))
        fetched = await hold(self._code.fetched(self.assignment, files))
        self._shares_cores = of_kind.one_process or on_gpu
        spec = ProcessSpec(environment, network, of_kind.listens, None, image, self.restarts.settings, fetched)
        self.processes.set_up(of_kind, spec, self._code)
        content = f"{of_kind.name} {digest(files)}"
        if environment:  # the wheels are installed in it already
            files = [file for file in files if not is_wheel(file.path)]
        self.processes.choose_layout(of_kind, files)
        self._exit_stack.callback(self._files.hold(files))
        spare = self.processes.spare if self._has_spares else None
        await self._loader.register(self.key, self, Content(content, self._files.size, spare, on_gpu, bool(needs.gpus)))
        self._signature_file = StoredSignature(self._store, *self.key, files)

    async def _set_up(self) -> None:
        """Load a version that no worker has loaded yet, and store its signature if it has none."""
        if not self._load_allowed.is_set():  # another worker goes first
            await self._files.prefetch()
            await self._load_allowed.wait()
            self.signature = await self._signature_file.read()
            if not self._must_set_up():
                self._step("signature read")
                return
        replay = await self._prepare_replay(*self.key) if self._prepare_replay and self._must_test_load else None
        await self._files.pin()
        self._step("fetched")
        await self._loader.reserve(self.key)
        displaces, began_ms = self._loader.displaces(self.key), self._loader.now_ms()
        try:
            if self.assignment.awaits_example and self.signature is None:
                async with self._private_process() as runner:
                    await self.example.run(runner, self.processes.signatures.get(runner))
                    await self._store_signature(runner)  # which is from before the rows
            if replay is not None and replay.has_rows:
                await self._store_signature(await self._load_after(replay))
            else:
                await self._store_signature(await self._load_with_standby())
            if replay is not None and not replay.has_rows:
                self.replay = replay.conclude(self.signature)
        finally:
            self.displaced_ms = max(1, self._loader.now_ms() - began_ms) if displaces else 0
        if self._must_test_load:  # it is about to serve, so the old version must not evict it
            self._loader.memory.on_request_served(self.key, self._loader.now_ms())
        self._on_loaded()

    async def _store_signature(self, runner: Runner) -> None:
        if self.signature is None and (derived := self.processes.signatures.get(runner)) is not None:
            self.signature = await self._signature_file.write(derived)

    @asynccontextmanager
    async def _private_process(self) -> AsyncIterator[Runner]:
        self._load_began_ms = self._loader.now_ms()
        runner = await self._load(is_private=True)
        try:
            yield runner
        finally:
            await self.end_process(runner)

    async def _load_after(self, replay: PendingReplay) -> Runner:
        """The first process that serves. Raises VersionRefused."""
        async with self._private_process() as runner:
            await self._replay_on(runner, replay)
        return await self._load_with_standby()

    async def _replay_on(self, runner: Runner, replay: PendingReplay) -> None:
        await self._store_signature(runner)  # before a row can get into it
        self._is_replaying = True
        try:
            await replay.run(runner, self.signature)
        finally:
            self._is_replaying = False
        self.replay = replay.conclude(self.signature)

    async def _load_with_standby(self) -> Runner:
        self._queue.prepare_standby(self._local_path(self._files.folder))
        return await self._load_first()

    async def _preload(self) -> None:
        async def load() -> None:
            if self.state == "asleep":
                await self._tasks.join("wake", self._wake)

        try:
            async with self._loader.prefetches:
                await self._files.prefetch()
            await self._loader.run_when_idle(self.key, load)
        except IdunnoError as error:  # the first task will retry
            log.info("model not prepared", extra={"model": self.assignment.model, "error": str(error)})

    async def _grow(self, count: int) -> None:
        async def add() -> None:
            if self._queue.may_grow and await self._loader.evict_idle_for(self.key):
                await self._queue.grow()

        is_loaded = self.state != "asleep"
        if self._queue.may_grow if is_loaded else await self._loader.evict_idle_for(self.key):
            async with self.awake(), asyncio.TaskGroup() as group:
                for _ in range(count - (not is_loaded)):
                    group.create_task(add())

    async def _wake(self) -> None:
        """Load the model again. On failure, schedule the recovery and raise NotReady."""
        self._step("needed")
        try:
            await self._tasks.reapers.ended()  # or they would release the new reservation
            await self._loader.reserve(self.key)
            await self._files.pin()
            await self._load_first()
        except VolumeBusy:
            self._begin_backoff("died")  # the restart waits for the volume
            raise
        except (NotReady, Exhausted) as error:
            self._memory_failures += 1
            if self._memory_failures >= RESTARTS_MAX:
                self._loader.record_failure(self.key, str(error))
            await self._release_all()
            self._begin_backoff("no memory")
            raise NotReady(str(error)) from error
        except IdunnoError as error:
            if self.restarts.settings.health:  # each further attempt waits for the path again
                self._loader.record_failure(self.key, str(error))
            self._crashes += 1
            self._begin_backoff("died")
            raise LoadFailed(
                f"model {self.assignment.model} could not be loaded: {without_lines(str(error))}"
            ) from error
        self._memory_failures = 0
        self._on_loaded()

    def _begin_backoff(self, event: str) -> None:
        if self.state != "closed":
            self._loader.memory.on_restart(self.key)
            self._step(event)
            self._recovery_needed.set()

    async def _restart(self) -> None:
        """Start a process, in up to RESTARTS_MAX attempts. Raises the error of the last one."""
        for failed in range(1, RESTARTS_MAX + 1):
            if self._crashes:  # a process that we killed ourselves is replaced at once
                await asyncio.sleep(min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(self._crashes - 1, 16)))
            try:
                if not self._loader.memory.models[self.key].processes:  # the failed load reserved no memory
                    await self._loader.reserve(self.key)
                await self._files.pin()
                await self._load_first()
                self._on_loaded()
                return
            except IdunnoError as error:
                log.warning("model not restarted", extra={"model": self.assignment.model, "error": str(error)})
                if failed == RESTARTS_MAX:
                    raise
                self._crashes += 1

    async def _load_first(self, *, is_private: bool = False) -> Runner:
        """Load the only process of the model, for which memory is reserved."""
        self._load_began_ms = self._loader.now_ms()
        runner = await self._load(is_private=is_private)
        self._load_ms = self._loader.now_ms() - self._load_began_ms
        self.processes.idle.append(runner)
        self._measure(runner)
        self._loader.memory.check_limit(self.key)
        self._loader.record_load(self.key, self.processes.load_ms)
        return runner

    def _measure(self, runner: Runner) -> None:
        self._memory_at_ms = self._loader.now_ms()
        self._loader.record_memory(self.key, runner.memory_bytes)

    def _on_loaded(self) -> None:
        self._loader.memory.on_loaded(self.key, self._loader.now_ms(), self._load_ms, is_stepwise=self.is_stepwise)
        self._loader.idle_changed.set()
        self._loader.failures.pop(self.key, None)
        self._step("loaded")

    async def _release_all(self) -> None:
        """End the idle processes, and give back memory and files."""
        idle, self.processes.idle = self.processes.idle, []
        await for_each(idle, self.end_process, len(idle))
        self.processes.drop_choice()
        await self._loader.standby.end(self.key)
        self._loader.release(self.key, self)
        self._files.release()
        self.restarts.volumes.leave(self.key)

    async def _load(
        self, *, is_private: bool = False, replaces: Runner | None = None, cards: Cards = NO_CARDS
    ) -> Runner:
        folder = self._local_path(self._files.folder)
        turn = self.restarts.volumes.turn(self.key, self._replacer.retire, may_wait=not self.is_serving)
        async with turn, self._loader.gpu_for_load(self.key) as gpu:
            load = partial(self.processes.load, folder, self.signature, self._signature_file, gpu)
            runner = await self.restarts.load(
                partial(load, is_private=is_private, replaces=replaces, cards=cards), may_fall_back=replaces is None
            )
        if self.processes.device is not None:
            self.device = self._loader.memory.record_gpu_use(self.key, self.processes.device)
        return runner

    async def _refresh_signature(self) -> None:
        """Check whether another worker has decided on batching meanwhile. Raises NotReady."""
        if self.signature is None or self.signature.batching.is_decided:
            return
        try:
            self.signature = await self._signature_file.read(REFRESH_S) or self.signature
        except IdunnoError as error:  # this task's rows can decide it too
            log.info("signature not read", extra={"model": self.assignment.model, "error": str(error)})
        if self.state != "ready":
            raise NotReady(f"model {self.assignment.model} is {self.state} here")

    def _on_exit(self, runner: Runner, had_requests: bool) -> None:
        """A process may die of an online request, which no task would notice."""
        if had_requests:
            self._crashes = 0
        if runner in self.processes.idle:
            self.processes.idle.remove(runner)
            self._tasks.reapers.begin(self._reap(runner, crashed=True), "end processes")

    def _on_process_lost(self) -> None:
        """A process has exited, or failed to start."""
        if self.processes.count == 0 and self.state == "ready":
            self._begin_backoff("died")  # its memory stays reserved for the replacement
        elif self.state == "ready":
            self._loader.release_process(self.key)

    def _forget(self, runner: Runner) -> None:
        self.processes.forget(runner)
        self.restarts.forget(runner)

    async def _replace(self, old: Runner) -> None:
        await self._replacer.replace(old)

    async def _reap(self, runner: Runner, *, crashed: bool) -> None:
        self._forget(runner)
        if crashed:
            self._crashes += 1
            self._loader.restarts[self.key[0]] += 1
        self._on_process_lost()
        await runner.close()
