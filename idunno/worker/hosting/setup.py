"""Sets a version up on this worker: installs it, and loads it for the first time.

Rule 1: The first worker that loads a version stores its signature, which all processes use. Other
        workers then accept its tasks without loading it.
Rule 2: Rows of the serving version are replayed in a process that serves nothing, and that ends
        before the first one that does. The same holds for a deploy's example. Until that has
        passed, no signature is stored, so no worker reports the version ready.
Rule 3: On reserved GPUs a load may take minutes, so there the process of the replay goes on to
        serve.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final, NamedTuple

from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.devices import why_not_on_gpu
from idunno.models.kinds import kind
from idunno.models.timeouts import LOAD_S, TimeoutSettings
from idunno.sandbox.host.limits import megabytes
from idunno.scheduler.core.common.messages import Assignment
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.environment_names import is_wheel
from idunno.worker.core.held_model import Key
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.hosting.example_check import ExampleCheck
from idunno.worker.hosting.loading import ProcessLoads
from idunno.worker.hosting.loads import Content, Eviction, ModelLoader
from idunno.worker.hosting.model_code import ModelCode, Unresolvable
from idunno.worker.hosting.replays import PendingReplay, PrepareReplay
from idunno.worker.hosting.restarts import Restarts
from idunno.worker.hosting.starter import ProcessStarter
from idunno.worker.hosting.version import HeldVersion
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.storage.signatures import StoredSignature, digest

SLOW_LOAD_MS: Final = 10_000
"""After this long, a client that waits for a deploy is told that the model is fetched or loaded."""
PROGRESS_MS: Final = 30_000
"""It is told again at this interval."""


class SetupSources(NamedTuple):
    """Where a set-up gets a version's signature, packages, list of files and replay."""

    store: FileClient
    code: ModelCode
    files_of: Callable[[Assignment], Awaitable[Sequence[ModelFile]]]
    prepare_replay: PrepareReplay | None


