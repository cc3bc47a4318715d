"""Serves the RPCs for discarded files. They go only to a deployment's owners, and to admins."""

from __future__ import annotations

from contextlib import aclosing
from typing import Any, Final

from idunno.base.errors import NotFound, PermissionDenied
from idunno.base.ids import NodeId
from idunno.base.times import iso_time
from idunno.coordinator.state_machine.reading import owns
from idunno.features.discarded import api
from idunno.features.discarded.service.settling import OWN_SETTLE, settle
from idunno.features.discarded.service.survey import ASK_S, OWN_INVENTORY, Inventory, Survey, may_read
from idunno.features.discarded.service.unkept import is_unkept, refusal_of
from idunno.features.volumes.api import DiscardedSet
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Actor, Call, Empty, Lane, Method, Role, left_s
from idunno.worker.discarded.records import SetRecord, has_deployment
from idunno.worker.discarded.sets import DiscardedSets

OWN_READ: Final = Method("discarded.own-read", api.BySet, Empty, Role.NODE, provisional=True)
OWN_APPS: Final = Method("discarded.own-apps", Empty, api.NodeApps, Role.NODE, provisional=True)
SETTLE_S: Final = ASK_S - 1.5


class DiscardedService:
    """The handlers for discarded files, which it registers."""

    def __init__(self, node: NodeContext, sets: DiscardedSets) -> None:
        self._node, self._machine, self._sets = node, node.machine, sets
        sets.keeper.offers.everywhere, sets.keeper.keep_on = self._records_everywhere, self._keep_on
        node.server.register(api.DISCARDED, self._list)
        node.server.register(api.READ_SET, self._read)
        node.server.register(api.NODE_APPS, self._apps)
        node.server.register(api.SETTLE_FILES, self._settle)
        node.server.register(OWN_SETTLE, self._own_settle)
        node.server.register(OWN_INVENTORY, self._own_inventory)
        node.server.register(OWN_READ, self._own_read)
        node.server.register(OWN_APPS, self._own_apps)

    async def _list(self, call: Call[api.AskSets]) -> api.DiscardedReport:
        survey, name_of = await self._survey(call), self._machine.roster.name
        return api.DiscardedReport(
            sets=[self._info(node, one, call.actor) for node, one in survey.sets if one.files or one.taken],
            running=sorted({name_of(node) for node, _ in survey.running}),
            ending=sorted({name_of(node) for node, _ in survey.ending}),
            unknown=survey.unknown,
        )

    async def _read(self, call: Call[api.BySet]) -> Empty:
        sets, wanted = (await self._survey(call)).sets, call.request
        found = next(((node, one) for node, one in sets if one.name == wanted.name), None)
        if found is None:
            raise NotFound(f"the set {wanted.name[:120]} is no longer kept, or its node does not respond: try again")
        node, record = found
        if not may_read(self._machine, call.actor, record):
            raise PermissionDenied(f"version {record.version} has a GPU or another user's secrets: ask an admin")
        async with self._node.peers.to(node, Lane.BULK).open(OWN_READ, wanted, timeout_s=left_s(call)) as stream:
            while (item := await stream.receive()) is not None:
                await call.send(item.body)
            return await stream.response()

    async def _apps(self, call: Call[api.ByNode]) -> api.NodeApps:
        roster, alive = self._machine.roster, {one.node for one in self._node.members() if one.is_alive}
        nodes = alive & {roster.resolve(call.request.node).node} if call.request.node else alive
        found, _ = await self._node.call_all(nodes, OWN_APPS, Empty(), timeout_s=ASK_S)
        running = {model for one in found.values() for model in one.running}
        with_sets = {model for one in found.values() for model in one.with_sets}
        return api.NodeApps(sorted(running), sorted(with_sets))

    async def _settle(self, call: Call[ByModel]) -> api.Settled:
        machine, model = await self._node.cluster.read(left_s(call)), call.request.model
        if machine.registry.find(model) is None or not owns(machine, call.actor, model):
            return api.Settled()  # the command itself tells a stranger
        survey, name_of = await settle(self._node, model, left_s(call)), machine.roster.name
        processes, has_volume = survey.running + survey.ending, machine.has_volume(model)
        running = {one.name for _, one in survey.running}
        unkept = [
            api.UnkeptData(
                name_of(node),
                one.files if may_read(machine, call.actor, one) else [],
                refusal_of(machine, one) if one.name in running and not has_volume else "",
            )
            for node, one in processes + survey.sets
            if is_unkept(machine, one)
        ]
        unchecked = {name_of(node) for node, _ in processes if not survey.inventories[node].is_settled}
        may_gain_volume = not has_volume and any(map(machine.may_keep, machine.versions_in_use(model)))
        return api.Settled(has_volume, may_gain_volume, unkept, sorted(unchecked))

    async def _survey(self, call: Call[Any]) -> Survey:
        """Raises NotFound, PermissionDenied."""
        machine, model = await self._node.cluster.read(left_s(call)), call.request.model
        machine.registry.get(model)
        if not owns(machine, call.actor, model):
            raise PermissionDenied(f"only the owners of {model} and admins may see its discarded files: ask one")
        return await Survey.of(self._node, model)

    async def _records_everywhere(self, model: str) -> list[SetRecord]:
        survey = await Survey.of(self._node, model)
        return [one for _, one in (*survey.running, *survey.ending, *survey.sets)]

    async def _keep_on(self, nodes: set[NodeId], model: str) -> None:
        alive = nodes & {one.node for one in self._node.members() if one.is_alive}
        await self._node.call_all(alive, OWN_SETTLE, ByModel(model), timeout_s=ASK_S)

    def _info(self, node: NodeId, record: SetRecord, actor: Actor) -> DiscardedSet:
        is_readable = may_read(self._machine, actor, record)
        return DiscardedSet(
            name=record.name,
            version=record.version,
            node=self._machine.roster.name(node),
            ended=iso_time(record.ended_ms),
            size=record.size,
            files=record.files if is_readable else [],
            is_readable=is_readable,
            taken_over=record.taken,
            is_kept=bool(record.files) and not record.is_gone,
            not_kept=record.not_kept,
        )

    async def _own_settle(self, call: Call[ByModel]) -> Inventory:
        await self._sets.keeper.keep_now(call.request.model)
        return self._inventory(call.request.model, is_settled=True)

    async def _own_inventory(self, call: Call[ByModel]) -> Inventory:
        await self._sets.settle(call.request.model, SETTLE_S)
        return self._inventory(call.request.model, is_settled=False)

    def _inventory(self, model: str, *, is_settled: bool) -> Inventory:
        sets = self._sets
        processes = [one for one in sets.processes.values() if one.record.model == model]
        running = [one.record for one in processes if one.is_serving]
        ending = [one.record for one in processes if not one.is_serving]
        ended = [one for one in sets.records.values() if one.model == model and (one.files or one.taken)]
        return Inventory(running, ended, ending, is_settled)

    async def _own_read(self, call: Call[api.BySet]) -> Empty:
        async with aclosing(self._sets.packed(call.request.name)) as pieces:
            async for piece in pieces:
                await call.send(piece)
        return Empty()

    async def _own_apps(self, call: Call[Empty]) -> api.NodeApps:
        kept = (one for one in self._sets.records.values() if one.files and not one.is_gone)
        return api.NodeApps(
            running=sorted({one.record.model for one in self._sets.processes.values()}),
            with_sets=sorted({one.model for one in kept if has_deployment(self._machine, one)}),
        )
