# Spawns the processes of one model version, and loads the model into them.
#
# Rule 1: Some code refuses the symbolic links of a writable folder. A stored version may rely on
#         the read-only folder of release 0.4.0, which has none, so a failed load is repeated there.
from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.ipc.control import Load, Loaded
from idunno.models.hosted.devices import Cards, DeviceUse, Gpu
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind
from idunno.models.kinds.interface import Kind
from idunno.models.signature import Signature, takes_frame
from idunno.models.timeouts import LOAD_S
from idunno.sandbox.host.port_claims import keyless_ports
from idunno.worker.core.idle_models import PLAIN, Spare
from idunno.worker.core.process_spec import NO_SETTINGS, PLAIN_PROCESS, ProcessSettings, ProcessSpec
from idunno.worker.hosting.model_code import ModelCode
from idunno.worker.hosting.restarts import Restarts
from idunno.worker.hosting.version import HeldVersion
from idunno.worker.processes.life_cycle import Process
from idunno.worker.processes.runner import ModelDied, ProcessRole, Runner
from idunno.worker.processes.standby import Standby
from idunno.worker.processes.warm_runners import WarmRunners
from idunno.worker.storage.working_folder import COPIED_BYTES_MAX

CODE_KINDS: Final = ("python", "mlflow")
"""They name no libraries, but often wrap a table model."""


