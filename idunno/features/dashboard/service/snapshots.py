# Gathers what the dashboard shows, and streams it to pages.
#
# Rule 1: nothing is gathered unless a page is open, and all pages of this node share one snapshot.
# Rule 2: a node that does not respond quickly is left out. The page must work when little else
#         does.
# Rule 3: the pause grows with the cluster, so that a page costs about 30 calls a second at most.
#         It is shortest while tasks run, because only their bars are drawn each second.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks
from idunno.coordinator.api import STATUS, Member, Status, StatusResponse, active
from idunno.coordinator.state_machine.permissions import owned_since
from idunno.coordinator.state_machine.reading import sees_all, waits_on_private_error
from idunno.features.dashboard.api import WATCH, Viewer, Watch
from idunno.features.dashboard.core.snapshot import (
    REQUESTS_SHOWN,
    ModelRow,
    RequestRow,
    Shortfall,
    Snapshot,
    StreamRow,
    Summary,
    TaskRow,
    changes,
    seen_by,
)
from idunno.features.dashboard.core.task_bars import SHOWN_S, followed
from idunno.features.dashboard.core.traffic import STEP_S, Charts, Traffic, fine_charts, fine_steps, together
from idunno.features.dashboard.service.datasets import schedule_row
from idunno.features.dashboard.service.history import History
from idunno.features.dashboard.service.rows import Rows, shortfall
from idunno.features.dashboard.service.vitals import VITALS, AskVitals, Vitals
from idunno.features.domain.api import HostInfo
from idunno.features.health.service.drift import DriftTracker
from idunno.features.schedules.api import ScheduleInfo
from idunno.gateway.inference.core.stats import BOUNDS_S
from idunno.models.hosted.web import WEB
from idunno.node.gateway.user_calls import ANONYMOUS_READER
from idunno.node.services.attention import shortened
from idunno.node.services.status import StatusService
from idunno.node.system.context import NodeContext
from idunno.sdfs.core.api import REPAIR, Repair
from idunno.wire.calls import BODY_BYTES_MAX, Actor, Call, Empty, Role
from idunno.wire.fan_out import ask_all

log = logging.getLogger("idunno.node")

PAUSE_S: Final = 1.0
CALM_PAUSE_S: Final = 2.0
PAUSE_MAX_S: Final = 3.0
CALLS_PER_S: Final = 30
TIMEOUT_S: Final = 0.5
LATE_S: Final = 5.0
"""How long a node's last report stays valid."""
STATUS_S: Final = 3.0
CHARTS_S: Final = 5.0
SHORTFALL_S: Final = 5.0
REQUESTS_KEPT: Final = 200
"""More than a page shows, because users see only their own."""
LAST_EVENT_S: Final = 8.0
"""A stream ends this long before its call times out."""


