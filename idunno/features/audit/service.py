"""Serves the audit log, and records the changes that a node stores for a user (decision 63)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from idunno.base.errors import IdunnoError
from idunno.base.times import iso_time
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.team_commands import RecordChange
from idunno.coordinator.state_machine.state.audit_log import TEXT_MAX
from idunno.features.audit.api import AUDIT, PAGE_ENTRIES, AuditEntry, AuditPage, AuditQuery
from idunno.features.audit.core import search
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, left_s

log = logging.getLogger("idunno.audit")

EXPORT_S: Final = 2.0
"""How long an export waits for its entry: enough for an election."""
ENTRIES_PER_TURN: Final = 2_000
"""Searched in one turn of the loop: a few ms."""


async def record_change(
    cluster: Log, call: Call[Any], action: str, name: str, detail: str = "", owner: str = ""
) -> None:
    """Call this after all checks, and before the change. Raises IdunnoError."""
    change = RecordChange(action, name[:TEXT_MAX], detail[:TEXT_MAX], owner)
    await cluster.propose(change, actor=call.actor, timeout_s=left_s(call))


async def record_export(cluster: Log, call: Call[Any], action: str) -> None:
    """Record an export without keys. It must also work while the log takes no entries."""
    try:
        await asyncio.wait_for(record_change(cluster, call, action, ""), EXPORT_S)
    except (IdunnoError, TimeoutError) as error:
        log.warning("not in the audit log", extra={"action": action, "actor": call.actor.name, "error": repr(error)})


class AuditService:
    """Serves the audit log."""

    def __init__(self, node: NodeContext, schedule_owners: Callable[[], Awaitable[Mapping[str, str]]]) -> None:
        self._node = node
        self._schedule_owners = schedule_owners
        node.server.register(AUDIT, self._list)

    async def _list(self, call: Call[AuditQuery]) -> AuditPage:
        machine = await self._node.cluster.read(left_s(call))
        entries: list[AuditEntry] = []
        for searched, record in enumerate(search(machine, call.request, call.actor, await self._schedule_owners()), 1):
            if searched % ENTRIES_PER_TURN == 0:
                await asyncio.sleep(0)
            if record is None:
                continue
            if len(entries) >= min(call.request.limit, PAGE_ENTRIES):
                return AuditPage(entries, more=True)
            time = iso_time(record.at_ms)
            entries.append(
                AuditEntry(record.number, time, record.actor, record.key, record.action, record.name, record.detail)
            )
        return AuditPage(entries, more=False)
