"""Replaces this worker's sick processes. The I/O shell of core/sickness.py."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from idunno.base.errors import IdunnoError
from idunno.base.tasks import until_beat_s
from idunno.coordinator.ports import Log
from idunno.ipc.activity import Symptom
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.core.model_memory import Key
from idunno.worker.core.sickness import Crashes, Sickness, in_words
from idunno.worker.hosting.host import ModelHost
from idunno.worker.processes import reasons
from idunno.worker.processes.life_cycle import Process

if TYPE_CHECKING:
    from idunno.worker.agent import Agent

log = logging.getLogger("idunno.worker")

CHECK_S: Final = 3.0


class Healer:
    """The watch over all processes of a worker, and the problems that it finds."""

    def __init__(self, cluster: Log, agent: Agent) -> None:
        self._machine, self._agent = cluster.machine, agent
        self._sicknesses: dict[ModelHost, Sickness[Process]] = {}
        self._healing: set[ModelHost] = set()
        self._crashes: dict[str, Crashes] = {}

    def failing_paths(self) -> Iterator[tuple[Key, str]]:
        """The versions of which a process has failed its health path twice in a row, and how."""
        for host in self._hosts():
            for process in host.processes.serving:
                for symptom in process.runner.symptoms():
                    if symptom.status is not None and symptom.lasted_s >= 1:
                        yield host.key, in_words(symptom, host.restarts.settings.health)

    def crashing(self) -> list[str]:
        return [model for model, crashes in self._crashes.items() if crashes.are_frequent(_now_s())]

    def outdated(self) -> list[tuple[Key, str]]:
        """The versions that do not load with their current settings, and why."""
        return [(host.key, without_lines(error)) for host in self._hosts() if (error := host.restarts.why_outdated)]

    async def check_for_ever(self) -> None:
        while True:
            await asyncio.sleep(until_beat_s(CHECK_S))
            self._count_crashes()
            self._sicknesses = {host: one for host, one in self._sicknesses.items() if not one.is_over(_now_s())}
            for host in self._hosts():
                if host not in self._healing and any(one.runner.symptoms() for one in host.processes.serving):
                    self._healing.add(host)
                    self._agent.background.begin(self._heal(host), f"heal model {host.key[0]}")

    def _hosts(self) -> list[ModelHost]:
        hosts = (self._agent.host(*key) for key in self._agent.loader.memory.resident)
        return [host for host in hosts if host is not None and host.state == "ready"]

    def _count_crashes(self) -> None:
        before, self._crashes = self._crashes, {}
        for model, total in self._agent.loader.restarts.items():
            if (record := self._machine.registry.find(model)) is not None:
                crashes = self._crashes[model] = before.get(model) or Crashes(record.version)
                crashes.update(record.version, total, _now_s())

    async def _heal(self, host: ModelHost) -> None:
        sickness = self._sicknesses.setdefault(host, Sickness())
        try:
            for _ in range(host.processes.count):
                symptoms = {one: one.runner.symptoms() for one in host.processes.serving}
                if (sick := sickness.next_to_replace(symptoms, _now_s())) is None:
                    return
                if await _replace(host, *sick):
                    sickness.on_replaced(*sick, symptoms, _now_s())
                else:
                    sickness.on_not_replaced(_now_s())
        finally:
            self._healing.discard(host)


async def _replace(host: ModelHost, process: Process, symptom: Symptom) -> bool:
    """Returns whether a new process has taken its place."""
    log.warning("sick process is replaced", extra={"model": host.key[0]})
    runner, why = process.runner, in_words(symptom, host.restarts.settings.health)
    runner.note(f"idunno replaces this process: {why}")
    try:
        await host.heal(process, reasons.sick(why))
    except IdunnoError as error:
        runner.note(f"idunno will try again, because the new process has failed: {without_lines(str(error))}")
        return False
    return True


def _now_s() -> float:
    return asyncio.get_running_loop().time()
