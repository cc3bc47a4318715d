"""Begins a restore, upload or reset on a living holder, and follows it until the app serves."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from idunno.base.errors import Conflict, ModelFailed, PermissionDenied
from idunno.coordinator.state_machine.schema.commands import REPEATED_AS
from idunno.coordinator.state_machine.schema.volumes import ReplaceFiles, VolumeRecord
from idunno.coordinator.state_machine.state.registry_state import reason_of
from idunno.coordinator.state_machine.volume_replacements import check_replacement, check_uploader
from idunno.features.volumes import api
from idunno.features.volumes.service.moves import VolumeMoves, end_of, pause
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Caller, Empty, Role, left_s
from idunno.worker.hosting.host import ModelHost


class VolumeReplacements:
    """Each call's request has a model and a request id. `unconfined`: why this node has no
    sandbox, or ""."""

    def __init__(
        self, node: NodeContext, moves: VolumeMoves, host: Callable[[str, int], ModelHost | None], unconfined: str
    ) -> None:
        self._node, self._machine, self._moves, self._host = node, node.machine, moves, host
        self._unconfined = unconfined
        node.server.register(api.HOLDER_STARTED, self._started)
        node.server.register(api.HOLDER_CONFINED, self._confined)

    def is_retry(self, call: Call[Any]) -> bool:
        request = call.request
        return self._machine.recent.has(REPEATED_AS[ReplaceFiles], request.model, call.actor.name, request.request)

    async def check_upload(self, call: Call[Any], volume: VolumeRecord) -> None:
        """Raises Conflict, PermissionDenied."""
        check_replacement(self._machine, volume)
        await self.check_uploader(call, self.holder(volume))

    async def check_uploader(self, call: Call[Any], holder: Caller) -> None:
        """Raises PermissionDenied."""
        check_uploader(self._machine, call.request.model, call.actor)
        if not call.actor.may(Role.ADMIN):
            await holder.call(api.HOLDER_CONFINED, Empty(), timeout_s=left_s(call))

    async def run(self, call: Call[Any], command: ReplaceFiles) -> None:
        """Raises Conflict, NotFound, ModelFailed, DeadlineExceeded."""
        model, request, end_s = command.model, call.request.request, end_of(call)
        await self._node.cluster.propose(command, actor=call.actor, request=request, timeout_s=left_s(call))
        await self._node.cluster.read(left_s(call))
        while not self._has_ended(self._machine.volumes.get(model), request):
            await pause(model, end_s)
        while len(self._machine.volume_versions(model)) > 1:
            await pause(model, end_s)
        if command.with_rollback and (failed := self._machine.registry.pending(model)) is not None:
            raise ModelFailed(f"the files are in place, but version {failed.version} has failed: {reason_of(failed)}")
        await self._moves.wait_until_serving(model, end_s)
        holder = self.holder(self._machine.volumes.get(model))
        await holder.call(api.HOLDER_STARTED, ByModel(model), timeout_s=left_s(call))

    def holder(self, volume: VolumeRecord) -> Caller:
        """Raises Conflict."""
        if volume.holder is None:
            raise Conflict(f"no node holds the volume of {volume.model}: see `idunno volume show {volume.model}`")
        return self._node.peers.to(volume.holder)

    def _has_ended(self, volume: VolumeRecord, request: str) -> bool:
        """Raises Conflict if it has failed, or cannot go on."""
        replacement, show = volume.replacement, f"see `idunno volume show {volume.model}`"
        if replacement is None or replacement.request != request:
            raise Conflict(f"another command has changed the volume of {volume.model} meanwhile: {show}")
        if replacement.error:
            raise Conflict(f"replacing the files of {volume.model} has failed; {replacement.error}")
        if volume.open_replacement is None:
            return True
        if volume.is_missing or volume.holder not in self._machine.roster.present_nodes():
            raise Conflict(
                f"the volume on {volume.holder_name} is away; its files are replaced when it is back: {show}"
            )
        return False

    # -- on the holder -----------------------------------------------------------------------------

    async def _started(self, call: Call[ByModel]) -> Empty:
        model, end_s = call.request.model, end_of(call)
        await self._node.cluster.read(left_s(call))
        host = self._host(model, self._machine.registry.get(model).version)
        while host is not None and host.state != "closed" and not await host.prove(must_load=True):
            if host.state == "failed":
                raise ModelFailed(
                    f"the files are in place, but {model} fails with them: {host.error}; "
                    f"`idunno volume show {model}` lists the copy of the earlier ones"
                )
            await pause(model, end_s)
        return Empty()

    async def _confined(self, call: Call[Empty]) -> Empty:
        if self._unconfined:
            raise PermissionDenied(f"{self._node.name} has no sandbox, so only admins may give its apps files: ask one")
        return Empty()
