# Holds one model on this worker: loads it when it is needed, and keeps
# its processes running.
#
# Rule 1: the first worker that loads a version stores its signature. After that the model is ready
#         on the others, too, although they have not loaded it: it is *asleep*. All processes use
#         that signature.
# Rule 2: a task wakes the model. It gets more processes (core/cores.py) when tasks need them or the
#         scheduler wants them kept (keeper.py), and there is memory. When other models need the
#         memory, it falls asleep again (loads.py). The scheduler learns that only from polls.
# Rule 3: a process that dies, at work or idle, is replaced with back-off. While there is none the
#         model is not ready, and tasks for it are given back: they wait at the scheduler, where
#         every worker can take them. A model that finds no memory is not ready for a while, either.
# Rule 4: a failure of the first set-up is reported at once. A failure to restart is reported after
#         RESTARTS_MAX tries in a row.
# Rule 5: the model's files are kept in the cache only while it is loaded.
from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from idunno.base.errors import Exhausted, IdunnoError, NotReady
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.signature import Signature
from idunno.models.timeouts import LOAD_S
from idunno.scheduler.core.common.messages import Assignment
from idunno.scheduler.state.kinds import check_kind
from idunno.sdfs.core.environment_names import is_wheel
from idunno.worker.core.cores import Cores
from idunno.worker.hosting.loads import ModelLoads
from idunno.worker.hosting.model_code import ModelCode, Unresolvable
from idunno.worker.hosting.process import ModelDied, Runner
from idunno.worker.hosting.query_cost import QueryCost
from idunno.worker.hosting.warm_runners import WarmRunners
from idunno.worker.storage.cache import Cache, Part, Pin
from idunno.worker.storage.signatures import Store, StoredSignature

log = logging.getLogger("idunno.worker")

SLOW_LOAD_MS: Final = 10_000
"""After this long, a client that waits for a deploy is told that the model is loading."""
REFRESH_S: Final = 5.0
"""Timeout for reading the stored signature while a task waits in its slot. After that, the task
decides on batching itself."""
BACKOFF_FIRST_S: Final = 0.5
BACKOFF_MAX_S: Final = 30.0
RESTARTS_MAX: Final = 3
MEASURE_MS: Final = 1_000
"""How often the memory of a process is measured after its tasks."""

MODEL: Final[dict[str, dict[str, str]]] = {
    "fetching": {"known": "asleep", "fetched": "loading", "failed": "failed", "closed": "closed"},
    "loading": {"loaded": "ready", "failed": "failed", "closed": "closed"},
    "ready": {"slept": "asleep", "died": "restarting", "closed": "closed"},
    "asleep": {"needed": "waking", "closed": "closed"},
    "waking": {"loaded": "ready", "no room": "crowded out", "died": "restarting", "closed": "closed"},
    "crowded out": {"rested": "asleep", "closed": "closed"},
    "restarting": {"loaded": "ready", "failed": "failed", "closed": "closed"},
    "failed": {"closed": "closed"},
    "closed": {"closed": "closed"},
}
SERVES: Final = ("ready", "asleep", "waking")
"""The states in which tasks are taken."""


