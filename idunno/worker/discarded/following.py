"""Records what a process's folder needs to become a set, and for its kept files to be found."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.machine_state import MODEL_PY
from idunno.coordinator.state_machine.schema.records import ModelRecord
from idunno.ipc.control import WORKING_FOLDER, Load, Loaded
from idunno.ipc.masking import Mask
from idunno.models.hosted.web import WEB
from idunno.models.kinds.launch import Launch
from idunno.models.kinds.run_files import RunFiles
from idunno.sandbox.host.sandboxes import Sandbox
from idunno.worker.discarded.folders import SetFolder
from idunno.worker.discarded.processes import AppProcess
from idunno.worker.discarded.records import SetRecord, guardian_of, new_name
from idunno.worker.discarded.sets import DiscardedSets
from idunno.worker.hosting.own_folder import WriteFollower, Writes
from idunno.worker.processes.runner import ProcessRole, Runner
from idunno.worker.storage.stored_files import on_disk

READ_S: Final = 30.0


class Follower(WriteFollower):
    """Follows web apps, `model.py`, and all that has a volume."""

    def __init__(self, sets: DiscardedSets, cluster: Log) -> None:
        self._sets, self._cluster, self._machine = sets, cluster, cluster.machine

    async def follow(self, runner: Runner, sandbox: Sandbox, request: Load, role: ProcessRole, mask: Mask) -> Writes:
        may_write = request.runtime in (WEB, MODEL_PY) and (role.is_writable or sandbox.container is not None)
        if sandbox.volume is None and (role.is_private or not may_write):
            return Writes()
        if (version := await self._version(role)) is None:
            if sandbox.volume is not None:
                raise InvalidArgument("the version was removed while it started: see `idunno models`")
            return Writes()
        launch = await on_disk(lambda: _launch_in(request.folder))
        record = self._new_record(version, sandbox, launch)
        path = Path(sandbox.folder.path if sandbox.container is None else sandbox.container.folder)
        process = AppProcess(record, SetFolder(path), runner, sandbox, mask, is_web=request.runtime == WEB)
        working = None if record.in_container else str(Path(WORKING_FOLDER, launch.directory))
        await on_disk(partial(sandbox.folder.use, partial(process.folder.before_load, working)))
        writes = _Writes(self._sets, process, is_model_py=request.runtime == MODEL_PY)
        if sandbox.volume is not None:  # before any kept file moves in
            await writes.register()
        return writes

    async def _version(self, role: ProcessRole) -> ModelRecord | None:
        """None: it was removed."""
        if self._machine.registry.version(role.model, role.version) is None:  # the scheduler may be ahead
            await self._cluster.read(READ_S)
        return self._machine.registry.version(role.model, role.version)

    def _new_record(self, version: ModelRecord, sandbox: Sandbox, launch: Launch) -> SetRecord:
        volume, in_container = sandbox.volume, sandbox.container is not None
        return SetRecord(
            name=new_name(version.model, version.version) if volume is None else volume.process,
            model=version.model,
            version=version.version,
            cluster=self._machine.roster.cluster,
            request=version.request,
            loaded_ns=time.time_ns(),
            in_container=in_container,
            guarded_by=guardian_of(version),
            has_data=False,
            home="" if in_container else Path(sandbox.folder.path).name,
            is_stateless=launch.engine is not None,
            lent_by="" if volume is None else volume.folder_name,
        )


class _Writes(Writes):
    def __init__(self, sets: DiscardedSets, process: AppProcess, *, is_model_py: bool) -> None:
        assert process.sandbox is not None
        assert process.runner is not None
        self._sets, self._process, self._is_model_py = sets, process, is_model_py
        self._sandbox, self._runner = process.sandbox, process.runner

    async def register(self) -> None:
        """From now on, its folder becomes a set, even if the node is killed. Raises DiskFailed."""
        process, sandbox = self._process, self._sandbox
        self._sets.processes[process.record.name] = process
        sandbox.before_removal.append(partial(self._sets.on_exit, process))
        await on_disk(partial(sandbox.folder.use, partial(process.folder.mark, process.record)))

    async def on_loaded(self, loaded: Loaded) -> bool:
        process, volume = self._process, self._sandbox.volume
        if not self._runner.alive:  # it has served nothing, and its folder may be gone
            return False
        if volume is not None and self._sets.before_baseline is not None:
            await self._sets.before_baseline(process.record.model)
        has_written = await process.folder.after_load(None if volume is None else Path(volume.files).parent)
        has_several = self._is_model_py and loaded.signature is not None and loaded.signature.processes > 1
        is_stateless = process.record.is_stateless or has_several
        process.record = replace(process.record, loaded_ns=time.time_ns(), is_stateless=is_stateless)
        if volume is None and self._runner.alive:
            await self.register()
        process.has_loaded = True
        self._sets.on_change(process.record.model)
        await self._sets.keeper.before_serving(process)
        return has_written and self._is_model_py and volume is None and not is_stateless

    async def unsaved(self) -> list[str]:
        return await self._sets.keeper.refused_files(self._process)


def _launch_in(folder: str) -> Launch:
    try:
        return RunFiles.in_folder(Path(folder)).launch
    except InvalidArgument:  # its load reports that
        return Launch()
