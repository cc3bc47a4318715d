# A node's local statistics, which any node's dashboard can fetch.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.features.dashboard.core.snapshot import RequestRow, TaskRow, Used
from idunno.features.dashboard.core.task_bars import SHOWN_S, SLOT_S, Computed, bars
from idunno.features.dashboard.core.traffic import STEP_S, Traffic
from idunno.features.dashboard.service.history import History
from idunno.gateway.inference.core.history import PastRequest
from idunno.node.gateway.stats import GatewayStats
from idunno.node.system.context import NodeContext
from idunno.scheduler.state.sleep import SleepState
from idunno.wire.calls import Call, Method, Role
from idunno.worker.core.task_times import TaskTimes
from idunno.worker.hosting.loads import ModelUsage

if TYPE_CHECKING:
    from idunno.node.platform import Platform

BARS_MAX: Final = 1_000
REQUESTS_MAX: Final = 100
MEMORY_STEP: Final = 16 * 1024 * 1024
"""Smaller changes of memory and disk are not reported."""


class AskVitals(msgspec.Struct, frozen=True):
    seconds: float  # how far back tasks are wanted
    after: int  # the number of the newest request that the caller knows
    requests: int  # at most this many
    fine_from: int | None = None  # the first fine step that is wanted


class Vitals(msgspec.Struct, frozen=True, kw_only=True):
    load: float
    cores: int
    memory: Used
    disk: Used
    loaded: dict[str, bool]  # the models in memory, and whether each takes images
    traffic: dict[str, Traffic]  # of the last seconds, by model
    waiting: dict[str, int]  # requests, by model
    steps: dict[int, Traffic]  # the last two of the history
    tasks: list[TaskRow]
    requests: list[RequestRow]
    newest: int  # the number of the newest request
    minute: dict[str, Traffic] = {}  # by model
    usage: dict[str, ModelUsage] = {}
    fine: dict[int, Traffic] = {}
    sleep: dict[str, SleepState] = {}  # by model; only the scheduler reports it


VITALS: Final = Method("node.vitals", AskVitals, Vitals, Role.NODE)


class VitalsService:
    """Reports this node's vitals. `task_times` gives the tasks that have run since a time of the
    loop."""

    def __init__(
        self,
        node: NodeContext,
        platform: Platform,
        history: History,
        stats: GatewayStats,
        *,
        task_times: Callable[[float], Iterable[TaskTimes]],
        usage: Callable[[], dict[str, ModelUsage]],
        sleep: Callable[[], dict[str, SleepState]],
    ) -> None:
        self._node, self._platform, self._history, self._stats = node, platform, history, stats
        self._task_times, self._usage, self._sleep = task_times, usage, sleep
        self._ahead_s = 0.0  # the offset of `now_s` from the loop's clock
        node.server.register(VITALS, self._vitals)

    async def _vitals(self, call: Call[AskVitals]) -> Vitals:
        asked, platform, history = call.request, self._platform, self._history
        traffic, space = await history.poll(), await platform.disk.space()
        requests = []
        if traffic or not asked.after:
            requests = await self._stats.requests(after=asked.after, limit=min(asked.requests, REQUESTS_MAX))
        step = int(self._node.now_s() // STEP_S)
        first = asked.fine_from
        return Vitals(
            load=round(platform.load(), 2),
            cores=platform.cores,
            memory=_used(platform.memory_bytes, platform.available_memory()),
            disk=_used(space.total_bytes, space.free_bytes),
            loaded={
                channel.model: channel.signature is not None and channel.signature.image is not None
                for channel in platform.channels
            },
            traffic=traffic,
            waiting=history.waiting,
            steps={at: history.day.own[at] for at in (step - 1, step) if at in history.day.own},
            tasks=self._bars(min(asked.seconds, SHOWN_S)),
            requests=[request_row(request) for request in requests],
            newest=requests[0].number if requests else max(1, asked.after),
            minute=history.last_minute(),
            usage=self._usage(),
            fine={at: one for at, one in history.day.fine.items() if first is not None and at >= first},
            sleep=self._sleep(),
        )

    def _bars(self, seconds: float) -> list[TaskRow]:
        loop_s, now_s = asyncio.get_running_loop().time(), self._node.now_s()
        if abs(now_s - loop_s - self._ahead_s) > SLOT_S:  # otherwise bars would change their slots
            self._ahead_s = now_s - loop_s
        attempts = _computed(self._task_times(loop_s - seconds - SLOT_S), self._ahead_s)
        return bars(self._node.name, attempts, loop_s + self._ahead_s - seconds, loop_s + self._ahead_s)[-BARS_MAX:]


def _computed(tasks: Iterable[TaskTimes], ahead_s: float) -> Iterator[Computed]:
    """When each was computed, without the time in which it waited or was stored."""
    for task in tasks:
        ended = dict(task.stages)
        if "queued" in ended or task.error:
            start = ended.get("queued", task.began_s)
            end = ended.get("computing", None if task.running else task.stages[-1][1])
            end = None if end is None else end + ahead_s
            yield Computed(
                task.job, task.task, task.attempt, task.model, task.queries, start + ahead_s, end, task.error
            )


def _used(total: int, free: int) -> Used:
    return Used(max(0, total - free) // MEMORY_STEP * MEMORY_STEP, total)


def request_row(request: PastRequest) -> RequestRow:
    fields = {name: getattr(request, name) for name in RequestRow.__struct_fields__}
    fields["stages"] = {name: round(seconds, 6) for name, seconds in msgspec.structs.asdict(request.stages).items()}
    return RequestRow(**fields)
