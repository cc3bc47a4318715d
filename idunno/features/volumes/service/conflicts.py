"""Has the holder compare a version with the files that the app keeps, and plan a reset."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from idunno.base.errors import Conflict, IdunnoError, NotFound, PermissionDenied
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.reading import check_read
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, ModelFile
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.volume_replacements import RESET_PATHS_MAX
from idunno.features.volumes import api
from idunno.features.volumes.core.kept_paths import name_of, path_of
from idunno.features.volumes.core.views import state_of
from idunno.features.volumes.core.words import conflicts_in_words, some_paths
from idunno.features.volumes.service.moves import RESPONSE_S, end_of, pause
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import DeployModel, FileVersion
from idunno.wire.calls import Actor, Call, left_s

if TYPE_CHECKING:
    from idunno.node.services.held_volumes import HeldVolumes
    from idunno.worker.volumes.holding import Holding


class VolumeConflicts:
    """Registers its handlers. `held`: None on a node that runs no users' code."""

    def __init__(self, node: NodeContext, held: HeldVolumes | None) -> None:
        self._node, self._machine, self._held = node, node.machine, held
        node.server.register(api.CONFLICTS, self._conflicts)
        node.server.register(api.HOLDER_CONFLICTS, self._compare)
        node.server.register(api.HOLDER_PLAN_RESET, self._plan_reset)

    async def check_deploy(self, request: DeployModel, actor: Actor, timeout_s: float) -> None:
        """For a deployer who has not compared the files. Raises Conflict, PermissionDenied."""
        model = request.model
        conflicts = await self._ask_holder(api.Compare(model, files=request.files), actor, timeout_s)
        if effect := conflicts_in_words(model, "the new version", conflicts):
            raise Conflict(f"this would leave {effect}: confirm it with `--yes`, in release 0.9.0 or later")

    async def _conflicts(self, call: Call[api.Compare]) -> api.Paths:
        await self._node.cluster.read(left_s(call))
        return await self._ask_holder(call.request, call.actor, left_s(call))

    async def _ask_holder(self, request: api.Compare, actor: Actor, timeout_s: float) -> api.Paths:
        machine, model = self._machine, request.model
        volume, serving = machine.volumes.find(model), machine.registry.find(model)
        if volume is None or volume.holder is None or not machine.has_volume(model):
            return api.Paths()
        # No version starts on a volume that is away or lost, and a deploy says why.
        if serving is None or serving.before == NEVER_SERVED or state_of(machine, volume) in ("away", "lost"):
            return api.Paths()
        if not machine.shares.allows(actor, MODEL, model, owner_of(machine, MODEL, model)):
            raise PermissionDenied(f"only the owners of {model} and admins may use its volume: ask one")
        for file in request.files:
            check_read(file.name, actor, machine)
        try:
            holder = self._node.peers.to(volume.holder)
            return await holder.call(api.HOLDER_CONFLICTS, request, timeout_s=max(1.0, timeout_s - RESPONSE_S))
        except IdunnoError as error:  # a confirmed deploy may be what fixes the app
            return api.Paths(error=str(error))

    # -- on the holder -----------------------------------------------------------------------------

    async def _compare(self, call: Call[api.Compare]) -> api.Paths:
        from idunno.worker.volumes.conflicts import conflicts_of  # it would slow the start of every node

        request, holding = call.request, await self._holding(call)
        old = self._files_of(request.model, request.old or self._machine.registry.get(request.model).version)
        new = self._files_of(request.model, request.new) if request.new else tuple(map(self._stored, request.files))
        return _paths(await conflicts_of(holding, old, new))

    async def _plan_reset(self, call: Call[api.Reset]) -> api.Paths:
        from idunno.worker.storage.helper import helper_for

        model, names = call.request.model, list(dict.fromkeys(map(name_of, call.request.paths)))
        async with helper_for((await self._holding(call)).folder.path) as helper:
            unknown, planned, count = await helper.call("plan_reset", names, RESET_PATHS_MAX)
        if unknown:
            raise NotFound(
                f"{model} keeps no file of its own at {some_paths(_paths(unknown))}, so nothing is reset: "
                f"`idunno volume get {model} FOLDER` shows its files; name one in the working directory by its "
                "relative path, and change one in a path of `--volume` with `volume put`"
            )
        return replace(_paths(planned), count=count)

    async def _holding(self, call: Call[api.Compare] | Call[api.Reset]) -> Holding:
        """Waits until the volume is open here. Raises NotFound, DeadlineExceeded."""
        model, end_s = call.request.model, end_of(call)
        await self._node.cluster.read(left_s(call))
        while self._held is not None and self._machine.volumes.get(model).holder == self._node.id:
            if (holding := self._held.opened(model)) is not None:
                return holding
            await pause(model, end_s)
        raise Conflict(f"the volume of {model} has moved meanwhile: try again")

    def _files_of(self, model: str, version: int) -> tuple[ModelFile, ...]:
        if (record := self._machine.registry.version(model, version)) is None:
            raise NotFound(f"version {version} of {model} is not kept: see `idunno models {model}`")
        return record.files

    def _stored(self, file: FileVersion) -> ModelFile:
        stored = self._machine.namespace.version(file.name, file.version)
        return ModelFile(file.path, file.name, file.version, stored.size, stored.blocks)


def _paths(names: list[str]) -> api.Paths:
    """A file's name need not be UTF-8, but a response must."""
    paths = [path_of(name).encode(errors="replace").decode() for name in names[:RESET_PATHS_MAX]]
    return api.Paths(paths, len(names))
