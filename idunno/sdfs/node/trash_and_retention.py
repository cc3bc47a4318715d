# The calls about retention rules, the trash and scrubs.
#
# Rule 1: any node serves any client. The state machine decides what a user may do (permissions.py);
#         the code here only decides what to propose.
# Rule 2: a purge names explicit entries, which its user owns. Pages and commands are bounded, and
#         `more` says that there is more.
from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from itertools import islice
from typing import Final

from idunno.base.errors import IdunnoError, InvalidArgument, Unconfirmed
from idunno.base.ids import NodeId
from idunno.base.times import iso_time
from idunno.coordinator.ports import Coordination
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.commands import Purge, RestoreTrash, SetRetention
from idunno.coordinator.state_machine.schema.names import SYSTEM
from idunno.coordinator.state_machine.schema.results import Purged, Restored
from idunno.coordinator.state_machine.state.leaps import Leaps, time_after
from idunno.coordinator.state_machine.state.trash import TrashEntry
from idunno.sdfs.core.api import (
    EMPTY_TRASH,
    LIST_TRASH,
    RESTORE,
    RETAIN,
    SCRUB,
    EmptyTrash,
    EmptyTrashResponse,
    ListTrash,
    RestoreFile,
    RestoreResponse,
    Retain,
    RetainResponse,
    RetainRow,
    Scrub,
    ScrubResponse,
    TrashResponse,
    TrashRow,
)
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.node.file_queries import check_present
from idunno.wire.calls import Actor, Call, Peers, Registrar, Role, left_s
from idunno.wire.fan_out import ask_all

ROWS_MAX: Final = 1_000
VERSIONS_TOLD_MAX: Final = 100
PURGE_VERSIONS_MAX: Final = 1_000
LOOKED_AT_MAX: Final = 2_000
"""Entries of the trash that are looked at in one turn of the loop: about a millisecond."""
ASK_S: Final = 5.0


