"""Finds the deployments that have a database outside a volume on this node, for `idunno status`."""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from idunno.coordinator.state_machine.machine_state import MachineState
from idunno.worker.discarded.records import has_deployment
from idunno.worker.discarded.sets import AppProcess, DiscardedSets

BUSY_S: Final = 10.0
IDLE_S: Final = 300.0
"""How often a process's files are inspected: if it has had requests since, and if not."""


class _Inspection(NamedTuple):
    at_s: float
    last_request_s: float
    has_database: bool


class Databases:
    """This node's databases outside a volume. Call `refresh` every few seconds."""

    def __init__(self, machine: MachineState, sets: DiscardedSets) -> None:
        self._machine, self._sets = machine, sets
        self._last: dict[str, _Inspection] = {}  # by the name of a process's set

    async def refresh(self) -> None:
        self._last = {name: await self._inspected(process) for name, process in list(self._sets.processes.items())}

    def models(self) -> list[str]:
        """A restart must not end the problem, so sets count too, until there is a volume."""
        configs, processes = self._machine.configs, self._sets.processes
        running = [
            processes[name].record for name, last in self._last.items() if last.has_database and name in processes
        ]
        ended = [one for one in self._sets.records.values() if one.has_database and not configs.of(one.model).volumes]
        models = {one.model for one in running + ended if has_deployment(self._machine, one)}
        return sorted(model for model in models if not configs.of(model).ephemeral)

    async def _inspected(self, process: AppProcess) -> _Inspection:
        now_s = asyncio.get_running_loop().time()
        last = self._last.get(process.record.name, _Inspection(now_s - BUSY_S, 0.0, has_database=False))
        if last.has_database or process.runner is None or process.folder is None:
            return last
        request_s, pause_s = process.runner.last_request_s, now_s - last.at_s
        if pause_s < (BUSY_S if request_s != last.last_request_s else IDLE_S):
            return last
        # The request may still run, and a container lists its changes a little later.
        seen_s = request_s if now_s - request_s > BUSY_S else 0.0
        return _Inspection(now_s, seen_s, (await process.folder.inspect()).has_database)
