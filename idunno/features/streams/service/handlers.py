# The RPCs that change and list streams. Any node serves them from the records, and asks the nodes
# that run the streams for their progress.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, IdunnoError, NotFound
from idunno.base.ids import Index, check_label
from idunno.coordinator.state_machine.ownership import code_owners
from idunno.coordinator.state_machine.schema.effects import Effect, FileDeleted, RosterChanged, VersionMade
from idunno.features.audit.service import record_change
from idunno.features.streams.api import (
    ADD_STREAM,
    LEASE_S,
    PAUSE_STREAM,
    REMOVE_STREAM,
    RESUME_STREAM,
    STOP_S,
    STREAMS,
    AddStream,
    ByName,
    Stopped,
    StreamInfo,
    StreamList,
)
from idunno.features.streams.core import specs
from idunno.features.streams.service import reports, turns
from idunno.features.streams.service.keeper import Keeper
from idunno.features.streams.service.processes import Processes
from idunno.features.streams.service.records import FOLDER, Records, Settings, Stream
from idunno.features.streams.service.reports import REPORT, WAIT_STOPPED, Report
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, left_s

log = logging.getLogger("idunno.node")

STOPPED_S: Final = STOP_S + 2.0
"""The timeout for a node to confirm that a process has ended."""


class StreamService:
    """Serves the RPCs on streams."""

    def __init__(self, node: NodeContext, *, processes: Processes) -> None:
        self._node, self._processes = node, processes
        self._records = Records(node.files, node.machine)
        self._adding = asyncio.Lock()  # a new stream is checked against the others
        self.keeper = Keeper(node, self._records, processes)
        node.applier.subscribe(self._follow, VersionMade, FileDeleted, RosterChanged)
        node.server.register(ADD_STREAM, self._add)
        node.server.register(STREAMS, self._list)
        node.server.register(PAUSE_STREAM, self._pause)
        node.server.register(RESUME_STREAM, self._resume)
        node.server.register(REMOVE_STREAM, self._remove)
        node.server.register(REPORT, self._report)
        node.server.register(WAIT_STOPPED, self._wait_stopped_here)

    async def overview(self) -> list[StreamInfo]:
        """The streams as this node knows them. It needs no quorum."""
        return await self._infos(self._records.last)

    def own_view(self) -> list[StreamInfo]:
        """Those that no other node has, without asking any."""
        if not self._records.last:
            return []
        roster = self._node.machine.roster
        working, heard = turns.working(roster, self._node.now_ms()), {self._node.id: self._own_report()}
        held = [(one, turns.holder_of(one.claim, roster)) for one in self._records.last]
        return [
            reports.info_of(one, node, working, heard) for one, node in held if not node or node.node == self._node.id
        ]

    def _own_report(self) -> Report:
        return Report(self._processes.connectors(), self.keeper.progress())

    def _follow(self, index: Index, effect: Effect) -> None:
        if not isinstance(effect, VersionMade | FileDeleted) or effect.name.startswith(FOLDER):
            self.keeper.wake()

    async def _add(self, call: Call[AddStream]) -> Empty:
        spec = call.request.spec
        specs.check(spec)
        async with self._adding:
            while True:
                machine = await self._node.cluster.read(left_s(call))
                others = {one.name: one.settings for one in await self._records.all()}
                old = others.get(spec.name)
                if old is not None and old.spec == spec:
                    return Empty()
                specs.check_beside(spec, [one.spec for one in others.values()])
                old = old or Settings(spec=spec, cluster=machine.roster.cluster, owners=[], added_by=call.actor.name)
                new = replace(old, spec=spec, owners=self._owners(spec.model))
                await record_change(self._node.cluster, call, "stream.add", spec.name, spec.model)
                with suppress(Conflict):  # another admin has changed it meanwhile
                    await self._records.put_settings(new)
                    log.info("stream added", extra={"stream": spec.name, "model": spec.model, "by": call.actor.name})
                    return Empty()

    async def _pause(self, call: Call[ByName]) -> Stopped:
        await self._change(call, lambda old: replace(old, paused=True))
        return await self._wait_stopped(call)

    async def _resume(self, call: Call[ByName]) -> Empty:
        def resumed(old: Settings) -> Settings:
            cluster = self._node.machine.roster.cluster
            return replace(old, paused=False, cluster=cluster, owners=self._owners(old.spec.model))

        await self._change(call, resumed)
        return Empty()

    async def _remove(self, call: Call[ByName]) -> Stopped:
        name = (await self._find(call)).name
        await record_change(self._node.cluster, call, "stream.remove", name)
        await self._records.remove_settings(name)
        log.info("stream removed", extra={"stream": name, "by": call.actor.name})
        stopped = await self._wait_stopped(call)
        if name not in self._records.names():
            await self._records.remove_claim(name)
        return stopped

    async def _list(self, call: Call[Empty]) -> StreamList:
        await self._node.cluster.read(left_s(call))
        streams = await self._records.all()
        own = [one.name for one in streams if one.settings.added_by == call.actor.name]
        return StreamList(await self._infos(streams), own)

    async def _infos(self, streams: Sequence[Stream]) -> list[StreamInfo]:
        roster = self._node.machine.roster
        working = turns.working(roster, self._node.now_ms())
        held = [(one, turns.holder_of(one.claim, roster)) for one in streams]
        asked = [holder for _, holder in held if holder is not None]
        if any(holder is None and not one.is_paused for one, holder in held):
            asked += working
        heard = await reports.ask(self._node.peers, [node.node for node in asked])
        return [reports.info_of(one, holder, working, heard) for one, holder in held]

    def _owners(self, model: str) -> list[str]:
        return code_owners(self._node.machine, model)

    async def _find(self, call: Call[ByName]) -> Stream:
        name = check_label("stream", call.request.name)
        await self._node.cluster.read(left_s(call))
        if (found := await self._records.find(name)) is None:
            raise NotFound(f"there is no stream {name}: see `idunno stream ls`")
        return found

    async def _change(self, call: Call[ByName], change: Callable[[Settings], Settings]) -> None:
        while (new := change(old := (await self._find(call)).settings)) != old:
            await record_change(
                self._node.cluster, call, "stream.pause" if new.paused else "stream.resume", new.spec.name
            )
            with suppress(Conflict):  # another admin has changed it meanwhile
                await self._records.put_settings(new)
                what = "stream paused" if new.paused else "stream resumed"
                log.info(what, extra={"stream": new.spec.name, "by": call.actor.name})
                return

    async def _wait_stopped(self, call: Call[ByName]) -> Stopped:
        """A node that claims the stream after this read sees the change, and starts nothing."""
        roster = (await self._node.cluster.read(left_s(call))).roster
        claim = await self._records.claim(call.request.name)
        node = roster.find(claim.node) if claim.node is not None else None
        if node is None or node.presence == "stopped":
            return Stopped()
        if node.presence == "failed":
            has_lease = self._node.now_ms() < node.since_ms + (LEASE_S + STOP_S) * 1000
            return Stopped(node.name if has_lease else "")
        try:
            await self._node.peers.to(node.node).call(
                WAIT_STOPPED, call.request, timeout_s=min(STOPPED_S, 0.8 * left_s(call))
            )
        except IdunnoError:
            return Stopped(node.name)
        return Stopped()

    async def _report(self, call: Call[Empty]) -> Report:
        return self._own_report()

    async def _wait_stopped_here(self, call: Call[ByName]) -> Empty:
        await self.keeper.wait_stopped(call.request.name)
        return Empty()