class Keeping:
    def __init__(
        self, me: NodeId, coordinator: Coordination, peers: Peers, scrub: Callable[[], None], *, config: SdfsConfig
    ) -> None:
        self._me, self._coordinator, self._peers, self._begin_scrub = me, coordinator, peers, scrub
        self._trash_ms = config.trash_ms

    def register(self, registrar: Registrar) -> None:
        registrar.register(RETAIN, self.retain)
        registrar.register(LIST_TRASH, self.list_trash)
        registrar.register(RESTORE, self.restore)
        registrar.register(EMPTY_TRASH, self.empty_trash)
        registrar.register(SCRUB, self.scrub)

    async def retain(self, call: Call[Retain]) -> RetainResponse:
        request = call.request
        if not request.show:
            if request.prefix.startswith(SYSTEM) and (
                request.versions or request.age_ms
            ):  # nothing there would ever expire
                raise InvalidArgument(
                    f"files below {SYSTEM} are deleted with their model or job, so there can be no rule for them"
                )
            command = SetRetention(request.prefix, request.versions, request.age_ms)
            await self._coordinator.propose(command, actor=call.actor, request=request.request, timeout_s=left_s(call))
        try:
            machine = await self._coordinator.read(left_s(call))
        except IdunnoError as error:
            if request.show:
                raise
            raise Unconfirmed(
                f"the rule for {request.prefix} is set, but the rules there cannot be read: {error}"
            ) from None
        rules = [
            RetainRow(rule.prefix, rule.owner, rule.versions, rule.age_ms)
            for rule in machine.namespace.retention.rules()
            if rule.prefix.startswith(request.prefix) or request.prefix.startswith(rule.prefix)
        ]
        return RetainResponse(sorted(rules, key=lambda row: (row.prefix, row.owner)))

    async def list_trash(self, call: Call[ListTrash]) -> TrashResponse:
        request = call.request
        machine = await self._coordinator.read(left_s(call))
        limit = max(1, min(request.limit, ROWS_MAX))
        found: list[TrashEntry] = []
        async for entry in entries_behind(machine, request.after):
            if entry.name.startswith(request.prefix):
                found.append(entry)
                if len(found) > limit:
                    break
        return TrashResponse([self._row(entry, machine.leaps) for entry in found[:limit]], len(found) > limit)

    def _row(self, entry: TrashEntry, leaps: Leaps) -> TrashRow:
        return TrashRow(
            entry.entry,
            entry.name,
            [record.version for record in entry.versions[-VERSIONS_TOLD_MAX:]],
            sum(record.size for record in entry.versions),
            iso_time(entry.at_ms),
            entry.by,
            entry.expired,
            iso_time(time_after(leaps, entry.at_ms, self._trash_ms)),
        )

    async def restore(self, call: Call[RestoreFile]) -> RestoreResponse:
        command = RestoreTrash(call.request.name)
        done, _ = await self._coordinator.propose(
            command, actor=call.actor, request=call.request.request, timeout_s=left_s(call)
        )
        assert isinstance(done, Restored)
        return RestoreResponse(done.name, done.versions)

    async def empty_trash(self, call: Call[EmptyTrash]) -> EmptyTrashResponse:
        machine = await self._coordinator.read(left_s(call))
        entries, last, more = await _owned(machine, call.request, call.actor)
        if not entries:
            return EmptyTrashResponse(0, 0)
        done, _ = await self._coordinator.propose(
            Purge(entries), actor=call.actor, request=call.request.request, timeout_s=left_s(call)
        )
        assert isinstance(done, Purged)
        return EmptyTrashResponse(done.versions, done.size, more, last)

    async def scrub(self, call: Call[Scrub]) -> ScrubResponse:
        roster = self._coordinator.machine.roster
        if call.request.node:
            node = roster.resolve(call.request.node)
            if node.node == self._me:
                self._begin_scrub()
                return ScrubResponse([node.name])
            check_present(node)
            actor = None if call.actor.role is Role.NODE else call.actor
            timeout_s = min(ASK_S, left_s(call))
            return await self._peers.to(node.node).call(SCRUB, Scrub(node.node), timeout_s=timeout_s, actor=actor)
        begun, silent = await ask_all(
            roster.present_nodes(), lambda node: self._ask_scrub(node, min(ASK_S, left_s(call)))
        )
        failed = [f"{roster.name(node)}: {error}" for node, error in silent.items()]
        failed += [f"{away.name}: it is {away.presence}" for away in roster.nodes() if away.presence != "present"]
        return ScrubResponse(list(map(roster.name, begun)), failed)

    async def _ask_scrub(self, node: NodeId, timeout_s: float) -> None:
        if node == self._me:
            self._begin_scrub()
        else:
            await self._peers.to(node).call(SCRUB, Scrub(node), timeout_s=timeout_s)


async def entries_behind(machine: ClusterStateMachine, after: int) -> AsyncIterator[TrashEntry]:
    """The entries of the trash after entry `after`, the oldest first, that still exist when their
    turn comes."""
    while some := list(islice(machine.namespace.trash.entries.behind(after), LOOKED_AT_MAX)):
        for entry in some:
            yield entry
        after = some[-1].entry
        await asyncio.sleep(0)  # a million of them may belong to other users


async def _owned(machine: ClusterStateMachine, request: EmptyTrash, actor: Actor) -> tuple[tuple[int, ...], int, bool]:
    """Return (entries for one command that the actor asks for and may purge, the last entry looked
    at, whether there are more)."""
    prefix, last = request.prefix, request.after
    found: list[int] = []
    versions = 0
    async for entry in entries_behind(machine, request.after):
        if entry.name.startswith(prefix) and (actor.may(Role.ADMIN) or entry.owner == actor.name):
            versions += len(entry.versions)
            if found and versions > PURGE_VERSIONS_MAX:
                return tuple(found), last, True
            found.append(entry.entry)
        last = entry.entry
    return tuple(found), last, False
