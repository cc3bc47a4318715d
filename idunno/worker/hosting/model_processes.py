# The processes of one model version: starts them, loads the model, and decides on their threads.
#
# Rule 1: Memory and the model's state are the host's business (host.py).
# Rule 2: Some code refuses the symbolic links of a writable folder. If release 0.4.0 could have
#         served the version, a failed load is repeated in the read-only folder, which has none.
from __future__ import annotations

import dataclasses
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.ipc.control import Load, Loaded
from idunno.models.hosted.devices import NO_CARDS, Cards, DeviceUse, Gpu
from idunno.models.hosted.web import WEB
from idunno.models.kinds import kind
from idunno.models.kinds.interface import Kind
from idunno.models.signature import Signature, takes_frame
from idunno.models.timeouts import LOAD_S
from idunno.sandbox.host.port_claims import keyless_ports
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.core.cores import Cores
from idunno.worker.core.idle_models import PLAIN, Spare
from idunno.worker.core.process_spec import NO_SETTINGS, PLAIN_PROCESS, ProcessSettings, ProcessSpec
from idunno.worker.hosting.model_code import ModelCode
from idunno.worker.hosting.runner import ModelDied, ProcessRole, Runner
from idunno.worker.hosting.standby import Standby
from idunno.worker.hosting.volume_access import VolumeAccess
from idunno.worker.hosting.warm_runners import WarmRunners
from idunno.worker.storage.signatures import StoredSignature
from idunno.worker.storage.working_folder import COPIED_BYTES_MAX

MEASURE_MS: Final = 1_000
"""Minimum interval between measurements of a process's memory or cores."""
CODE_KINDS: Final = ("python", "mlflow")
"""They name no libraries, but often wrap a table model."""


