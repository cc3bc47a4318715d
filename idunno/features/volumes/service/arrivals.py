"""The target's part of a move: it installs the version while the old holder still serves."""

from __future__ import annotations

import asyncio
import logging
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.times import slow_link_s
from idunno.coordinator.state_machine.schema.volumes import AnswerMove, VolumeRecord
from idunno.features.volumes.core.moves import versions_using
from idunno.node.system.context import NodeContext
from idunno.scheduler.core.placement.assignments import assignment_of
from idunno.wire.calls import Actor, Role
from idunno.worker.agent import Agent
from idunno.worker.scheduler_calls import REPORT_S
from idunno.worker.trial_host import TrialHost

log = logging.getLogger("idunno.volumes")

INSTALL_S: Final = 1_800.0
"""Enough to unpack an image of many gigabytes. The time to fetch it adds to this."""


class Arrivals:
    """The moves to this node."""

    def __init__(self, node: NodeContext, agent: Agent) -> None:
        self._node, self._agent = node, agent
        self._preparing: set[str] = set()

    def check(self, volume: VolumeRecord) -> None:
        if volume.target == self._node.id and not volume.must_release and volume.model not in self._preparing:
            self._preparing.add(volume.model)
            self._agent.background.begin(self._answer(volume), f"arrival of the volume of {volume.model}")

    async def _answer(self, volume: VolumeRecord) -> None:
        node = self._node
        try:
            answer = AnswerMove(volume.model, volume.id, volume.epoch, node.id, await self._install(volume))
            await node.cluster.propose(answer, actor=Actor(node.id, Role.NODE), timeout_s=REPORT_S)
            await node.cluster.read(REPORT_S)
        except IdunnoError as error:  # the next check begins again
            log.warning("move of a volume not answered", extra={"model": volume.model, "error": str(error)})
        finally:
            self._preparing.discard(volume.model)

    async def _install(self, volume: VolumeRecord) -> str:
        """Returns why that failed, or ""."""
        versions = versions_using(self._node.machine, volume)
        if not versions or versions[0].state == "failed":
            return ""
        host = self._agent.new_host(TrialHost, assignment_of(versions[0]))
        try:
            async with asyncio.timeout(INSTALL_S + slow_link_s(sum(file.size for file in versions[0].files))):
                await host.prepare()
        except (IdunnoError, TimeoutError) as error:
            return f"{self._node.name} cannot set up version {versions[0].version}: {str(error) or 'it took too long'}"
        finally:
            await host.close()
        return ""
