"""Asks the log to give a name a volume for the data of a process or set.

Rule 1: The first data that the log accepts wins. So data that has had to wait is first compared
        with what the other nodes have.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container
from typing import Final, NamedTuple

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, NotFound
from idunno.base.ids import NodeId
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.machine_state import MachineState, is_stateful
from idunno.coordinator.state_machine.schema.records import NEVER_SERVED, counts_of
from idunno.coordinator.state_machine.schema.volumes import KeepFiles
from idunno.models.hosted.volumes import KEEPS_SINCE
from idunno.wire.calls import Actor, Role
from idunno.worker.discarded.records import SetRecord, first_among, version_of

PROPOSE_S: Final = 10.0
REFUSED_S: Final = 60.0
FAILED_S: Final = 1.0
"""When an offer is repeated, unless the model or the cluster's version changes first."""
SECOND: Final = "its volume has the files of another process"
OUTRANKED: Final = "another process with data has run for longer"


class _Answer(NamedTuple):
    state: object  # of the model at that time
    retry_s: float
    has_failed: bool  # the log has neither accepted nor refused it


def is_wanted(machine: MachineState, record: SetRecord) -> bool:
    """Whether its data belongs into a volume."""
    serving = machine.registry.find(record.model)
    if serving is None or record.is_stateless or machine.configs.of(record.model).ephemeral:
        return False
    versions = (serving, version_of(machine, record) or serving)
    return all(is_stateful(one.runtime, one.replication, counts_of(one)) for one in versions)


def _competes(machine: MachineState, record: SetRecord) -> bool:
    version = version_of(machine, record)
    has_served = version is not None and version.before != NEVER_SERVED
    is_offered = record.has_data and not (record.is_gone or record.lent_by) and record.awaits_volume is not False
    is_pending = version is machine.registry.pending(record.model)
    return bool(is_offered) and has_served and not is_pending and is_wanted(machine, record)


class Offers:
    """Those of one node."""

    def __init__(self, node: NodeId, cluster: Log, wall_ms: Callable[[], int]) -> None:
        self._node, self._cluster, self._machine, self._wall_ms = node, cluster, cluster.machine, wall_ms
        self.everywhere: Callable[[str], Awaitable[list[SetRecord]]] | None = None
        """Returns the records of a model's processes and sets on all nodes that respond."""
        self._answers: dict[str, _Answer] = {}
        self._now_s = asyncio.get_running_loop().time

    def is_due(self, record: SetRecord) -> bool:
        last = self._answers.get(record.name)
        return last is None or last.state != self._state(record.model) or self._now_s() >= last.retry_s

    def has_failed(self, record: SetRecord) -> bool:
        """Whether its last offer got no answer, as without a leader."""
        return (last := self._answers.get(record.name)) is not None and last.has_failed

    def forget_all_but(self, names: Container[str]) -> None:
        self._answers = {name: one for name, one in self._answers.items() if name in names}

    async def offer(self, record: SetRecord) -> str:
        """Returns why no volume takes its files; "" if one does."""
        state, has_failed = self._state(record.model), False
        try:
            why = await self._propose(record)
        except IdunnoError as error:
            is_old = self._machine.roster.machine_version < KEEPS_SINCE
            why, has_failed = str(error), not (is_old or isinstance(error, Conflict | InvalidArgument | NotFound))
        state = state if why else self._state(record.model)
        self._answers[record.name] = _Answer(state, self._now_s() + (FAILED_S if has_failed else REFUSED_S), has_failed)
        return why

    async def _propose(self, record: SetRecord) -> str:
        machine = self._machine
        if not machine.has_volume(record.model):
            machine.roster.require_version(KEEPS_SINCE, "keeping an app's files")
            if await self._is_outranked(record):
                return OUTRANKED
            command = KeepFiles(record.model, record.version, record.name, record.home)
            await self._cluster.propose(command, actor=Actor(self._node, Role.NODE), timeout_s=PROPOSE_S)
            await self._cluster.read(PROPOSE_S)
        volume = machine.volumes.find(record.model)
        return "" if volume is not None and volume.takeover == record.name else SECOND

    async def _is_outranked(self, record: SetRecord) -> bool:
        """Rule 1."""
        if self.everywhere is None or not (record.ended_ms or record.why_not_taken):
            return False
        rivals = [one for one in await self.everywhere(record.model) if _competes(self._machine, one)]
        return first_among([record, *rivals], self._wall_ms()).name != record.name

    def _state(self, model: str) -> object:
        """What the log's refusals mostly depend on."""
        registry, serving = self._machine.registry, self._machine.registry.find(model)
        stage = serving and (serving.version, serving.before, registry.rollout(model) is None)
        return self._machine.roster.machine_version, stage, self._machine.has_volume(model)
