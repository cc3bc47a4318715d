# Makes one list of the problems that single nodes report, and keeps it on all nodes
# (docs/internals/decisions/0084-operations.md).
#
# Rule 1: the leader asks each live node for its report, and sends the list along if it has changed.
# Rule 2: a node's problems stay listed while it is silent, and a drift until it is measured again.
#         So a restart or a new leader closes nothing.
# Rule 3: a node knows its own problems best, also without a leader, or with one that never asks.
from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, until_beat_s
from idunno.base.text import some_of
from idunno.coordinator.api import Attention
from idunno.features.health import core
from idunno.features.health.service.drift import DriftTracker
from idunno.features.health.service.own_report import OwnReport, Report
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role
from idunno.wire.fan_out import ask_all

ROUND_S: Final = 3.0
TIMEOUT_S: Final = 2.0
STALE_S: Final = 30.0
"""A node that no leader has asked for this long shows only its own problems."""


class AskReport(msgspec.Struct, frozen=True):
    problems: list[Attention] | None  # of the cluster; None: as last time


REPORT: Final = Method("node.health", AskReport, Report, Role.NODE)


async def why_unhealthy(node: NodeContext, model: str, version: int) -> str:
    """Says where the version fails its health path now; "" if its workers report no failure."""
    machine = node.machine
    record = machine.registry.version(model, version)
    if record is None or not machine.configs.of(model).health:
        return ""
    workers = [worker.node for worker in record.workers]
    reports, errors = await node.call_all(workers, REPORT, AskReport(None), timeout_s=TIMEOUT_S)
    if errors and not reports:
        return f"the health of version {version} is unknown, because none of its workers responds"
    names = sorted(machine.roster.name(one) for one, report in reports.items() if (model, version) in report.unhealthy)
    return f"version {version} fails its health path on {some_of(names)}" if names else ""


class HealthExchange:
    """This node's end of the exchange."""

    def __init__(self, node: NodeContext, own: OwnReport, slowdown: int = 1) -> None:
        self._round_s = slowdown * ROUND_S
        self._node, self._own = node, own
        self._listed: list[Attention] = []
        self._stale_at = 0.0
        # Of the last round that this node has led. A key is a node with its boot number.
        self._term = -1
        self._reports: dict[tuple[NodeId, int], Report] = {}
        self._has_news = True
        node.server.register(REPORT, self._report)

    def start(self, tasks: Tasks, drift: DriftTracker | None) -> None:
        tasks.begin(self._run(tasks, drift), "health")

    @property
    def is_complete(self) -> bool:
        """Whether this node leads, and has asked the others since it does."""
        return self._node.driver.is_leader and self._term == self._node.driver.term

    def problems(self, of_leader: Sequence[Attention] | None = None) -> list[Attention]:
        """The reported problems. `of_leader`: the leader's list, if it was fetched just now."""
        if of_leader is None:
            of_leader = self._listed if asyncio.get_running_loop().time() < self._stale_at else ()
        others = [one for one in of_leader if one.kind in core.REPORTED_KINDS and one.node != self._own.name]
        return core.merged([*others, *core.dated(self._own.current().problems, of_leader, 0.0)])

    def awaited(self) -> Iterator[str]:
        """What must happen before an empty list means that all is well."""
        yield from self._own.current().awaited
        for member in self._node.members() if self._node.driver.is_leader else ():
            if member.is_alive and member.node != self._node.driver.me:
                report = self._reports.get((member.node, member.boot)) if self.is_complete else None
                yield from [f"{member.name} has not reported its health yet"] if report is None else report.awaited

    def uncalled(self) -> dict[str, list[str]]:
        """By node, the models that it has passed without a call. Only the leader knows all."""
        found = {self._own.name: self._own.current().uncalled}
        for member in self._node.members() if self.is_complete else ():
            if (report := self._reports.get((member.node, member.boot))) is not None:
                found[member.name] = report.uncalled
        return {node: models for node, models in found.items() if models}

    def is_doubted(self, model: str) -> bool:
        """Whether it has failed at a node that has not seen it work since. Ask the leader."""
        return any(model in report.doubted for report in (self._own.current(), *self._reports.values()))

    async def _run(self, tasks: Tasks, drift: DriftTracker | None) -> None:
        while True:
            await self._own.refresh()
            if self._node.driver.is_leader:
                await self._gather(drift)
                if drift is not None and drift.is_due():
                    tasks.begin(drift.poll(), "drift")
            await asyncio.sleep(until_beat_s(self._round_s))

    async def _gather(self, drift: DriftTracker | None) -> None:
        term, members = self._node.driver.term, self._node.members()
        boots = {one.node: one.boot for one in members if one.is_alive and one.node != self._node.driver.me}
        if drift is not None and not self.is_complete:
            drift.reset()  # another leader has measured since
        reports, _ = await ask_all(boots, lambda node: self._ask(node, boots[node]))
        # The leader's entries win, because another node knows only its own broken links.
        reports = {self._node.driver.me: self._own.current(), **reports}
        silent = {one.name for one in members if one.node not in reports and one.state != "left"}
        found = [entry for report in reports.values() for entry in report.problems]
        found += [entry for entry in self._listed if entry.node in silent]
        if drift is not None:
            found += map(core.drifted_model, drift.drifted({one.model for one in self._listed if one.kind == "drift"}))
        listed = core.dated(core.merged(found), self._listed, self._node.now_ms() / 1000)
        self._term, self._has_news = term, listed != self._listed
        self._reports = {(node, boot): reports[node] for node, boot in boots.items() if node in reports}
        self._store(listed)

    async def _ask(self, node: NodeId, boot: int) -> Report:
        has_list = self.is_complete and not self._has_news and (node, boot) in self._reports
        request = AskReport(None if has_list else self._listed)
        return await self._node.peers.to(node).call(REPORT, request, timeout_s=TIMEOUT_S)

    async def _report(self, call: Call[AskReport]) -> Report:
        self._store(self._listed if call.request.problems is None else call.request.problems)
        return self._own.current()

    def _store(self, listed: list[Attention]) -> None:
        self._listed, self._stale_at = listed, asyncio.get_running_loop().time() + STALE_S