class VersionSetup:
    """The set-up of one version, and what it has found. It holds the installation until `close`."""

    def __init__(
        self,
        version: HeldVersion,
        loader: ModelLoader,
        loads: ProcessLoads,
        starter: ProcessStarter,
        restarts: Restarts,
        sources: SetupSources,
        eviction: Eviction,
    ) -> None:
        self._version, self._loader, self._loads, self._starter = version, loader, loads, starter
        self._restarts, self._eviction = restarts, eviction
        self._store, self._code, self._files_of, self._prepare_replay = sources
        self._installation = AsyncExitStack()
        self._load_allowed, self._must_test_load = asyncio.Event(), version.assignment.is_untried
        self._is_replaying = False
        self._fetch_began_ms: int | None = None
        self.example = ExampleCheck()
        self.replay = b""  # the result of its replay, if this worker ran it
        self.displaced_ms = 0  # how long it left no memory for another version of the model
        self.update(version.assignment)

    def update(self, assignment: Assignment) -> None:
        """If it allows the load, it is this worker's turn, or another worker has loaded the
        version."""
        if assignment.load:
            self._must_test_load = assignment.is_untried
            self._load_allowed.set()

    @property
    def progress(self) -> str:
        """For a client that waits for the deploy: a line with the step, or an empty one, and then
        one for each notice."""
        version = self._version
        is_awaited = version.state == "loading" or version.assignment.needs.gpus  # a rollout waits for each replica
        loading_ms = self._loads.running_ms if is_awaited else 0
        step = _load_progress(loading_ms, self._restarts.settings.timeouts) or self._code.progress(*version.key)
        if self._fetch_began_ms is not None:
            step = _fetch_progress(self._loader.now_ms() - self._fetch_began_ms, version.files.size)
        if self._is_replaying:
            step = "trying the new version on recent rows"
        return "\n".join([step, *map(self._notice_of, self._loader.displaced_by(version))])

    async def install(self) -> None:
        """Install the model's packages or image, and make it known to the cache and the loader."""
        version, assignment = self._version, self._version.assignment
        of_kind, files, needs = kind(assignment.runtime), await self._files_of(assignment), assignment.needs
        if (on_gpu := needs.gpu and not needs.gpus) and (refusal := why_not_on_gpu(of_kind.name)):
            raise Unresolvable(refusal)
        await self._code.admit(assignment)
        await self._restarts.prepare()
        network = await self._code.network(assignment, files)
        if ports := self._restarts.settings.ports:  # a node that refuses them says so before any load
            self._installation.enter_context(self._code.granted_network(assignment, ports))
        hold = self._installation.enter_async_context
        environment, why_python = await hold(self._code.environment(assignment, files, self._load_allowed))
        image = await hold(self._code.image(assignment, files))
        fetched = await hold(self._code.fetched(assignment, files))
        version.shares_cores = of_kind.one_process or on_gpu
        spec = ProcessSpec(environment, network, of_kind.listens, None, image, self._restarts.settings, fetched)
        self._starter.set_up(of_kind, spec, self._code)
        content = f"{of_kind.name} {digest(files)}"
        if environment:  # the wheels are installed in it already
            files = [file for file in files if not is_wheel(file.path)]
        self._starter.choose_layout(of_kind, files)
        self._installation.callback(version.files.hold(files))
        known = Content(content, version.files.size, self._starter.spare, on_gpu, bool(needs.gpus))
        await self._loader.register(version, known, self._eviction)
        version.signature_file = StoredSignature(self._store, *version.key, files)
        if why_python:
            version.signature_file.python = environment.interpreter.version, why_python

    async def wait_for_turn(self) -> bool:
        """Returns whether this worker must load the version, or another one's load is enough."""
        version = self._version
        async with self._loader.signature_reads:
            version.signature = await version.signature_file.read_and_complete()
        if self._must_load() and not self._load_allowed.is_set():  # another worker goes first
            await self._fetching(version.files.prefetch())
            await self._load_allowed.wait()
            version.signature = await version.signature_file.read()
        return self._must_load()

    async def fetch(self) -> PendingReplay | None:
        """Pin the files. Returns the replay that the version must pass."""
        replay = None
        if self._prepare_replay is not None and self._must_test_load:
            replay = await self._prepare_replay(*self._version.key)
        await self._fetching(self._version.files.pin())
        return replay

    async def load(self, replay: PendingReplay | None) -> Process:
        """The first process that may serve, once the signature is stored. Raises IdunnoError."""
        key = self._version.key
        if self._may_stop_another_version():
            await self._loads.check_stop_and_start()
        process = await self._loader.reserve(key)
        displaces, began_ms = self._loader.displaces(key), self._loader.now_ms()
        try:
            process = await self._check_and_load(process, replay)
        finally:
            if displaces or self._loader.displaces(key):  # it may have turned out larger
                self.displaced_ms = max(1, self._loader.now_ms() - began_ms)
        if self._must_test_load:  # it is about to serve, so the old version must not evict it
            self._loader.memory.on_request_served(key, self._loader.now_ms())
        return process

    @asynccontextmanager
    async def private(self, process: Process) -> AsyncIterator[None]:
        """The context in which the process has the model, and serves nothing. It ends with it."""
        await self._loads.load(process, is_private=True)
        try:
            yield
        finally:
            await self._version.processes.end([process], reasons.CHECK_DONE)

    async def close(self) -> None:
        await self._installation.aclose()

    async def _fetching(self, fetch: Awaitable[None]) -> None:
        self._fetch_began_ms = self._loader.now_ms()
        try:
            await fetch
        finally:
            self._fetch_began_ms = None

    def _notice_of(self, displaced: Key) -> str:
        model, number = displaced
        if model == self._version.key[0]:
            return (
                f"there is no memory for both versions, so version {number} stops first; "
                "it loads again if the new one fails"
            )
        return f"{model} was stopped to make room, and has lost what it had in memory: see `idunno status`"

    def _may_stop_another_version(self) -> bool:
        key = self._version.key
        has_another = any(other[0] == key[0] and other != key for other in self._loader.memory.resident)
        return has_another and (self._restarts.stops_first or not self._loader.has_room_for(key))

    def _must_load(self) -> bool:
        """Another worker's load says nothing about this one's GPU."""
        version = self._version
        must_try_gpu = version.assignment.needs.gpu and not version.sleep_after_s
        return version.signature is None or self._must_test_load or version.key in self._loader.failures or must_try_gpu

    async def _check_and_load(self, process: Process, replay: PendingReplay | None) -> Process:
        version = self._version
        if version.assignment.awaits_example and version.signature is None:
            async with self.private(process):
                await self.example.run(process.runner, process.signature)
                await self._store_signature(process)  # which is from before the rows
                process = self._loader.reserve_again(version.key)
        if replay is not None and replay.has_rows and version.assignment.needs.gpus:
            return await self._replay_and_keep(process, replay)
        if replay is not None and replay.has_rows:
            async with self.private(process):
                await self._replay_on(process, replay)
                process = self._loader.reserve_again(version.key)
        self._prepare_standby()
        is_probed = version.signature is None
        await self._loads.load_first(process)
        await self._store_signature(process)
        if is_probed and self._starter.has_written:  # a file with synthetic rows must not be kept
            process = await self._load_again(process)
        if replay is not None and not replay.has_rows:
            self.replay = replay.conclude(version.signature)
        return process

    def _prepare_standby(self) -> None:
        """Start a standby beside the load of the first process, if a core and memory are free."""

        async def first_load() -> None:
            while self._version.state != "ready":  # a failure or a lack of memory ends the standby
                await self._loader.wait_for_change()

        loader = self._loader
        if self._starter.may_have_standby and loader.has_room_for(self._version.key) and not loader.is_busy():
            self._starter.begin_standby(first_load)

    async def _replay_and_keep(self, process: Process, replay: PendingReplay) -> Process:
        await self._loads.load_first(process, is_private=True)
        await self._replay_on(process, replay)
        if process.is_alive:
            process.runner.activate(process.signature)
            return process
        return await self._load_again(process)

    async def _load_again(self, process: Process) -> Process:
        successor = self._loader.reserve_again(self._version.key)
        await self._version.processes.end([process], reasons.CHECK_DONE)
        await self._loads.load_first(successor)
        return successor

    async def _replay_on(self, process: Process, replay: PendingReplay) -> None:
        """Raises VersionRefused."""
        await self._store_signature(process)  # before a row can get into it
        self._is_replaying = True
        try:
            await replay.run(process.runner, self._version.signature)
        finally:
            self._is_replaying = False
        self.replay = replay.conclude(self._version.signature)

    async def _store_signature(self, process: Process) -> None:
        if self._version.signature is None and process.signature is not None:
            self._version.signature = await self._version.signature_file.write(process.signature)


def _fetch_progress(fetching_ms: int, size: int) -> str:
    """For a client that waits for a deploy; "" at first."""
    return f"still fetching the model's files ({megabytes(size)})" if fetching_ms >= SLOW_LOAD_MS else ""


def _load_progress(loading_ms: int, timeouts: TimeoutSettings) -> str:
    """For a client that waits for a deploy; "" at first."""
    if loading_ms < SLOW_LOAD_MS:
        return ""
    limit = f"{timeouts.default_load_s or LOAD_S:g} s, or its own load timeout"
    if timeouts.load_s:
        limit = f"{timeouts.load_s:g} s"
    after = f" after {loading_ms // PROGRESS_MS * PROGRESS_MS // 1000} s" if loading_ms >= PROGRESS_MS else ""
    return f"still loading the model{after}: that may take {limit}"
