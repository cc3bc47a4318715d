# Carries out, while this node leads, what purge_plan.py decides:
# trash is purged early when disks are full.
#
# Rule 1: the object is made at the beginning of a term and closed at its end. Nothing is purged
#         before the lack of room has lasted so long that each node has reported it again, nor while
#         more room may come by itself, because reports are missing or a node is expected back.
# Rule 2: after a purge that time begins again, so that reports show what it has freed before the
#         next decision.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.schema.commands import Purge
from idunno.sdfs.core.block_map import Locator
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.core.purge_plan import Choice, Disk, blocks_of, for_machines, for_puts, lacking
from idunno.sdfs.leader.expiry import PROPOSE_S, for_one_command
from idunno.sdfs.leader.repair import Repairing
from idunno.sdfs.node.trash_and_retention import entries_behind
from idunno.sdfs.store.sweep import GATHER_S
from idunno.wire.calls import Actor, Role

log = logging.getLogger("idunno.sdfs")

LOOK_S: Final = 2.0
"""A user who deletes a file on full disks gets its space within seconds."""
MARGIN_S: Final = 2.0
"""For a sweep's barrier, and a report that is late."""
SWEPT_PER_S: Final = 2_000
"""Blocks that a slow disk removes."""
SLICE: Final = 200
"""Blocks looked at before others may run: 1 ms with 10 nodes, a few with 100."""


class Clearing:
    def __init__(
        self, me: NodeId, coordinator: Coordination, locator: Locator, repairing: Repairing, *, config: SdfsConfig
    ) -> None:
        self._actor, self._coordinator, self._config = Actor(me, Role.NODE), coordinator, config
        self._locator, self._repairing = locator, repairing
        self._loop = asyncio.get_running_loop()
        # After this time the nodes' reports show what a purge has freed.
        self._shown_s = config.report_s + GATHER_S + MARGIN_S
        self._since_s = self._loop.time()  # since when nodes lack room and nothing was purged
        self._task = tasks.begin(self._run(), "clearing")

    def close(self) -> None:
        self._task.cancel()

    async def closed(self) -> None:
        await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        rest_s = LOOK_S
        while True:
            await asyncio.sleep(rest_s)
            began_s = self._loop.time()
            try:
                await self.look()
            except IdunnoError as error:  # the next look, or another leader, goes on
                log.warning("trash not purged early", extra={"code": error.code, "error": str(error)})
            # Looks take a tenth of the time at most.
            rest_s = max(LOOK_S, 9 * (self._loop.time() - began_s))

    async def look(self) -> None:
        """Purge the oldest trash that helps, if nodes have lacked room for long enough. Raises
        IdunnoError."""
        disks = self._lacking()
        if not disks:
            self._since_s = self._loop.time()
        if self._loop.time() < self._since_s + self._shown_s:
            return
        # A leader that was deposed without noticing learns it here.
        await self._coordinator.read(PROPOSE_S)
        choice = await self._choose(for_puts(disks))
        if not choice.enough:
            choice = await self._choose(for_machines(disks))
        if choice.entries:
            names = ", ".join(self._coordinator.machine.roster.name(disk.node) for disk in disks)
            await self._purge(choice, f"no space on {names}")

    def _lacking(self) -> list[Disk]:
        """Disks for which trash may go now."""
        repairing, machine = self._repairing, self._coordinator.machine
        if repairing.recovering or repairing.waited():
            return []
        disks = lacking((c for c in repairing.candidates() if c.node not in repairing.draining), self._config)
        # A node removes nothing while a put is open that is older than its start (sweep.py, rule
        # 2): a purge would free nothing.
        puts = machine.namespace.open_puts()
        if puts and any(machine.roster.node(disk.node).since_ms > puts[0].started_ms for disk in disks):
            return []
        return disks

    async def _choose(self, wanted: Mapping[NodeId, int]) -> Choice:
        machine = self._coordinator.machine
        choice = Choice(wanted, lambda block: machine.references.count(block), self._locator.holders)
        looked_at = 0
        async for entry in entries_behind(machine, 0):
            if choice.done:
                break
            for block in blocks_of(entry):
                choice.look_at(entry, block)
                looked_at += 1
                if looked_at % SLICE == 0:
                    await asyncio.sleep(0)
        return choice

    async def _purge(self, choice: Choice, reason: str) -> None:
        left = list(choice.entries.values())
        try:
            while left:
                numbers = for_one_command(left)
                await self._coordinator.propose(Purge(numbers), actor=self._actor, timeout_s=PROPOSE_S)
                log.info("trash purged early", extra={"entries": len(numbers), "reason": reason})
                del left[: len(numbers)]
        finally:  # a command whose response got lost may have been carried out
            self._since_s = self._loop.time() + choice.blocks / SWEPT_PER_S
