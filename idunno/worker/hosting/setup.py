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
from typing import TYPE_CHECKING

from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.devices import why_not_on_gpu
from idunno.models.kinds import kind
from idunno.scheduler.core.common.messages import Assignment
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.environment_names import is_wheel
from idunno.worker.core.held_model import Key
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.hosting.example_check import ExampleCheck
from idunno.worker.hosting.loads import Content, ModelLoader
from idunno.worker.hosting.model_code import ModelCode, Unresolvable
from idunno.worker.hosting.replays import PendingReplay, PrepareReplay
from idunno.worker.hosting.states import fetch_progress, load_progress
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process
from idunno.worker.storage.signatures import StoredSignature, digest

if TYPE_CHECKING:
    from idunno.worker.hosting.host import ModelHost

type FilesOf = Callable[[Assignment], Awaitable[Sequence[ModelFile]]]


class VersionSetup:
    """The set-up of one host, and what it has found. It holds the installation until `close`."""

    def __init__(
        self,
        host: ModelHost,
        loader: ModelLoader,
        code: ModelCode,
        store: FileClient,
        files_of: FilesOf,
        prepare_replay: PrepareReplay | None,
    ) -> None:
        self._host, self._loader, self._code, self._store = host, loader, code, store
        self._files_of, self._prepare_replay = files_of, prepare_replay
        self._installation = AsyncExitStack()
        self._load_allowed, self._must_test_load = asyncio.Event(), host.assignment.is_untried
        self._is_replaying = False
        self._fetch_began_ms: int | None = None
        self.signature_file: StoredSignature  # set by `install`, which comes before all loads
        self.shares_cores = False  # its engine does that itself, in one process
        self.example = ExampleCheck()
        self.replay = b""  # the result of its replay, if this worker ran it
        self.displaced_ms = 0  # how long it left no memory for another version of the model
        self.update(host.assignment)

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
        host = self._host
        loading_ms = host.loads.running_ms if host.is_setting_up else 0
        step = load_progress(loading_ms, host.restarts.settings.timeouts) or self._code.progress(*host.key)
        if self._fetch_began_ms is not None:
            step = fetch_progress(self._loader.now_ms() - self._fetch_began_ms, host.files.size)
        if self._is_replaying:
            step = "trying the new version on recent rows"
        return "\n".join([step, *map(self._notice_of, self._loader.displaced_by(host))])

    async def install(self) -> None:
        """Install the model's packages or image, and make it known to the cache and the loader."""
        host, assignment = self._host, self._host.assignment
        of_kind, files, needs = kind(assignment.runtime), await self._files_of(assignment), assignment.needs
        if (on_gpu := needs.gpu and not needs.gpus) and (refusal := why_not_on_gpu(of_kind.name)):
            raise Unresolvable(refusal)
        await self._code.admit(assignment)
        await host.restarts.prepare()
        network = await self._code.network(assignment, files)
        if ports := host.restarts.settings.ports:  # a node that refuses them says so before any load
            self._installation.enter_context(self._code.granted_network(assignment, ports))
        hold = self._installation.enter_async_context
        environment, why_python = await hold(self._code.environment(assignment, files, self._load_allowed))
        image = await hold(self._code.image(assignment, files))
        fetched = await hold(self._code.fetched(assignment, files))
        self.shares_cores = of_kind.one_process or on_gpu
        spec = ProcessSpec(environment, network, of_kind.listens, None, image, host.restarts.settings, fetched)
        host.starter.set_up(of_kind, spec, self._code)
        content = f"{of_kind.name} {digest(files)}"
        if environment:  # the wheels are installed in it already
            files = [file for file in files if not is_wheel(file.path)]
        host.starter.choose_layout(of_kind, files)
        self._installation.callback(host.files.hold(files))
        known = Content(content, host.files.size, host.starter.spare, on_gpu, bool(needs.gpus))
        await self._loader.register(host.key, host, known)
        self.signature_file = StoredSignature(self._store, *host.key, files)
        if why_python:
            self.signature_file.python = environment.interpreter.version, why_python

    async def wait_for_turn(self) -> bool:
        """Returns whether this worker must load the version, or another one's load is enough."""
        host = self._host
        async with self._loader.signature_reads:
            host.signature = await self.signature_file.read_and_complete()
        if self._must_load() and not self._load_allowed.is_set():  # another worker goes first
            await self._fetching(host.files.prefetch())
            await self._load_allowed.wait()
            host.signature = await self.signature_file.read()
        return self._must_load()

    async def fetch(self) -> PendingReplay | None:
        """Pin the files. Returns the replay that the version must pass."""
        replay = None
        if self._prepare_replay is not None and self._must_test_load:
            replay = await self._prepare_replay(*self._host.key)
        await self._fetching(self._host.files.pin())
        return replay

    async def load(self, replay: PendingReplay | None) -> Process:
        """The first process that may serve, once the signature is stored. Raises IdunnoError."""
        key = self._host.key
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
        await self._host.loads.load(process, is_private=True)
        try:
            yield
        finally:
            await self._host.processes.end([process], reasons.CHECK_DONE)

    async def close(self) -> None:
        await self._installation.aclose()

    async def _fetching(self, fetch: Awaitable[None]) -> None:
        self._fetch_began_ms = self._loader.now_ms()
        try:
            await fetch
        finally:
            self._fetch_began_ms = None

    def _notice_of(self, displaced: Key) -> str:
        model, version = displaced
        if model == self._host.key[0]:
            return (
                f"there is no memory for both versions, so version {version} stops first; "
                "it loads again if the new one fails"
            )
        return f"{model} was stopped to make room, and has lost what it had in memory: see `idunno status`"

    def _must_load(self) -> bool:
        """Another worker's load says nothing about this one's GPU."""
        host = self._host
        must_try_gpu = host.assignment.needs.gpu and not host.sleep_after_s
        return host.signature is None or self._must_test_load or host.key in self._loader.failures or must_try_gpu

    async def _check_and_load(self, process: Process, replay: PendingReplay | None) -> Process:
        host = self._host
        if host.assignment.awaits_example and host.signature is None:
            async with self.private(process):
                await self.example.run(process.runner, process.signature)
                await self._store_signature(process)  # which is from before the rows
                process = self._loader.reserve_again(host.key)
        if replay is not None and replay.has_rows and host.assignment.needs.gpus:
            return await self._replay_and_keep(process, replay)
        if replay is not None and replay.has_rows:
            async with self.private(process):
                await self._replay_on(process, replay)
                process = self._loader.reserve_again(host.key)
        host.queue.prepare_standby()
        await host.loads.load_first(process)
        await self._store_signature(process)
        if replay is not None and not replay.has_rows:
            self.replay = replay.conclude(host.signature)
        return process

    async def _replay_and_keep(self, process: Process, replay: PendingReplay) -> Process:
        host = self._host
        await host.loads.load_first(process, is_private=True)
        await self._replay_on(process, replay)
        if process.is_alive:
            process.runner.activate(process.signature)
            return process
        successor = self._loader.reserve_again(host.key)
        await host.processes.end([process], reasons.CHECK_DONE)
        await host.loads.load_first(successor)
        return successor

    async def _replay_on(self, process: Process, replay: PendingReplay) -> None:
        """Raises VersionRefused."""
        await self._store_signature(process)  # before a row can get into it
        self._is_replaying = True
        try:
            await replay.run(process.runner, self._host.signature)
        finally:
            self._is_replaying = False
        self.replay = replay.conclude(self._host.signature)

    async def _store_signature(self, process: Process) -> None:
        if self._host.signature is None and process.signature is not None:
            self._host.signature = await self.signature_file.write(process.signature)
