"""Serves the RPCs of `idunno volume`, for a name's owners and admins."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, Final

from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, PermissionDenied
from idunno.base.ids import Index
from idunno.coordinator.state_machine.ownership import owner_of
from idunno.coordinator.state_machine.schema.commands import REPEATED_AS
from idunno.coordinator.state_machine.schema.effects import Effect, RosterChanged
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.schema.volumes import (
    CreateVolume,
    DeleteCopy,
    DeleteVolume,
    ReplaceFiles,
    RestoreVolume,
    VolumeRecord,
)
from idunno.coordinator.state_machine.volume_changes import check_creation, check_restore, kept_copy
from idunno.coordinator.state_machine.volume_replacements import check_replacement, check_reset, rollback_version
from idunno.features.discarded.service.settling import settle
from idunno.features.volumes import api
from idunno.features.volumes.core.kept_paths import name_of
from idunno.features.volumes.core.views import copy_info, state_of, volume_info
from idunno.features.volumes.service.moves import RESPONSE_S, VolumeMoves, end_of
from idunno.features.volumes.service.path_changes import path_change
from idunno.features.volumes.service.replacements import VolumeReplacements
from idunno.models.hosted.volumes import LEASE_S
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.scheduler.core.common.paging import page
from idunno.wire.calls import Actor, Call, Empty, left_s

USAGE_S: Final = 2.0
LEASE_MARGIN_S: Final = 5.0
"""For a slower clock of the removed holder, and for its process to end."""


class VolumeService:
    """Registers its handlers."""

    def __init__(self, node: NodeContext, moves: VolumeMoves, replacements: VolumeReplacements) -> None:
        self._replacements = replacements
        self._node, self._machine, self._moves = node, node.machine, moves
        self._lost_s: dict[tuple[int, int], float] = {}  # by id and epoch: when this node saw the holder removed
        node.applier.subscribe(self._follow, RosterChanged)
        node.server.register(api.VOLUMES, self._list)
        node.server.register(api.GET_VOLUME, self._get)
        node.server.register(api.GET_COPY, self._copy)
        node.server.register(api.MOVE_VOLUME, self._move)
        node.server.register(api.PATH_CHANGE, self._path_change)
        node.server.register(api.RESTORE_VOLUME, self._restore)
        node.server.register(api.PLAN_PUT, self._plan_put)
        node.server.register(api.PUT_VOLUME, self._put)
        node.server.register(api.RESET_VOLUME, self._reset)
        node.server.register(api.DELETE_COPY, self._delete_copy)
        node.server.register(api.DELETE_VOLUME, self._delete)

    async def _list(self, call: Call[api.ListVolumes]) -> api.VolumeList:
        machine, request = await self._node.cluster.read(left_s(call)), call.request
        models = sorted(one.model for one in machine.volumes.records() if request.model in ("", one.model))
        owned = (model for model in models if model > request.after and self._is_owner(call.actor, model))
        return api.VolumeList(*page(map(self._info, owned)))

    async def _get(self, call: Call[ByModel]) -> api.VolumeInfo:
        volume, usage = await self._owned(call), None
        if volume.holder is not None and state_of(self._machine, volume) in api.HELD_STATES:
            with suppress(IdunnoError):  # the size is shown as unknown
                holder = self._node.peers.to(volume.holder)
                usage = await holder.call(api.HOLDER_USAGE, call.request, timeout_s=USAGE_S)
        return self._info(volume.model, usage)

    async def _copy(self, call: Call[api.ByCopy]) -> api.StoredCopy:
        volume = await self._owned(call)
        if not call.request.copy and volume.is_written:  # else nothing was written since its last copy
            await self._copy_now(volume, left_s(call))
            volume = await self._owned(call)
        copy = kept_copy(volume, call.request.copy or volume.source)
        return api.StoredCopy(copy_info(copy, self._node.now_ms()), list(copy.files))

    async def _copy_now(self, volume: VolumeRecord, timeout_s: float) -> None:
        """Raises Conflict."""
        refusal = f"{volume.holder_name} cannot make a fresh copy"
        instead = f"`--copy {volume.source}` gets the last one" if volume.source else "see `idunno volume ls`"
        state = state_of(self._machine, volume)
        if volume.holder is None or state in api.UNREACHABLE_STATES:
            raise Conflict(f"{refusal}, because the volume is {state}: {instead}")
        try:
            await self._node.peers.to(volume.holder).call(api.HOLDER_COPY, ByModel(volume.model), timeout_s=timeout_s)
        except IdunnoError as error:
            raise Conflict(f"{refusal} ({error}): {instead}") from None

    async def _path_change(self, call: Call[api.PlannedMove]) -> api.PathChange:
        await self._owned(call)
        return await path_change(self._node, call.request)

    async def _move(self, call: Call[api.Move]) -> api.VolumeInfo:
        return await self._node.cluster.respond_at_leader(api.MOVE_VOLUME, call, partial(self._move_here, call))

    async def _move_here(self, call: Call[api.Move], timeout_s: float) -> api.VolumeInfo:
        request, end_s = call.request, _now_s() + timeout_s - RESPONSE_S
        volume = await self._owned(call)
        node = self._machine.roster.resolve(request.node).node if request.node else None
        if volume.epoch == request.epoch:
            await self._moves.begin(volume, node, call.actor)
        is_there = node is not None and node == volume.holder
        await self._moves.wait_until_open(volume.model, volume.epoch if is_there else request.epoch + 1, end_s)
        await self._moves.wait_until_serving(volume.model, end_s)
        return self._info(volume.model)

    async def _restore(self, call: Call[api.Restore]) -> api.VolumeCopyInfo:
        request, end_s = call.request, end_of(call)
        volume = await self._owned(call)
        is_retry = self._machine.recent.has(REPEATED_AS[RestoreVolume], volume.model, call.actor.name, request.request)
        is_held = state_of(self._machine, volume) in api.HELD_STATES
        if self._replacements.is_retry(call) or (is_held and not is_retry):
            return await self._restore_in_place(call, volume)
        if request.rollback:
            raise Conflict(f"no node has the files of {volume.model} now: first restore them without a rollback")
        if is_retry:
            copy = kept_copy(volume, request.copy or volume.source)
        else:
            copy = check_restore(self._machine, volume, request.copy)
        if not request.dry_run:
            await self._outlast_lease(volume, end_s)
            command = RestoreVolume(volume.model, volume.id, volume.epoch, copy.number)
            await self._node.cluster.propose(command, actor=call.actor, request=request.request, timeout_s=left_s(call))
            await self._node.cluster.read(left_s(call))
            await self._moves.wait_until_serving(volume.model, end_s)
        return copy_info(copy, self._node.now_ms())

    async def _restore_in_place(self, call: Call[api.Restore], volume: VolumeRecord) -> api.VolumeCopyInfo:
        request, model = call.request, volume.model
        if not (request.overwrite and request.copy):
            raise Conflict(
                f"{volume.holder_name} holds the volume of {model}, and may have newer files than any copy: to replace "
                f"them, choose a copy in `idunno volume show {model}`, and run `idunno volume restore {model} --copy N` "
                "(in Python, with overwrite=True)"
            )
        copy = kept_copy(volume, request.copy)
        if not self._replacements.is_retry(call):
            check_replacement(self._machine, volume)
        with_rollback = request.rollback and bool(rollback_version(self._machine, model, copy))
        if not request.dry_run:
            await self._replacements.run(call, ReplaceFiles(model, volume.id, volume.epoch, copy.number, with_rollback))
        return copy_info(copy, self._node.now_ms())

    async def _plan_put(self, call: Call[ByModel]) -> api.Layout:
        if await self._needs_volume(call):
            return api.Layout([], first_limit=self._machine.configs.of(call.request.model).volume_limit)
        volume = await self._owned(call)
        await self._replacements.check_upload(call, volume)
        return await self._replacements.holder(volume).call(api.HOLDER_LAYOUT, call.request, timeout_s=left_s(call))

    async def _put(self, call: Call[api.Put]) -> Empty:
        if await self._needs_volume(call):
            await self._create(call)
        volume = await self._owned(call)
        if not self._replacements.is_retry(call):
            await self._replacements.check_upload(call, volume)
        await self._replacements.run(call, ReplaceFiles(volume.model, volume.id, volume.epoch))
        return Empty()

    async def _needs_volume(self, call: Call[Any]) -> bool:
        """Whether an upload must first create it. Raises NotFound, Conflict, PermissionDenied."""
        await self._settle(call)
        model = call.request.model
        if self._machine.volumes.find(model) is not None or not self._is_owner(call.actor, model):
            return False
        await self._replacements.check_uploader(call, self._node.peers.to(check_creation(self._machine, model)))
        return True

    async def _create(self, call: Call[api.Put]) -> None:
        model, end_s = call.request.model, end_of(call)
        await self._node.cluster.propose(CreateVolume(model), actor=call.actor, timeout_s=left_s(call))
        volume = (await self._node.cluster.read(left_s(call))).volumes.get(model)
        await self._moves.wait_until_open(model, volume.epoch, end_s)

    async def _reset(self, call: Call[api.Reset]) -> api.Paths:
        volume, request = await self._owned(call), call.request
        names = tuple(dict.fromkeys(map(name_of, request.paths)))
        check_reset(self._machine, names)
        planned = api.Paths(request.paths, len(request.paths))
        if not self._replacements.is_retry(call):
            check_replacement(self._machine, volume)
            planned = await self._replacements.holder(volume).call(
                api.HOLDER_PLAN_RESET, request, timeout_s=left_s(call)
            )
        if not request.dry_run:
            await self._replacements.run(call, ReplaceFiles(volume.model, volume.id, volume.epoch, reset=names))
        return planned

    async def _outlast_lease(self, volume: VolumeRecord, end_s: float) -> None:
        """A removed holder may be cut off, and still serve. Its last confirmed read began before
        the removal, and so before this node saw that. Raises DeadlineExceeded."""
        self._note_losses()
        if (lost_s := self._lost_s.get((volume.id, volume.epoch))) is None:
            return
        wait_s = lost_s + LEASE_S + LEASE_MARGIN_S - _now_s()
        if _now_s() + wait_s > end_s:
            raise DeadlineExceeded(f"{volume.holder_name} may run the app for {wait_s:.0f} s more: try again then")
        await asyncio.sleep(max(0.0, wait_s))

    def _follow(self, index: Index, effect: Effect) -> None:
        self._note_losses()

    def _note_losses(self) -> None:
        lost = [(one.id, one.epoch) for one in self._machine.volumes.records() if self._machine.is_lost(one)]
        self._lost_s = {key: self._lost_s.get(key, _now_s()) for key in lost}

    async def _delete(self, call: Call[api.Delete]) -> Empty:
        await self._settle(call)
        command = DeleteVolume(call.request.model)
        await self._node.cluster.propose(
            command, actor=call.actor, request=call.request.request, timeout_s=left_s(call)
        )
        return Empty()

    async def _delete_copy(self, call: Call[api.DeleteCopy]) -> Empty:
        request = call.request
        command = DeleteCopy(request.model, request.copy)
        await self._node.cluster.propose(command, actor=call.actor, request=request.request, timeout_s=left_s(call))
        return Empty()

    async def _owned(self, call: Call[Any]) -> VolumeRecord:
        """The volume that the request names. Raises NotFound, PermissionDenied."""
        await self._settle(call)
        volume = self._machine.volumes.get(call.request.model)
        if not self._is_owner(call.actor, volume.model):
            raise PermissionDenied(f"only the owners of {volume.model} and admins may use its volume: ask one")
        return volume

    async def _settle(self, call: Call[Any]) -> None:
        """Catch up with the log. An app may also have written its first file a moment ago."""
        machine, model = await self._node.cluster.read(left_s(call)), call.request.model
        if not machine.has_volume(model) and self._is_owner(call.actor, model):
            await settle(self._node, model, left_s(call))

    def _is_owner(self, actor: Actor, model: str) -> bool:
        return self._machine.shares.allows(actor, MODEL, model, owner_of(self._machine, MODEL, model))

    def _info(self, model: str, usage: api.Usage | None = None) -> api.VolumeInfo:
        return volume_info(self._machine, self._machine.volumes.get(model), self._node.now_ms(), usage)


def _now_s() -> float:
    return asyncio.get_running_loop().time()
