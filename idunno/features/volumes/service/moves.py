"""Begins planned moves on the leader, and follows them. Their state is in the log."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final

from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, ModelFailed, NotLeader
from idunno.base.ids import Index, NodeId
from idunno.base.tasks import is_set_within, until_beat_s
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema.effects import Effect, ModelChanged
from idunno.coordinator.state_machine.schema.records import ModelRecord, deployer_of
from idunno.coordinator.state_machine.schema.volumes import AnswerMove, MoveVolume, VolumeRecord
from idunno.coordinator.state_machine.state.registry_state import reason_of
from idunno.features.volumes.api import UNREACHABLE_STATES
from idunno.features.volumes.core import moves
from idunno.features.volumes.core.views import state_of
from idunno.features.volumes.service.arrivals import Arrivals
from idunno.node.system.context import NodeContext
from idunno.scheduler.leader.leader import SchedulerLeader
from idunno.scheduler.state import gpu_room
from idunno.wire.calls import Actor, Call, Role, left_s

log = logging.getLogger("idunno.volumes")

CHECK_S: Final = 1.0
WAIT_S: Final = 0.1  # while a user waits
RESPONSE_S: Final = 1.0
"""A wait ends this much before its call, so that the caller learns what it waited for."""
PROPOSE_S: Final = 10.0
RETRY_S: Final = 60.0
"""The pause after a move that failed, since each attempt may stop the app."""


class VolumeMoves:
    """Every node runs `check_for_ever`, which sleeps while the cluster has no volume."""

    def __init__(self, node: NodeContext, leading: Callable[[], SchedulerLeader | None], arrivals: Arrivals) -> None:
        self._node, self._machine, self._leading, self._arrivals = node, node.machine, leading, arrivals
        self._system = Actor(node.id, Role.NODE)
        self._changed = asyncio.Event()
        self._retry_s: dict[int, float] = {}  # by volume: when a failed move may be tried again
        node.applier.subscribe(self._follow, ModelChanged)

    async def check_for_ever(self) -> None:
        while True:
            self._changed.clear()
            self._retry_s = {one: at_s for one, at_s in self._retry_s.items() if at_s > _now_s()}
            for volume in self._machine.volumes.records():
                self._arrivals.check(volume)
                if self._leading() is not None:
                    await self._decide(volume)
            if self._machine.volumes.records():
                await is_set_within(self._changed, until_beat_s(CHECK_S))
            else:
                await self._changed.wait()

    async def begin(self, volume: VolumeRecord, node: NodeId | None, actor: Actor, reason: str = "") -> None:
        """`node`: None for the best one. Raises Conflict, NotLeader."""
        refusal = f"the volume of {volume.model} cannot move"
        if (state := state_of(self._machine, volume)) in UNREACHABLE_STATES:
            raise Conflict(f"{refusal}, because it is {state}: see `idunno volume show {volume.model}`")
        targets, node = self._targets(volume), node or volume.target
        if node is None and not targets:
            raise Conflict(f"{refusal}, because no other node can run the model: add one, or see `idunno members`")
        if node is not None and node not in (*targets, volume.holder):
            name = self._machine.roster.name(node)
            raise Conflict(f"{refusal} to {name}, which is down or cannot run the model: see `idunno members`")
        command = MoveVolume(volume.model, volume.id, volume.epoch, node or targets[0], reason)
        await self._node.cluster.propose(command, actor=actor, timeout_s=PROPOSE_S)

    async def move_all_from(self, node: NodeId, models: tuple[str, ...], timeout_s: float) -> None:
        """For a node that leaves. An earlier leader may have begun to move the volumes of `models`,
        so this waits for them too. Raises as `begin` and `wait_until_open` do."""
        end_s = _now_s() + timeout_s
        while held := self._machine.volumes.held_by(node):
            await self.begin(held[0], None, self._system, f"{held[0].holder_name} leaves")
            await self.wait_until_open(held[0].model, held[0].epoch + 1, end_s)
        for model in models:
            if volume := self._machine.volumes.find(model):
                await self.wait_until_open(model, volume.epoch, end_s)

    async def wait_until_open(self, model: str, epoch: int, end_s: float) -> None:
        """Until this epoch is open. Raises Conflict, NotFound, DeadlineExceeded."""
        show = f"see `idunno volume show {model}`"
        while (volume := self._machine.volumes.get(model)).epoch < epoch or not volume.is_open:
            if volume.epoch < epoch and volume.target is None:
                why = volume.move_error or "a user has called the move off"
                raise Conflict(f"the volume of {model} stays on {volume.holder_name}: {why}; {show}")
            if volume.epoch > epoch or (volume.epoch == epoch and volume.error):
                raise Conflict(f"the new holder could not open the volume of {model}, so others are tried: {show}")
            await pause(model, end_s)

    async def wait_until_serving(self, model: str, end_s: float) -> None:
        """Raises ModelFailed, Conflict, NotFound, DeadlineExceeded."""
        while (serving := self._machine.registry.get(model)).state != "deployed" and not serving.unloaded_by:
            if serving.state == "failed":
                raise ModelFailed(f"the volume is in place, but {model} has failed: {reason_of(serving)}")
            if why := self._obstacle(serving):
                raise Conflict(f"{model} does not serve yet, because {why}; see `idunno volume show {model}`")
            await pause(model, end_s)

    def _obstacle(self, serving: ModelRecord) -> str:
        volume = self._machine.volumes.get(serving.model)
        if volume.error and not volume.is_open:
            return f"{volume.holder_name} cannot open its volume: {volume.error}"
        return fitting.why_volume_is_away(self._machine, serving.model) or fitting.why_none(
            self._machine.roster, serving
        )

    def _follow(self, index: Index, effect: Effect) -> None:
        if isinstance(effect, ModelChanged) and self._machine.volumes.find(effect.model) is not None:
            self._changed.set()

    async def _decide(self, volume: VolumeRecord) -> None:
        if (volume.error or volume.move_error) and volume.id in self._retry_s and volume.target is None:
            return
        try:
            if volume.target is not None and (why := moves.why_call_off(self._machine, volume)):
                answer = AnswerMove(volume.model, volume.id, volume.epoch, volume.target, why)
                await self._node.cluster.propose(answer, actor=self._system, timeout_s=PROPOSE_S)
            elif (why := moves.why_move(self._machine, volume, self._able)) and self._targets(volume):
                self._retry_s[volume.id] = _now_s() + RETRY_S
                await self.begin(volume, None, self._system, why)
        except IdunnoError as error:  # the next check decides again
            log.warning("volume not moved", extra={"model": volume.model, "error": str(error)})

    def _targets(self, volume: VolumeRecord) -> list[NodeId]:
        machine = self._machine
        targets = moves.targets(machine, volume, self._able, self._node.now_ms())
        on_gpus = [version for version in machine.volume_versions(volume.model) if version.needs.gpus]
        return [node for node in targets if all(gpu_room.has_room(machine, version, [node]) for version in on_gpus)]

    def _able(self, version: ModelRecord) -> list[NodeId]:
        if (leading := self._leading()) is None:
            raise NotLeader("this node is not the scheduler yet")
        return leading.holders.able(version, deployer_of(version))


def end_of(call: Call[Any]) -> float:
    """When its waits end, by the loop's clock."""
    return _now_s() + left_s(call) - RESPONSE_S


async def pause(model: str, end_s: float) -> None:
    if _now_s() + WAIT_S >= end_s:
        raise DeadlineExceeded(
            f"the volume of {model} is not ready yet; the work goes on: see `idunno volume show {model}`"
        )
    await asyncio.sleep(WAIT_S)


def _now_s() -> float:
    return asyncio.get_running_loop().time()