class ModelHost:
    """One version of a model on this worker. `changed` is called after every change of `state`
    between those that serve and others."""

    def __init__(
        self,
        assignment: Assignment,
        cache: Cache,
        runners: WarmRunners,
        loads: ModelLoads,
        *,
        cores: Cores,
        local_path: Callable[[str], str],
        files_of: Callable[[Assignment], Awaitable[Sequence[ModelFile]]],
        changed: Callable[[ModelHost], None],
        store: Store,
        code: ModelCode,
    ) -> None:
        self.assignment, self.state, self.error = assignment, "fetching", ""
        self.cost = QueryCost()
        self.displaced_ms, self.is_final = 0, False  # as in WorkerReport
        self._cache, self._runners, self._cores = cache, runners, cores
        self._first: Runner | None = None  # the process that may use all cores
        self._cores_used = 0.0  # by that one
        self._local_path, self._files_of, self._changed = local_path, files_of, changed
        self._store, self._loads = store, loads
        self._code, self._environment, self._held = code, "", AsyncExitStack()
        self._files: Sequence[ModelFile] = ()
        self._stored: StoredSignature | None = None
        self.signature: Signature | None = None  # None: its runtime produces none
        self._signatures: dict[Runner, Signature] = {}  # the signature that each process uses
        self._pin: Pin | None = None
        self._idle: list[Runner] = []
        self._count = 0  # processes, busy and starting ones included
        self._crashes = 0  # in a row, without a task done in between
        self._measured_ms = self._cores_ms = 0  # when the memory and the cores of a process were measured
        self._load_ms = 0  # how long the last load took
        self._load_began_ms = 0
        self._rests = 0  # how often in a row there was no memory for the model
        self._may_load, self._is_untried = asyncio.Event(), assignment.is_untried
        if assignment.load:
            self._may_load.set()
        self._waking: asyncio.Task[None] | None = None
        self._growing: asyncio.Task[None] | None = None
        self._preparing: asyncio.Task[None] | None = None
        self._none_left = asyncio.Event()
        self._reapers: set[asyncio.Task[None]] = set()
        self._life: asyncio.Task[None] | None = None

    @property
    def key(self) -> tuple[str, int]:
        return self.assignment.model, self.assignment.version

    def start(self) -> None:
        """Set the model up in the background, and keep it running."""
        self._life = asyncio.create_task(self._live(), name=f"model {self.assignment.model}")
        self._life.add_done_callback(self._task_ended)

    @property
    def serves(self) -> bool:
        """Whether tasks are taken."""
        return self.state in SERVES

    @property
    def processes_max(self) -> int:
        """As many as fill the cores."""
        if not self._cores.threads and self._first is not None and self._count == 1 and self._first.alive:
            now_ms = self._loads.now_ms()
            if not self._cores_used or now_ms >= self._cores_ms + MEASURE_MS:
                self._cores_used, self._cores_ms = self._first.cores_used or self._cores_used, now_ms
        return self._cores.processes(self._cores_used)

    @property
    def progress(self) -> str:
        """Progress for a client that waits for the deploy; "": nothing to report."""
        is_slow = self.state == "loading" and self._count and self._loads.now_ms() >= self._load_began_ms + SLOW_LOAD_MS
        if is_slow:
            return f"still loading the model: that may take {LOAD_S:g} s, or the load_timeout in its model.toml"
        return self._code.progress(*self.key)

    def may_load(self, *, is_untried: bool) -> None:
        """It is this worker's turn to load the version, or another worker has done that."""
        self._is_untried = is_untried
        self._may_load.set()

    @asynccontextmanager
    async def awake(self) -> AsyncIterator[None]:
        """Load the model if it is asleep, and keep it loaded for a task. Raises NotReady."""
        while not self._loads.begin(self.key):
            if not self.serves:
                raise NotReady(f"model {self.assignment.model} is {self.state} here")
            if self.state == "ready":  # others wait for its memory
                await self._loads.change()
                continue
            with self._loads.waiting_for(self.key):
                await self._begin_to_wake()
        try:
            yield
        finally:
            self._loads.end(self.key)

    async def wake(self, timeout_s: float) -> None:
        """Load the model for an online request if it is asleep. Raises NotReady with what the model
        is waiting for; the load then continues."""
        if not self.serves:
            raise NotReady(self._waits_for())
        self._loads.memory.awaited(self.key, self._loads.now_ms())
        self._loads.changed()
        try:
            async with asyncio.timeout(timeout_s), self.awake():
                return
        except TimeoutError:
            raise NotReady(self._waits_for()) from None

    def _waits_for(self) -> str:
        if self.state in ("waking", "crowded out") and not self._loads.memory.models[self.key].processes:
            return f"it is waiting for memory, which is in use: {self._loads.memory.in_use() or 'by other programs'}"
        if self.state == "fetching" or (self.state == "waking" and self._pin is None):
            return "its files are being fetched"
        if self.state == "restarting":
            return "its process died and is restarting"
        return "it could not be set up" if self.state == "failed" else "it is being loaded"

    async def acquire(self) -> Runner:
        """A process with the model loaded, for one task that keeps the model `awake`. The caller
        must `release` it.

        Raises NotReady when there is none now, and ModelFailed when another one could not be
        started.
        """
        await self._refresh_signature()
        while True:
            if self.state != "ready":
                raise NotReady(f"model {self.assignment.model} is {self.state} here")
            while self._idle:
                runner = self._idle.pop()
                if runner.alive:
                    try:
                        await self._send_signature(runner)
                    except BaseException:
                        await self._reap(runner, crashed=not runner.alive)
                        raise
                    return runner
                await self._reap(runner, crashed=True)
                if self.state != "ready":
                    raise NotReady(f"model {self.assignment.model} died here and is restarting")
            if self._count < self.processes_max and self._loads.add(self.key):
                return await self._load_more()
            await self._loads.change()  # another task ends

    async def settled(self, signature: Signature, runner: Runner) -> bool:
        """Store the signature in which a task has decided on batching.

        Returns whether the task's outputs are valid. They are not if another worker decided
        differently first: `runner` then uses that signature, and the task must run again.
        """
        if self._stored is None:
            raise AssertionError(f"{self.assignment.model} settles a signature before it is ready")
        if self.signature is None or self.signature.batched is None:  # else a task beside this one was faster
            self.signature = await self._stored.write(signature)
        agreed = self.signature.batched == signature.batched and self.signature.outputs == signature.outputs
        self._signatures[runner] = self._stored.signed(signature)
        await self._send_signature(runner)
        return agreed

    async def renew(self, dead: Runner) -> Runner:
        """Another process for the same task, in place of one that died. Raises NotReady,
        ModelFailed; then there is none to release."""
        self._signatures.pop(dead, None)
        await dead.close()
        self._count -= 1
        try:
            if self.state != "ready":
                raise NotReady(f"model {self.assignment.model} is {self.state} here")
            return await self._load()
        except BaseException:
            self._one_less()
            raise

    async def release(self, runner: Runner, *, done: bool) -> None:
        """`done`: the task completed. Otherwise a process that is gone counts as a crash."""
        if done:
            self._crashes = 0
            if runner.alive and self._loads.now_ms() >= self._measured_ms + MEASURE_MS:
                self._measure(runner)
        if runner.alive and self.state == "ready":
            self._idle.append(runner)
        else:
            await self._reap(runner, crashed=not runner.alive and not done)

    async def sleep(self) -> bool:
        """Unload the model, which no task needs now. Returns False if it is not loaded."""
        if self.state != "ready":
            return False
        log.info("model unloaded", extra={"model": self.assignment.model, "version": self.assignment.version})
        self._step("slept")
        # Whoever needs the memory may be cancelled. It must be given back all the same.
        await asyncio.shield(self._ending(self._end_all()))
        return True

    def last_request_ms(self) -> int:
        """When the model last received an online request; 0: never."""
        return int(max((runner.asked_s for runner in self._signatures), default=0.0) * 1000)

    def grow(self, count: int) -> None:
        """Start `count` more processes in the background, as far as there is unused memory."""
        if self._growing is None or self._growing.done():
            self._growing = asyncio.create_task(self._grow(count), name=f"processes of model {self.assignment.model}")
            self._growing.add_done_callback(self._task_ended)

    async def end_spare(self) -> bool:
        """End a process that has nothing to do, if there is another."""
        if self._count < 2 or not self._idle:
            return False
        runner = min(self._idle, key=lambda one: one is self._first)
        self._idle.remove(runner)
        await asyncio.shield(self._ending(self._reap(runner, crashed=False)))
        return True

    async def close(self) -> None:
        """End the model's processes and release its files. Tasks that run on it must have ended."""
        self._step("closed")
        tasks = [task for task in (self._life, self._preparing, self._growing, self._waking) if task is not None]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        if self._reapers:
            await asyncio.wait(self._reapers)
        await self._end_all()
        await self._held.aclose()
        self._loads.drop(self.key, self)

    # -- inside ------------------------------------------------------------------------------------

    def _step(self, event: str) -> None:
        new = MODEL[self.state].get(event)
        if new is None:
            raise AssertionError(f"model {self.assignment.model}: no {event!r} in {self.state!r}")
        old, self.state = self.state, new
        self._loads.changed()
        if not (old in SERVES and new in SERVES):
            self._changed(self)

    def _task_ended(self, life: asyncio.Task[None]) -> None:
        error = life.exception() if not life.cancelled() else None
        if error is not None and not isinstance(error, NotReady):
            log.critical("model host failed", extra={"model": self.assignment.model}, exc_info=error)
            if life is self._life and "failed" in MODEL[self.state]:  # else its deployer waits for ever
                self.error = f"idunno itself failed: {type(error).__name__}: {error}"
                self._step("failed")

    async def _live(self) -> None:
        model = self.assignment.model
        try:
            check_kind(self.assignment.runtime)
            self._files = await self._files_of(self.assignment)
            self._environment = await self._held.enter_async_context(
                self._code.environment(self.assignment, self._files, self._may_load)
            )
            if self._environment:  # which has them already
                self._files = [file for file in self._files if not is_wheel(file.path)]
            await self._loads.hold(self.key, sum(file.size for file in self._files), self)
            self._stored = StoredSignature(self._store, *self.key, self._files)
            self.signature = await self._stored.read()
            if self.signature is None or self._is_untried:
                await self._set_up()
            else:
                self._step("known")
            log.info("model ready", extra={"model": model, "version": self.assignment.version})
            if self.state == "asleep":
                self._preparing = asyncio.create_task(self._prepare(), name=f"prepare model {model}")
                self._preparing.add_done_callback(self._task_ended)
            while True:
                await self._none_left.wait()
                self._none_left.clear()
                if self.state == "crowded out":
                    await asyncio.sleep(min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(self._rests, 16)))
                    self._step("rested")
                else:
                    await self._restart()
        except IdunnoError as error:
            self.error, self.is_final = str(error), isinstance(error, Unresolvable)
            log.warning("model not set up", extra={"model": model, "error": self.error})
            self._step("failed")
            await self._end_all()

    async def _set_up(self) -> None:
        """Load a version that no worker has loaded yet, and store its signature if it has none."""
        assert self._stored is not None
        if not self._may_load.is_set():  # another worker goes first
            await self._cache.prefetch(self._parts())
            await self._may_load.wait()
            self.signature = await self._stored.read()
            if self.signature is not None and not self._is_untried:
                self._step("known")
                return
        self._pin = await self._cache.pin(self._parts())
        self._step("fetched")
        await self._loads.reserve(self.key)
        displaces, began_ms = self._loads.displaces(self.key), self._loads.now_ms()
        try:
            runner = await self._load_first()
            if self.signature is None and (made := self._signatures.get(runner)) is not None:
                self.signature = await self._stored.write(made)
        finally:
            self.displaced_ms = max(1, self._loads.now_ms() - began_ms) if displaces else 0
        if self._is_untried:  # it serves in a moment, so the old version must not push it out
            self._loads.memory.online(self.key, self._loads.now_ms())
        self._loaded()

    async def _prepare(self) -> None:
        """Fetch the files before they are needed, and load the model if the worker is idle."""

        async def load() -> None:
            if self.state == "asleep":
                await self._begin_to_wake()

        try:
            await self._cache.prefetch(self._parts())
            await self._loads.in_spare_time(self.key, load)
        except IdunnoError as error:  # a task that needs the model will see whether this lasts
            log.info("model not prepared", extra={"model": self.assignment.model, "error": str(error)})

    async def _grow(self, count: int) -> None:
        async def add() -> None:
            if await self._loads.clear_for(self.key) and self._count < self.processes_max and self._loads.add(self.key):
                await self.release(await self._load_more(), done=False)

        is_loaded = self.state != "asleep"
        if is_loaded or await self._loads.clear_for(self.key):
            async with self.awake():
                added = await asyncio.gather(*(add() for _ in range(count - (not is_loaded))), return_exceptions=True)
            for error in filter(None, added):
                if not isinstance(error, IdunnoError):
                    raise error
                log.warning(
                    "extra model process not started", extra={"model": self.assignment.model, "error": str(error)}
                )
            if any(added):
                await asyncio.sleep(BACKOFF_MAX_S)

    async def _begin_to_wake(self) -> None:
        """Load the model again, or wait until that is done. Raises NotReady."""
        if self._waking is None or self._waking.done():
            self._waking = asyncio.create_task(self._wake(), name=f"load model {self.assignment.model}")
            self._waking.add_done_callback(self._task_ended)
        # A task that is dropped must not end the load for the others.
        waking = self._waking
        await asyncio.wait([waking])
        if waking.cancelled():
            raise NotReady(f"model {self.assignment.model} version {self.assignment.version} is not held here any more")
        waking.result()

    async def _wake(self) -> None:
        """Load the model again. Raises NotReady: what went wrong is dealt with here."""
        self._step("needed")
        try:
            if self._reapers:  # they would give back the memory that is reserved now
                await asyncio.wait(self._reapers)
            await self._loads.reserve(self.key)
            if self._pin is None:
                self._pin = await self._cache.pin(self._parts())
            await self._load_first()
        except (NotReady, Exhausted) as error:
            self._rests += 1
            await self._end_all()
            self._lost("no room")
            raise NotReady(str(error)) from error
        except IdunnoError as error:
            self._crashes += 1
            self._lost("died")
            raise NotReady(f"model {self.assignment.model} could not be loaded: {error}") from error
        self._rests = 0
        self._loaded()

    def _lost(self, event: str) -> None:
        if self.state != "closed":
            self._loads.memory.reload(self.key)
            self._step(event)
            self._none_left.set()

    async def _restart(self) -> None:
        """Try until a process runs again. Raises the error of the last of RESTARTS_MAX tries."""
        for failed in range(1, RESTARTS_MAX + 1):
            if self._crashes:  # a process that we killed ourselves is replaced at once
                await asyncio.sleep(min(BACKOFF_MAX_S, BACKOFF_FIRST_S * 2.0 ** min(self._crashes - 1, 16)))
            try:
                if not self._loads.memory.models[self.key].processes:  # it did not get so far
                    await self._loads.reserve(self.key)
                if self._pin is None:
                    self._pin = await self._cache.pin(self._parts())
                await self._load_first()
                self._loaded()
                return
            except IdunnoError as error:
                log.warning("model not restarted", extra={"model": self.assignment.model, "error": str(error)})
                if failed == RESTARTS_MAX:
                    raise
                self._crashes += 1

    async def _load_first(self) -> Runner:
        """Load the only process of the model, for which memory is reserved."""
        self._load_began_ms = self._loads.now_ms()
        runner = await self._load()
        self._load_ms = self._loads.now_ms() - self._load_began_ms
        self._idle.append(runner)
        self._measure(runner)
        self._loads.memory.check(self.key)
        return runner

    def _measure(self, runner: Runner) -> None:
        self._measured_ms = self._loads.now_ms()
        self._loads.measured(self.key, runner.memory_bytes)

    def _loaded(self) -> None:
        self._loads.memory.loaded(self.key, self._loads.now_ms(), self._load_ms)
        self._step("loaded")

    async def _load_more(self) -> Runner:
        """Load one more process, for which memory is reserved."""
        try:
            return await self._load()
        except BaseException:
            self._one_less()
            raise

    async def _end_all(self) -> None:
        """End the idle processes, and give back memory and files."""
        idle, self._idle = self._idle, []
        for runner in idle:
            await self._reap(runner, crashed=False)
        self._loads.release(self.key, self)
        self._release_files()

    def _release_files(self) -> None:
        if self._pin is not None:
            self._pin.release()
            self._pin = None

    def _parts(self) -> list[Part]:
        return [_part(file) for file in self._files]

    async def _load(self) -> Runner:
        if self._pin is None:
            raise AssertionError(f"{self.assignment.model} is loaded before it is fetched")
        self._count += 1
        runner: Runner | None = None
        try:
            runner = await self._runners.take(self._environment)
            try:
                await self._load_into(runner, prove=True)
            except ModelDied:
                if self.signature is not None:
                    raise
                # Synthetic rows may have killed the process; real ones might not.
                await runner.close()
                runner = await self._runners.take(self._environment)
                await self._load_into(runner, prove=False)
            return runner
        except BaseException:
            self._count -= 1
            if runner is not None:
                await runner.close()
            raise

    async def _load_into(self, runner: Runner, *, prove: bool) -> None:
        assert self._pin is not None
        if self._count == 1:
            self._first = runner
        loaded = await runner.load(
            self.assignment.model,
            self._local_path(self._pin.folder),
            self.assignment.runtime,
            threads=self._cores.threads_of_next(self._cores_used, is_first=runner is self._first),
            timeout_s=LOAD_S,
            signature=self.signature,
            prove=prove,
            version=self.assignment.version,
            ended=lambda was_useful: self._process_ended(runner, was_useful),
        )
        if loaded.signature is not None and self._stored is not None:
            self._signatures[runner] = self._stored.signed(loaded.signature)

    async def _refresh_signature(self) -> None:
        """Check whether another worker has decided on batching meanwhile. Raises NotReady."""
        if self._stored is None or self.signature is None or self.signature.batched is not None:
            return
        try:
            self.signature = await self._stored.read(REFRESH_S) or self.signature
        except IdunnoError as error:  # this task's rows can decide it too
            log.info("signature not read", extra={"model": self.assignment.model, "error": str(error)})
        if self.state != "ready":
            raise NotReady(f"model {self.assignment.model} is {self.state} here")

    async def _send_signature(self, runner: Runner) -> None:
        """Send the current signature to the process."""
        if self.signature is not None and self._signatures.get(runner) != self.signature:
            await runner.settle(self.signature, timeout_s=LOAD_S)
            self._signatures[runner] = self.signature

    def _process_ended(self, runner: Runner, was_useful: bool) -> None:
        """A process may die of an online request, which no task would notice."""
        if was_useful:
            self._crashes = 0
        if runner in self._idle:
            self._idle.remove(runner)
            self._ending(self._reap(runner, crashed=True))

    def _ending(self, end: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """End processes in a task of its own, for which `close` waits."""
        reaper = asyncio.create_task(end, name=f"end of {self.assignment.model}")
        self._reapers.add(reaper)
        reaper.add_done_callback(self._reapers.discard)
        reaper.add_done_callback(self._task_ended)
        return reaper

    def _one_less(self) -> None:
        """A process has ended, or did not come up."""
        if self._count == 0 and self.state == "ready":
            self._lost("died")  # its memory is kept for the process that takes its place
        elif self.state == "ready":
            self._loads.give_up(self.key)

    async def _reap(self, runner: Runner, *, crashed: bool) -> None:
        self._count -= 1
        self._crashes += crashed
        self._one_less()
        self._signatures.pop(runner, None)
        await runner.close()


def _part(file: ModelFile) -> Part:
    return Part(file.path, f"{file.name} version {file.version}", file.size, file.blocks)
