"""Restarts stateless apps with the threads that suit their load. The I/O shell of policy.py.

Rule 1: An app is left alone until it has been seen to compute in several threads.
Rule 2: Speed never causes an outage: the only process ends only after another has loaded.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks, until_beat_s
from idunno.models.hosted.execution import ThreadChoice
from idunno.models.hosted.web import WEB
from idunno.scheduler.core.common.messages import Demand
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.core.cores import Cores
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.processes.runner import CpuTimes
from idunno.worker.threads.load_meter import Load, LoadMeter
from idunno.worker.threads.policy import BUSY_CORES, Period, ThreadPolicy

log = logging.getLogger("idunno.worker")

PERIOD_S: Final = 3.0
RETRY_S: Final = 1800.0
"""After a process with the new threads has failed to load. The old ones serve meanwhile."""


@dataclass(slots=True)
class _App:
    """An app whose threads follow its load."""

    policy: ThreadPolicy
    rests_until_s: float = 0.0  # inf while its processes are replaced
    has_failed: bool = False  # it rests because a new process did not load


class ThreadTuner:
    """The watch over a worker's apps. `hosts`: the agent's live mapping."""

    def __init__(self, hosts: Mapping[Key, ModelHost], loader: ModelLoader, cores: Cores, background: Tasks) -> None:
        self._hosts, self._loader, self._cores, self._background = hosts, loader, cores, background
        self._meters = defaultdict[Key, LoadMeter](LoadMeter)
        self._apps: dict[ModelHost, _App] = {}

    def count(self, demands: Iterable[Demand]) -> None:
        for demand in demands:
            if (meter := self._meters.get((demand.model, demand.version))) is not None:
                meter.count(demand)

    def choice(self, model: str, version: int) -> ThreadChoice | None:
        """None: it is no web app, or has no process here."""
        host = self._hosts.get((model, version))
        if host is None or host.assignment.runtime != WEB or not host.processes.serving:
            return None
        threads = [0 if host.threads.variable else one for one in host.threads.of_each]
        return ThreadChoice(sorted(threads, reverse=True), self._why_fixed(host) or self._why_chosen(host))

    async def check_for_ever(self) -> None:
        if self._cores.slots == 1 or self._cores.threads:
            return
        checked_s = _now_s()
        while True:
            await asyncio.sleep(until_beat_s(PERIOD_S))
            if (seconds := _now_s() - checked_s) > PERIOD_S / 2:
                checked_s += seconds
                await self._check(seconds)

    async def _check(self, seconds: float) -> None:
        hosts = [self._hosts[key] for key in self._loader.memory.resident if key in self._hosts]
        for host in [host for host in self._apps if host not in hosts or self._why_fixed(host)]:
            del self._apps[host]
            host.threads.drop_choice()
        active = [host for host in hosts if host in self._apps or self._has_worked(host, seconds)]
        loads = await self._measure(active if any(map(self._is_adjustable, active)) else [], seconds)
        for host in filter(self._is_adjustable, loads):
            others = (load.cores for other, load in loads.items() if other is not host)
            rivals = tuple(cores for cores in others if cores >= BUSY_CORES)
            if host not in self._apps and loads[host].is_parallel(has_rivals=bool(rivals)):
                self._apps[host] = _App(ThreadPolicy(self._cores.slots))
                self._apps[host].policy.start_from(host.threads.of_each)
            if (app := self._apps.get(host)) is not None and _now_s() >= app.rests_until_s:
                self._adjust(host, app, self._period(host, loads[host], rivals, seconds))

    async def _measure(self, hosts: list[ModelHost], seconds: float) -> dict[ModelHost, Load]:
        for key in self._meters.keys() - {host.key for host in hosts}:
            del self._meters[key]
        loads = {}
        for host in hosts:
            times: dict[int, CpuTimes] = {}
            for process in host.processes.serving:
                times |= await process.runner.cpu_times()
            loads[host] = self._meters[host.key].end_period(times, seconds)
        return loads

    def _period(self, host: ModelHost, load: Load, rivals: tuple[float, ...], seconds: float) -> Period:
        processes, requests, rate = host.processes, load.requests, load.rate
        if self._has_tasks(host):
            tasks = self._loader.memory.models[host.key].tasks
            requests += math.inf if tasks > processes.count else tasks
        if self._has_tasks(host) or host.threads.outdated():
            rate = 0.0
        return Period(seconds, load.cores, requests, rate, min(self._fitting(host), host.threads.limit), rivals)

    def _adjust(self, host: ModelHost, app: _App, period: Period) -> None:
        if host.restarts.is_pending or self._fitting(host) < 2:
            return
        if app.has_failed:  # the load that asked for that choice may be over
            app.policy.start_from(host.threads.of_each)
            app.has_failed = False
        app.policy.observe(period, self._loader.memory.models[host.key].load_ms / 1000, _now_s())
        host.threads.choose(app.policy.choice.threads)
        if any(not one.has_long_work for one in host.threads.outdated()):
            app.rests_until_s = math.inf
            self._background.begin(self._apply(host, app), f"threads of model {host.key[0]}")

    async def _apply(self, host: ModelHost, app: _App) -> None:
        rest_s = RETRY_S
        try:
            await host.apply_threads(app.policy.choice.processes)
            rest_s = PERIOD_S  # the current period has the restart in it
        except IdunnoError as error:
            log.warning("threads not changed", extra={"model": host.key[0], "error": without_lines(str(error))})
            host.threads.drop_choice()  # or a restart after a crash would fail too
            app.has_failed = True
        finally:
            app.rests_until_s = _now_s() + rest_s

    def _has_tasks(self, host: ModelHost) -> bool:
        return any(one.is_taken for one in host.processes.serving)

    def _has_worked(self, host: ModelHost, seconds: float) -> bool:
        model = self._loader.memory.models[host.key]
        last_ms = max(model.task_ms, host.processes.last_request_ms())
        return model.tasks > 0 or last_ms >= self._loader.now_ms() - 1000 * seconds

    def _fitting(self, host: ModelHost) -> int:
        """How many of its processes fit into memory, if idle models give way as the keeper asks."""
        memory, available = self._loader.memory, self._loader.available()
        model = memory.models[host.key]
        idle = memory.idle_victims(host.key, self._loader.now_ms(), available)
        room = memory.room(available - memory.margin) + sum(memory.models[key].staying_bytes for key in idle)
        return model.processes + room // memory.size_of_next(host.key)

    def _is_adjustable(self, host: ModelHost) -> bool:
        return host.state == "ready" and host.assignment.runtime == WEB and not self._why_fixed(host)

    def _why_fixed(self, host: ModelHost) -> str:
        if variable := host.threads.variable:
            return f"its own {variable} sets the threads"
        if self._cores.threads:
            return "as set in node.toml"
        if host.assignment.needs.gpu or (host.signature is not None and host.signature.is_engine):
            return "an engine, or an app on a GPU, is never restarted for speed"
        if host.version.is_single or host.restarts.stops_first:
            return "an app with state is never restarted for speed"
        return ""

    def _why_chosen(self, host: ModelHost) -> str:
        if (app := self._apps.get(host)) is None:
            return "the default"
        if app.has_failed:
            return "a process with other threads has failed to load"
        if self._fitting(host) < 2:
            return "a change of threads needs memory for a second process"
        _, threads, why = app.policy.choice
        return f"changing to {threads} for each, because {why}" if host.threads.outdated() else why


def _now_s() -> float:
    return asyncio.get_running_loop().time()