class ModelProcesses:
    """`on_exit` is called on any exit of a process, with whether it had online requests."""

    def __init__(
        self,
        assignment: Assignment,
        runners: WarmRunners,
        cores: Cores,
        on_exit: Callable[[Runner, bool], None],
        volumes: VolumeAccess | None = None,
        standby: Standby | None = None,
    ) -> None:
        self.standby = standby or Standby()
        self._volumes = volumes or VolumeAccess()
        self._assignment, self._runners, self._cores, self._on_exit = assignment, runners, cores, on_exit
        self._key = assignment.model, assignment.version
        self.count = 0  # busy and starting ones included
        self.is_single = assignment.has_one_process  # as in the latest assignment
        self.idle: list[Runner] = []
        self.signatures: dict[Runner, Signature] = {}  # the one that each process uses
        self.threads: dict[Runner, int] = {}  # that each was loaded with; a standby is not listed
        self.threads_variable = ""  # of the last load, as in control.Loaded
        self.chosen_threads = 0  # for all of them, by threads/tuner.py; 0: as in core/cores.py
        self.spare: Spare | None = None  # what has the imports for the first process; None: nothing
        self.load_ms = 0  # of the last load, as in control.Loaded
        self.device: DeviceUse | None = None  # likewise
        self._main: Runner | None = None  # the process that may use all cores
        self._limit = 0  # as in Signature.processes
        self._cores_used, self._cores_at_ms = 0.0, 0  # by the main process
        self._spec, self._code = PLAIN_PROCESS, ModelCode()
        self._is_writable = self._may_fall_back = False

    def set_up(self, of_kind: Kind, spec: ProcessSpec, code: ModelCode) -> None:
        """Each load gives `spec` its GPU and the current settings, with their ports from `code`."""
        self._spec, self._code = spec, code
        on_gpu = self._assignment.needs.gpu
        if of_kind.one_process or on_gpu:
            self._cores = self._cores.for_one_process()
        if of_kind.libraries and spec.fits_spare and not spec.settings.ports and not on_gpu:
            threads = self._cores.threads_of_next(0.0, is_first=True)
            self.spare = Spare(of_kind.name, spec.environment, threads) if of_kind.runs_code else PLAIN

    def choose_layout(self, of_kind: Kind, files: Sequence[ModelFile]) -> None:
        """A model without sources has no use for a writable folder, and loads faster without."""
        has_sources = of_kind.runs_code and any(file.path.endswith(".py") for file in files)
        self._is_writable = self._assignment.is_writable and has_sources
        has_links = self._is_writable and sum(file.size for file in files) > COPIED_BYTES_MAX
        self._may_fall_back = has_links and of_kind.name != WEB and not self._assignment.access

    def maximum(self, now_ms: int) -> int:
        """The number of processes that fill the worker's cores, or that model.toml allows."""
        if self.is_single or self._cores.slots == 1 or self._volumes.is_needed(self._key):
            return 1
        if self.chosen_threads:
            return min(self._cores.slots // self.chosen_threads, self.limit)
        runner, is_due = self._main, not self._cores_used or now_ms >= self._cores_at_ms + MEASURE_MS
        if not self._cores.threads and runner is not None and self.count == 1 and runner.alive and is_due:
            self._cores_used, self._cores_at_ms = runner.cores_used or self._cores_used, now_ms
        return min(self._cores.processes(self._cores_used), self.limit)

    @property
    def limit(self) -> int:
        """The most processes that model.toml and the worker's slots allow."""
        return self._limit or self._cores.slots

    def with_other_threads(self) -> list[Runner]:
        """The processes that lack `chosen_threads`."""
        return [runner for runner, threads in self.threads.items() if self.chosen_threads not in (0, threads)]

    def choose_threads(self, threads: int) -> None:
        """One process with all cores is how every model starts, so that ends the choice."""
        if self.chosen_threads or threads < self._cores.slots or threads not in self.threads.values():
            self.chosen_threads = threads
        if threads == self._cores.slots and self.count == 1 and not self.with_other_threads():
            self.drop_choice()

    def drop_choice(self) -> None:
        """Leave the threads of further processes to core/cores.py again."""
        if self.chosen_threads:
            self.chosen_threads = 0
            # Only a lone process is measured.
            self._cores_used = max(self.threads.values()) if len(self.threads) > 1 else 0.0
            self._main = max(self.threads, key=self.threads.__getitem__, default=None)

    def last_request_ms(self) -> int:
        """When one of them last received an online request; 0: never."""
        return int(max((runner.last_request_s for runner in self.signatures), default=0.0) * 1000)

    def memory_bytes(self) -> int:
        return sum(runner.memory_bytes for runner in self.signatures)

    def pop_least_needed(self) -> Runner:
        """Take an idle process, the main one last."""
        runner = min(self.idle, key=lambda one: (one is self._main, one.last_request_s))
        self.idle.remove(runner)
        return runner

    def take_for_task(self, runner: Runner) -> Runner:
        """Take this idle process. Beside others, the main one gets only its share of threads."""
        self.idle.remove(runner)
        shares = runner is self._main and self.count > len(self.idle) + 1
        runner.task_threads = self._cores.threads_of_next(self._cores_used, is_first=False) if shares else 0
        return runner

    def forget(self, runner: Runner) -> None:
        """The caller closes it."""
        self.count -= 1
        self.signatures.pop(runner, None)
        self.threads.pop(runner, None)

    @property
    def may_have_standby(self) -> bool:
        """Whether another process would be slow to start, and its load can have no effect."""
        spec, runtime = self._spec, self._assignment.runtime
        may_take_tables = bool(kind(runtime).libraries) or runtime in CODE_KINDS
        is_closed = spec.fits_spare and not spec.settings.has_effects and not self._code.unconfined
        may_grow = self._cores.slots > 1 and not self.is_single
        return self._runners.is_on and bool(spec.environment) and may_take_tables and is_closed and may_grow

    def begin_standby(self, folder: str, first_load: Callable[[], Awaitable[None]]) -> None:
        """It runs the model's code only after `first_load`, and only if the model takes tables:
        others mostly fill the cores with threads."""
        spec, runtime = self._spec, self._assignment.runtime
        threads = self._cores.threads_of_next(1.0, is_first=False)
        # Libraries may read variables at their import, and every load of an MLflow model sets one.
        imports_early = spec.settings == NO_SETTINGS and runtime != "mlflow"

        async def load(runner: Runner) -> Signature | None:
            if imports_early:
                await runner.prepare(runtime, threads)
            await first_load()
            signature = next(iter(self.signatures.values()), None)
            if signature is None or self._limit == 1 or not (kind(runtime).libraries or takes_frame(signature)):
                return None
            if imports_early and signature.variables:  # the folder sets some
                return None
            request = _with_settings(Load(folder, runtime, threads, signature), spec.settings, self._key[0])
            role = ProcessRole(*self._key, is_writable=self._is_writable, settings=spec.settings, is_standby=True)
            loaded = await runner.load(request, role, timeout_s=LOAD_S)
            await runner.self_test(timeout_s=LOAD_S)  # a first call imports and compiles
            return loaded.signature

        self.standby.begin(self._key, (spec, threads), partial(self._runners.take, spec), load)

    async def load(
        self,
        folder: str,
        signature: Signature | None,
        stored: StoredSignature,
        gpu: Gpu | None,
        settings: ProcessSettings = NO_SETTINGS,
        *,
        is_private: bool,
        replaces: Runner | None = None,
        cards: Cards = NO_CARDS,
    ) -> Runner:
        """One more process with the model. It is not added to `idle`. It gets the threads of the
        one that it `replaces`."""
        spec = dataclasses.replace(self._spec, gpu=gpu, settings=settings, cards=cards)
        if self.count and not is_private and (standby := await self._activate_standby(spec, signature)) is not None:
            return standby
        self.count += 1
        runner: Runner | None = None
        if self.is_single or settings.volumes:
            self.drop_choice()
        is_heir = replaces is not None and (replaces is self._main or self.is_single)
        is_first = is_heir or self.count == 1
        threads = self.chosen_threads or self._cores.threads_of_next(self._cores_used, is_first=is_first)
        assignment, claims = self._assignment, ExitStack()

        async def load_into(runner: Runner, *, check_batching: bool, is_writable: bool = self._is_writable) -> Loaded:
            request = Load(folder, assignment.runtime, threads, signature, check_batching)
            is_writable = is_writable or bool(settings.volumes and not spec.image)  # for the links
            role = ProcessRole(assignment.model, assignment.version, is_private, is_writable, settings)
            if spec.fetched is not None:
                role = dataclasses.replace(role, fetched=spec.fetched)
                request = replace(request, offline=dict(spec.fetched.variables))
            runner.on_exit = partial(self._on_exit, runner)
            return await runner.load(_with_settings(request, settings, self._key[0]), role, timeout_s=LOAD_S)

        try:
            if settings.links:
                spec = dataclasses.replace(spec, caller=assignment.model)
            if settings.ports:
                network = claims.enter_context(self._code.granted_network(assignment, settings.ports))
                spec = dataclasses.replace(spec, network=network)
            runner = await self._take(spec)
            try:
                loaded = await load_into(runner, check_batching=True)
            except ModelDied:
                if signature is not None:
                    raise
                # Synthetic rows may have killed the process; real ones might not.
                await runner.close()
                runner = await self._take(spec)
                loaded = await load_into(runner, check_batching=False)
            except ModelFailed as error:
                if not self._may_fall_back or settings.volumes or not runner.alive:
                    raise
                await runner.close()
                runner = await self._take(spec)
                try:
                    loaded = await load_into(runner, check_batching=True, is_writable=False)
                except ModelFailed:
                    raise error from None
                self._is_writable = False
        except BaseException:
            self.count -= 1
            with claims:
                if runner is not None:
                    await runner.close()
            raise
        release_at_exit(runner, claims)
        if is_heir:
            self._main = runner
        self.load_ms = loaded.took_ms
        self.device = loaded.device
        self.threads[runner], self.threads_variable = threads, loaded.threads_variable
        if loaded.signature is not None:
            self.signatures[runner] = stored.with_digest(loaded.signature)
            self._limit = loaded.signature.processes
        return runner

    async def settle(self, runner: Runner, signature: Signature | None) -> None:
        """Give the process this signature, if it uses another."""
        if signature is not None and self.signatures.get(runner) != signature:
            await runner.settle(signature, timeout_s=LOAD_S)
            self.signatures[runner] = signature

    async def _activate_standby(self, spec: ProcessSpec, signature: Signature | None) -> Runner | None:
        """The standby as one more process, if it has the settings and threads that one needs."""
        if signature is None:
            return None
        threads = self._cores.threads_of_next(self._cores_used, is_first=False)
        self.count += 1  # it may still be loading
        try:
            runner = await self.standby.take(self._key, (spec, threads), signature)
        finally:
            self.count -= 1
        if runner is None:
            return None
        self.count += 1
        self.signatures[runner] = signature
        runner.on_exit = partial(self._on_exit, runner)
        runner.activate(signature)
        return runner

    async def _take(self, spec: ProcessSpec) -> Runner:
        is_first = self.count == 1 and spec.gpu is None
        if spec.settings.volumes:
            runner = await self._volumes.start(self._key, spec, self._runners.take)
        else:  # further ones have fewer threads than the spare
            runner = await self._runners.take(spec, self.spare if is_first else None)
        if is_first:
            self._main = runner
        return runner


def release_at_exit(runner: Runner, claims: ExitStack) -> None:
    """Close `claims` when the process exits, before anything else hears of that."""
    then = runner.on_exit

    def on_exit(had_requests: bool) -> None:
        claims.close()
        then(had_requests)

    runner.on_exit = on_exit
    if not runner.alive:
        claims.close()


def _with_settings(request: Load, settings: ProcessSettings, model: str) -> Load:
    return replace(
        request,
        has_effects=bool(settings.ports or settings.links),
        volume_paths=settings.volumes,
        secrets=dict(settings.secrets),
        name_secrets=dict(settings.name_secrets),
        variables=dict(settings.variables),
        health=settings.health,
        timeouts=settings.timeouts,
        hosts=settings.hosts,
        model=model,
        keyless_ports=keyless_ports(),
        likely_target=settings.likely_target,
    )
