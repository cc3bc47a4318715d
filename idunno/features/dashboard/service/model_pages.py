"""Gathers what the dashboard shows of one model: addresses, processes, routes and traffic.

Rule 1: it needs no quorum, and names the nodes that do not respond quickly.
Rule 2: all viewers of a model share one round of calls.
Rule 3: it has no data of callers. Only owners and admins get routes and symptoms, and a viewer
        without a name gets no host name.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.coordinator.api import Member, active
from idunno.coordinator.state_machine.reading import owns
from idunno.features.dashboard.core.model_page import MODEL_PAGE, ModelPage, ProcessRow, RouteRow
from idunno.features.dashboard.core.traffic import Traffic, day_charts, fine_charts
from idunno.features.dashboard.service.history import History
from idunno.features.dashboard.service.snapshots import CALLS_PER_S
from idunno.gateway.inference.core.route_table import RouteStats
from idunno.gateway.inference.core.stats import BOUNDS_S
from idunno.node.gateway.addresses import HttpAddresses
from idunno.node.gateway.user_calls import ANONYMOUS_READER
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.calls import ByModel
from idunno.wire.calls import Call, Method, Role
from idunno.worker.core.sickness import in_words
from idunno.worker.hosting.loads import ModelUsage

TIMEOUT_S: Final = 1.0
FRESH_S: Final = 2.0
PAGES_MAX: Final = 48
ROUTES_MAX: Final = 100
PROCESSES_MAX: Final = 1_000


class ModelVitals(msgspec.Struct, frozen=True):
    """One node's part of a page."""

    processes: list[ProcessRow]
    restarts: int
    routes: list[RouteStats]
    recent: dict[int, Traffic]
    day: dict[int, Traffic]


MODEL_VITALS: Final = Method("node.model-vitals", ByModel, ModelVitals, Role.NODE)


class ModelPages:
    """Reports this node's part of a model's page, and gathers those of all nodes."""

    def __init__(
        self,
        node: NodeContext,
        history: History,
        http: HttpAddresses,
        *,
        members: Callable[[], list[Member]],
        usage: Callable[[], dict[str, ModelUsage]],
    ) -> None:
        self._node, self._history, self._http = node, history, http
        self._members, self._usage = members, usage
        self._pages: dict[str, tuple[float, ModelPage]] = {}  # each with the end of its freshness
        node.server.register(MODEL_VITALS, self._vitals)
        node.server.register(MODEL_PAGE, self._page)

    async def _vitals(self, call: Call[ByModel]) -> ModelVitals:
        model, history = call.request.model, self._history
        await history.poll_if_older(FRESH_S)
        return ModelVitals(
            processes=list(self._processes(model)),
            restarts=self._usage().get(model, ModelUsage(0, 0)).restarts,
            routes=history.routes.get(model, []),
            recent=history.recent_by_model.of(model),
            day=history.day_by_model.of(model),
        )

    def _processes(self, model: str) -> Iterator[ProcessRow]:
        health_path = self._node.machine.configs.of(model).health
        for channel in self._node.channels:
            if channel.model == model:
                symptoms = [one for one in channel.activity.symptoms() if one.is_proved]
                yield ProcessRow(
                    node=self._node.name,
                    version=channel.version,
                    pid=channel.pid,
                    age=round(asyncio.get_running_loop().time() - channel.loaded_s),
                    memory=channel.memory_bytes(),
                    symptom=in_words(symptoms[0], health_path) if symptoms else "",
                )

    async def _page(self, call: Call[ByModel]) -> ModelPage:
        page = await self._latest(self._node.machine.registry.get(call.request.model).model)
        is_anonymous = call.actor == ANONYMOUS_READER
        if not is_anonymous and owns(self._node.machine, call.actor, call.request.model):
            return page
        processes = [replace(row, symptom="it fails") if row.symptom else row for row in page.processes]
        return replace(page, routes=[], hosts=() if is_anonymous else page.hosts, processes=processes)

    async def _latest(self, model: str) -> ModelPage:
        now_s, members = asyncio.get_running_loop().time(), self._members()
        self._pages = {name: kept for name, kept in self._pages.items() if kept[0] > now_s}
        if model in self._pages:
            return self._pages[model][1]
        page = await self._gathered(model, await self._http.add_to(members))
        if len(self._pages) < PAGES_MAX:
            self._pages[model] = now_s + max(FRESH_S, len(members) / CALLS_PER_S), page
        return page

    async def _gathered(self, model: str, members: list[Member]) -> ModelPage:
        asked = active(members)
        reports, _ = await self._node.call_all(asked, MODEL_VITALS, ByModel(model), timeout_s=TIMEOUT_S)
        parts, now_s = list(reports.values()), self._node.now_s()
        config = self._node.machine.configs.of(model)
        processes = [row for part in parts for row in part.processes]
        processes.sort(key=lambda row: (not row.symptom, row.node, row.pid))
        return ModelPage(
            hosts=config.hosts,
            is_public=config.public,
            urls=list(dict.fromkeys(url for member in members for url in member.urls.get(model, ()))),
            processes=processes[:PROCESSES_MAX],
            restarts={asked[node].name: part.restarts for node, part in reports.items() if part.restarts},
            routes=summed_routes(row for part in parts for row in part.routes),
            recent=fine_charts([part.recent for part in parts], now_s, BOUNDS_S),
            history=day_charts([part.day for part in parts], now_s, BOUNDS_S),
            lacks=[member.name for member in members if member.id not in reports and member.state != "left"],
        )


def summed_routes(rows: Iterable[RouteStats]) -> list[RouteRow]:
    """One row for each route: failing ones first, then those with errors, and then the busiest."""
    sums: dict[tuple[str, str], RouteStats] = {}
    for row in rows:
        total = sums.setdefault((row.method, row.route), RouteStats(row.method, row.route))
        total.include(row)
        total.is_failing |= row.is_failing
    ordered = sorted(sums.values(), key=lambda row: (not row.is_failing, not row.errors, -row.requests, row.route))
    return msgspec.convert(ordered[:ROUTES_MAX], list[RouteRow], from_attributes=True)
