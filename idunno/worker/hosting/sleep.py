"""Ends the processes of idle deployments that have `sleep-after`. The I/O shell of idleness.py.

Rule 1: Sleep is an optional stop. It begins only after the gateway has confirmed that the process
        has no request, and has stopped sending it any.
Rule 2: A process stays if no volume can take its data yet, or if that cannot be ruled out.
Rule 3: It also stays while the disk could not take the process of its wake.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from idunno.base.errors import DiskFailed, IdunnoError
from idunno.base.tasks import Tasks
from idunno.scheduler.core.common.messages import Sleeper
from idunno.worker.core.held_model import Key
from idunno.worker.core.idleness import Idleness
from idunno.worker.hosting.host import ModelHost
from idunno.worker.hosting.loads import ModelLoader
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process

INSPECT_AGAIN_MS: Final = 30_000
SAMPLE_S: Final = 0.5
WANTED_CORES_MIN: Final = 0.6
"""On a busy machine, a process that computes mostly waits for a core."""
COMPUTES: Final = "it computes, although it has no requests"
HAS_FILES: Final = "it has written data that no volume can take yet: see `idunno status`"
HAS_RECORDS: Final = "it holds results of checks, which its node cannot take over"


@dataclass(slots=True)
class _Awake:
    """A version that may sleep, while it does not."""

    idleness: Idleness
    obstacle: str = ""
    try_after_ms: int = 0
    is_being_tried: bool = False  # a task is putting it to sleep


class SleepWatch:
    """The watch over a worker's versions that may sleep. `hosts`: the agent's live mapping.
    `may_end`: as in ProcessChannels."""

    def __init__(
        self, hosts: Mapping[Key, ModelHost], loader: ModelLoader, may_end: Callable[[Key], bool], background: Tasks
    ) -> None:
        self._hosts, self._loader, self._may_end, self._background = hosts, loader, may_end, background
        self._awake: dict[ModelHost, _Awake] = {}

    def reports(self) -> list[Sleeper]:
        return [
            Sleeper(*host.key, host.version.is_asleep, host.loads.last_ms, self._obstacle_of(host))
            for host in self._hosts.values()
            if host.version.sleep_after_s and host.is_serving
        ]

    def check(self) -> None:
        """Call this every second while any model is loaded."""
        hosts = (self._hosts.get(key) for key in self._loader.memory.resident)
        now_ms = self._loader.now_ms()
        self._awake = {
            host: self._awake.get(host) or _Awake(Idleness(now_ms))
            for host in hosts
            if host is not None and host.version.sleep_after_s and host.state in ("ready", "restarting")
        }
        for host, awake in self._awake.items():
            self._loader.memory.models[host.key].has_obstacle = bool(awake.obstacle)
            if self._observe(host, awake, now_ms) and not awake.is_being_tried and now_ms >= awake.try_after_ms:
                awake.is_being_tried = True
                self._background.begin(self._try_to_sleep(host, awake), f"sleep of model {host.key[0]}")

    def _obstacle_of(self, host: ModelHost) -> str:
        return self._awake[host].obstacle if host in self._awake and host.state == "ready" else ""

    def _observe(self, host: ModelHost, awake: _Awake, now_ms: int) -> bool:
        """Note its latest work, and return whether it is time for it to sleep."""
        idleness, after_ms = awake.idleness, 1000 * host.version.sleep_after_s
        idleness.on_use(max(host.version.used_ms, host.processes.last_request_ms()))
        idleness.on_cpu({one: one.runner.cpu_s for one in host.processes.serving}, now_ms, after_ms)
        if not after_ms or not idleness.is_unused(now_ms, after_ms):
            self._set_obstacle(awake, "")
            return False
        if idleness.has_computed(now_ms, after_ms):
            self._set_obstacle(awake, COMPUTES if idleness.computes_by_itself else "")
            return False
        return self._is_at_rest(host)

    def _is_at_rest(self, host: ModelHost) -> bool:
        """Whether nothing in the worker uses it, or is about to."""
        has_new_settings = host.restarts.is_pending and not host.restarts.error
        if host.state != "ready" or host.restarts.is_replacing or has_new_settings:
            return False
        model = self._loader.memory.models[host.key]
        is_wanted = model.tasks or model.waiting or model.kept or model.draining
        return not (is_wanted or model.has_long_work) and all(one.is_idle for one in host.processes.active)

    async def _try_to_sleep(self, host: ModelHost, awake: _Awake) -> None:
        seen_s = {one: one.runner.last_request_s for one in host.processes.serving}
        try:
            if await _cores_wanted(list(seen_s)) >= WANTED_CORES_MIN:
                awake.idleness.on_computing(self._loader.now_ms())
                return
            obstacle = await self._find_obstacle(host, list(seen_s))
            self._set_obstacle(awake, obstacle)
            if obstacle:
                awake.try_after_ms = self._loader.now_ms() + INSPECT_AGAIN_MS
                return
            for process, since_s in seen_s.items():
                if not (process.is_idle and self._observe(host, awake, self._loader.now_ms())):
                    return
                await self._stop_if_idle(host, process, since_s)
        finally:
            awake.is_being_tried = False

    async def _find_obstacle(self, host: ModelHost, processes: list[Process]) -> str:
        try:
            await host.loads.check_stop_and_start()
        except DiskFailed as error:
            return f"it could not wake, because {error}"
        try:
            for process in processes:
                if await process.runner.unsaved_files():
                    return HAS_FILES
        except IdunnoError as error:
            return f"it may have data that no volume has: {error}"
        return "" if self._may_end(host.key) else HAS_RECORDS

    async def _stop_if_idle(self, host: ModelHost, process: Process, since_s: float) -> None:
        reason = reasons.sleep(host.version.sleep_after_s)
        with host.processes.taken(process, for_sleep=True):
            is_withdrawn = await process.runner.withdraw_if_idle(since_s)
        if is_withdrawn:
            if host.processes.active == [process]:
                host.unload(reason)
            host.processes.retire(process, reason)

    def _set_obstacle(self, awake: _Awake, obstacle: str) -> None:
        if awake.obstacle != obstacle:
            awake.obstacle, awake.try_after_ms = obstacle, 0
            self._loader.on_sleeper_changed()


async def _cores_wanted(processes: list[Process]) -> float:
    """How many cores they use or wait for now."""

    async def total_s() -> float:
        return sum([sum(times) for one in processes for times in (await one.runner.cpu_times()).values()])

    clock = asyncio.get_running_loop().time
    began_s, before_s = clock(), await total_s()
    await asyncio.sleep(SAMPLE_S)
    return (await total_s() - before_s) / (clock() - began_s)