class Snapshots:
    """Builds the snapshots that the dashboard shows. `with_details` adds the nodes' addresses and
    GPUs."""

    def __init__(
        self,
        node: NodeContext,
        statuses: StatusService,
        history: History,
        differences: DriftTracker,
        *,
        with_details: Callable[[list[Member]], Awaitable[list[Member]]],
        schedules: Callable[[], list[ScheduleInfo]] = list,
        hosts_of: Callable[..., list[HostInfo]] = lambda *models: [],
    ) -> None:
        self._node, self._statuses, self._history = node, statuses, history
        self._differences, self._with_details = differences, with_details
        self._schedules, self._hosts_of = schedules, hosts_of
        self._rows = Rows(node.machine)
        self._reports: dict[str, tuple[float, Vitals]] = {}  # with the loop's time, by the node's name
        self._tasks: list[TaskRow] = []
        self._requests: list[RequestRow] = []
        self._charts: tuple[float, Charts, Charts] | None = None
        self._steps: dict[int, dict[str, Traffic]] = {}  # the last two of other nodes, also of dead ones
        self._fine: dict[str, dict[int, Traffic]] = {}  # by the node's name, also of dead ones
        self._shortfall: tuple[float, Shortfall | None] | None = None
        self._latest: Snapshot | None = None
        self._fresh_until_s = 0.0
        self._gathering, self._background = asyncio.Lock(), Tasks()
        node.server.register(WATCH, self._watch)

    async def stop(self) -> None:
        await self._background.end()

    async def latest(self) -> Snapshot:
        loop = asyncio.get_running_loop()
        async with self._gathering:
            if self._latest is None or loop.time() >= self._fresh_until_s:
                began_s = loop.time()
                self._latest = await self._gathered()
                least_s = PAUSE_S if self._latest.tasks or self._latest.status.queue else CALM_PAUSE_S
                pause_s = min(PAUSE_MAX_S, max(least_s, len(self._latest.members) / CALLS_PER_S))
                self._fresh_until_s = max(began_s + pause_s, loop.time() + pause_s / 2)
                if self._differences.is_due():
                    self._background.begin(self._differences.poll(), "drift for the dashboard")
            return self._latest

    async def _shown_to(self, viewer: Actor) -> Snapshot:
        """The latest snapshot for a viewer. Problems are folded last, to keep their reasons."""
        whole, machine = await self.latest(), self._node.machine
        own = (job.job for job in (*whole.jobs, *whole.runs) if job.client == viewer.name)
        broken = {job for job in own if waits_on_private_error(machine, viewer, job)}
        shown = seen_by(
            viewer, whole, owned_since(machine, viewer), sees_models=sees_all(viewer, machine), broken=broken
        )
        return msgspec.structs.replace(shown, attention=shortened(shown.attention))

    async def _watch(self, call: Call[Watch]) -> Empty:
        viewer = Actor("", Role.READER) if call.actor == ANONYMOUS_READER else call.actor
        shown = await self._shown_to(viewer)
        if not call.request.events:
            await _send(call, msgspec.json.encode(shown))
            return Empty()
        before = None
        while True:
            await _send(call, b"data: %b\n\n" % msgspec.json.encode(changes(before, shown)))
            if call.remaining_s() < LAST_EVENT_S:
                return Empty()
            # A timer may fire a moment early.
            await asyncio.sleep(self._fresh_until_s - asyncio.get_running_loop().time() + 0.005)
            before, shown = shown, await self._shown_to(viewer)

    async def _gathered(self) -> Snapshot:
        members = self._statuses.own_members().members
        status, members, vitals = await asyncio.gather(
            self._node.peers.to(self._node.id).call(STATUS, Status(every_problem=True), timeout_s=STATUS_S),
            self._with_details(members),
            self._vitals(members),
        )
        missing = await self._missing(status)
        now_s, rows, rates = self._node.now_s(), self._rows, self._statuses.job_rates()
        models = rows.models(members, vitals, rates, self._differences.by_model, status.attention)
        schedules = self._schedules()
        jobs, runs = rows.jobs_and_runs(rates, schedules, now_s)
        day, recent = self._history_of({name: one for name, one in vitals.items() if name != status.node}, now_s)
        return Snapshot(
            now=round(now_s, 3),
            you=Viewer("", ""),
            status=Summary(
                healthy=status.healthy,
                why=status.why,
                node=status.node,
                scheduler=status.scheduler,
                files=status.files,
                copies_missing=None if status.scheduler is None or status.recovering else status.copies_missing,
                shortfall=missing,
                rate=round(
                    sum(one.per_s(one.requests) for reported in vitals.values() for one in reported.traffic.values()), 1
                ),
                batch_rate=round(sum(rates.values()), 1),
                queue=sum(self._node.machine.ledger.pending_rows(model.model) for model in models),
            ),
            attention=status.attention,
            members=rows.members(members, self._statuses.members_since(), vitals, models),
            models=self._with_hosts(models),
            applications=rows.applications(vitals),
            streams=msgspec.convert(status.streams, list[StreamRow], from_attributes=True),
            schedules=list(map(schedule_row, schedules)),
            jobs=jobs,
            runs=runs,
            tasks=self._tasks,
            requests=self._requests,
            history=day,
            recent=recent,
            recent_lacks=[one.name for one in members if one.name not in self._fine and one.state != "left"],
        )

    def _with_hosts(self, rows: list[ModelRow]) -> list[ModelRow]:
        """Without a domain, an assigned host has no URL."""
        configs = {row.model: self._node.machine.configs.of(row.model) for row in rows if row.runtime == WEB}
        assigned = (HostInfo(host, "", app, config.public) for app, config in configs.items() for host in config.hosts)
        hosts: dict[str, list[HostInfo]] = {}
        for host in self._hosts_of(*configs) or assigned:
            hosts.setdefault(host.model, []).append(host)
        return [msgspec.structs.replace(row, hosts=hosts[row.model]) if row.model in hosts else row for row in rows]

    async def _missing(self, status: StatusResponse) -> Shortfall | None:
        """The scheduler is asked only while copies are missing."""
        loop_s = asyncio.get_running_loop().time()
        if not status.copies_missing and not status.blocks_lost:
            self._shortfall = None
            return None
        if self._shortfall is None or loop_s >= self._shortfall[0]:
            found = None
            try:
                found = shortfall(await self._node.peers.to(self._node.id).call(REPAIR, Repair(), timeout_s=TIMEOUT_S))
            except IdunnoError as error:  # the page still shows their number
                log.debug("no repair status from the scheduler", extra={"error": str(error)})
            self._shortfall = loop_s + SHORTFALL_S, found
        return self._shortfall[1]

    async def _vitals(self, members: list[Member]) -> dict[str, Vitals]:
        """Also collects their tasks and requests."""
        loop_s, names = asyncio.get_running_loop().time(), {node: one.name for node, one in active(members).items()}
        responses, silent = await ask_all(names, lambda node: self._call(node, names[node], len(names), loop_s))
        for node, error in silent.items():  # it is busy, or has just ended
            log.debug("no vitals from a node", extra={"member": names[node], "error": str(error)})
        new = {names[node]: reported for node, reported in responses.items()}
        self._reports = {name: self._reports[name] for name in names.values() if name in self._reports}
        self._reports.update((name, (loop_s, reported)) for name, reported in new.items())
        self._fine |= {name: self._fine.get(name, {}) | one.fine for name, one in new.items() if one.fine}
        self._tasks = followed(
            self._tasks, (bar for reported in new.values() for bar in reported.tasks), self._node.now_s()
        )
        if requests := {request.request: request for reported in new.values() for request in reported.requests}:
            requests.update((request.request, request) for request in self._requests)
            self._requests = sorted(requests.values(), key=lambda request: -request.at)[:REQUESTS_KEPT]
        return {
            name: kept[1] for name in names.values() if (kept := self._reports.get(name)) and kept[0] > loop_s - LATE_S
        }

    async def _call(self, node: NodeId, name: str, nodes: int, loop_s: float) -> Vitals:
        requests = max(2, 2 * REQUESTS_SHOWN // nodes)
        seconds, after = SHOWN_S, 0
        if (kept := self._reports.get(name)) is not None:
            seconds = loop_s - kept[0] + TIMEOUT_S
            after = kept[1].newest if kept[0] > loop_s - LATE_S else 0
        asked = AskVitals(seconds, after, requests, max(self._fine.get(name, ()), default=0))
        return await self._node.peers.to(node).call(VITALS, asked, timeout_s=TIMEOUT_S)

    def _history_of(self, others: Mapping[str, Vitals], now_s: float) -> tuple[Charts, Charts]:
        """The last day, and the last 15 minutes."""
        if self._charts is None or abs(now_s - self._charts[0]) >= CHARTS_S:
            step = int(now_s // STEP_S)
            self._steps = {
                at: self._steps.get(at, {})
                | {name: reported.steps[at] for name, reported in others.items() if at in reported.steps}
                for at in (step - 1, step)
            }
            recent = {at: together(parts.values()) for at, parts in self._steps.items()}
            self._fine = {name: kept for name, steps in self._fine.items() if (kept := fine_steps(steps, now_s))}
            fine = fine_charts(self._fine.values(), now_s, BOUNDS_S)
            self._charts = now_s, self._history.day.charts(recent, now_s, BOUNDS_S), fine
        return self._charts[1:]


async def _send(call: Call[Watch], content: bytes) -> None:
    for at in range(0, len(content), BODY_BYTES_MAX):
        await call.send(content[at : at + BODY_BYTES_MAX])