class ProcessStarter:
    """The spawner of one version's processes."""

    def __init__(
        self,
        version: HeldVersion,
        restarts: Restarts,
        runners: WarmRunners,
        standby: Standby,
        local_path: Callable[[str], str],
    ) -> None:
        self._version, self._key, self._assignment = version, version.key, version.assignment
        self._processes, self._threads, self._restarts = version.processes, version.threads, restarts
        self._runners, self.standby, self._local_path = runners, standby, local_path
        self.spare: Spare | None = None  # what has the imports for the first process; None: nothing
        self.load_ms = 0  # of the last load, as in control.Loaded
        self.device: DeviceUse | None = None  # likewise
        self.has_written = False  # likewise
        self._spec, self._code = PLAIN_PROCESS, ModelCode()
        self._is_writable = self._may_fall_back = self._is_of_first_release = False

    def set_up(self, of_kind: Kind, spec: ProcessSpec, code: ModelCode) -> None:
        """Each load gives `spec` its GPU and the current settings, with their ports from `code`."""
        self._spec, self._code = spec, code
        on_gpu = self._assignment.needs.gpu
        if of_kind.one_process or on_gpu:
            self._threads.cores = self._threads.cores.for_one_process()
        if self._runners.is_on and of_kind.libraries and spec.fits_spare and not spec.settings.ports and not on_gpu:
            threads = self._threads.cores.threads_of_next(0.0, is_first=True)
            self.spare = Spare(of_kind.name, spec.environment, threads) if of_kind.runs_code else PLAIN

    def choose_layout(self, of_kind: Kind, files: Sequence[ModelFile]) -> None:
        """A model without sources has no use for a writable folder, and loads faster without."""
        has_sources = of_kind.runs_code and any(file.path.endswith(".py") for file in files)
        self._is_writable = self._assignment.is_writable and has_sources
        has_links = self._is_writable and sum(file.size for file in files) > COPIED_BYTES_MAX
        self._may_fall_back = has_links and of_kind.name != WEB and not self._assignment.access
        # All versions since 0.5.0 are writable, and the first release took only one ONNX file.
        self._is_of_first_release = not self._assignment.is_writable and of_kind.name == "onnx" and len(files) == 1

    @property
    def may_have_standby(self) -> bool:
        """Whether another process would be slow to start, and its load can have no effect."""
        spec, runtime = self._spec, self._assignment.runtime
        may_take_tables = bool(kind(runtime).libraries) or runtime in CODE_KINDS
        is_closed = spec.fits_spare and not spec.settings.has_effects and not self._code.unconfined
        may_grow = self._threads.cores.slots > 1 and not self._version.is_single
        return self._runners.is_on and bool(spec.environment) and may_take_tables and is_closed and may_grow

    def begin_standby(self, first_load: Callable[[], Awaitable[None]]) -> None:
        """It runs the model's code only after `first_load`, and only if the model takes tables:
        others mostly fill the cores with threads."""
        spec, runtime, folder = self._spec, self._assignment.runtime, self._local_path(self._version.files.folder)
        threads = self._threads.cores.threads_of_next(1.0, is_first=False)
        # Libraries may read variables at their import, and every load of an MLflow model sets one.
        imports_early = spec.settings == NO_SETTINGS and runtime != "mlflow"

        async def load(runner: Runner) -> Signature | None:
            if imports_early:
                await runner.prepare(runtime, threads)
            await first_load()
            signature = next((one.signature for one in self._processes.serving), None)
            if signature is None or self._threads.processes_allowed == 1:
                return None
            if not (kind(runtime).libraries or takes_frame(signature)):
                return None
            if imports_early and signature.variables:  # the folder sets some
                return None
            request = _with_settings(Load(folder, runtime, threads, signature), spec.settings, self._key[0])
            role = ProcessRole(*self._key, is_writable=self._is_writable, settings=spec.settings, is_standby=True)
            loaded = await runner.load(request, role, timeout_s=LOAD_S)
            return None if loaded.has_written else loaded.signature

        self.standby.begin(self._processes, threads, partial(self._runners.take, spec), load)

    async def activate_standby(self, reservation: Process) -> Process | None:
        """The standby in the place of a further process, if it has the settings and threads that
        one needs."""
        signature, restarts = self._version.signature, self._restarts
        try:
            revision = await restarts.read()
        except IdunnoError:  # the load reports that, or uses earlier settings
            return None
        if signature is None or revision.settings != self._spec.settings:
            self.standby.drop(self._key)
            return None
        standby = await self.standby.take(self._key, self._threads.of_next(is_main=False), signature)
        if standby is not None:
            self._processes.promote(standby, reservation)
            restarts.adopt(standby, revision)
            standby.runner.activate(signature)
        return standby

    async def load(
        self,
        process: Process,
        gpu: Gpu | None,
        cards: Cards,
        settings: ProcessSettings,
        *,
        is_private: bool,
        replaces: Process | None,
    ) -> None:
        """Spawn the process, and load the model. It gets the threads of the one that it `replaces`.
        If this raises, the caller retires it, or calls this again."""
        if self._version.is_single or settings.has_volume:
            self._threads.drop_choice()
        is_heir = replaces is not None and (replaces.is_main or self._version.is_single)
        is_main = is_heir or self._processes.count == 1
        process.threads = self._threads.of_next(is_main=is_main)
        spec = dataclasses.replace(self._spec, gpu=gpu, settings=settings, cards=cards)
        if settings.links:
            spec = dataclasses.replace(spec, caller=self._assignment.model)
        with ExitStack() as claims:
            if settings.ports:
                network = claims.enter_context(self._code.granted_network(self._assignment, settings.ports))
                spec = dataclasses.replace(spec, network=network)
            try:
                loaded = await self._load_with_retry(process, spec, is_private=is_private)
            except BaseException:
                await _close_attempt(process)
                raise
            process.claims.enter_context(claims.pop_all())
        if is_main:
            self._threads.make_main(process)
        self.load_ms, self.device, self._threads.variable = loaded.took_ms, loaded.device, loaded.threads_variable
        self.has_written = loaded.has_written
        if loaded.signature is not None:
            process.signature = self._version.signature_file.completed(loaded.signature)
            self._threads.processes_allowed = loaded.signature.processes

    async def _load_with_retry(self, process: Process, spec: ProcessSpec, *, is_private: bool) -> Loaded:
        attempt = partial(self._attempt, process, spec, is_private=is_private)
        try:
            return await attempt(check_batching=True, is_writable=self._is_writable)
        except ModelDied:
            if self._version.signature is not None or process.child is None:
                raise
            # Synthetic rows may have killed the process; real ones might not.
            return await attempt(check_batching=False, is_writable=self._is_writable)
        except ModelFailed as error:
            if not self._may_fall_back or spec.settings.has_volume or not process.is_alive:
                raise
            try:
                loaded = await attempt(check_batching=True, is_writable=False)
            except ModelFailed:
                raise error from None
            self._is_writable = False
            return loaded

    async def _attempt(
        self, process: Process, spec: ProcessSpec, *, is_private: bool, check_batching: bool, is_writable: bool
    ) -> Loaded:
        await _close_attempt(process)
        self._processes.attach(process, await self._spawn(spec))
        settings, folder = spec.settings, self._local_path(self._version.files.folder)
        request = Load(folder, self._assignment.runtime, process.threads, self._version.signature, check_batching)
        request = replace(
            request,
            is_checked=self._assignment.awaits_example,
            is_of_first_release=self._is_of_first_release,
            migrates=self._assignment.migrates,
        )
        is_writable = is_writable or (settings.has_volume and not spec.image)  # for its links and kept files
        role = ProcessRole(*self._key, is_private, is_writable, settings)
        if spec.fetched is not None:
            role = dataclasses.replace(role, fetched=spec.fetched)
            request = replace(request, offline=dict(spec.fetched.variables))
        return await process.runner.load(_with_settings(request, settings, self._key[0]), role, timeout_s=LOAD_S)

    async def _spawn(self, spec: ProcessSpec) -> Runner:
        if spec.settings.has_volume:
            return await self._restarts.volumes.start(self._key, spec, self._runners.take)
        is_first = self._processes.count == 1 and spec.gpu is None  # further ones have fewer threads than the spare
        return await self._runners.take(spec, self.spare if is_first else None)


async def _close_attempt(process: Process) -> None:
    """End what a failed load has spawned, before its ports and its turn at the volume are free."""
    if process.child is not None:
        await process.child.close()


def _with_settings(request: Load, settings: ProcessSettings, model: str) -> Load:
    return replace(
        request,
        has_effects=bool(settings.ports or settings.links),
        volume_paths=settings.volumes,
        secrets=dict(settings.secrets),
        name_secrets=dict(settings.name_secrets),
        variables=dict(settings.variables),
        ceded=settings.ceded,
        served_at=settings.served_at,
        health=settings.health,
        timeouts=settings.timeouts,
        hosts=settings.hosts,
        model=model,
        keyless_ports=keyless_ports(),
        likely_target=settings.likely_target,
    )
