"""What stands for containers on GPUs, and for the driver that sees who uses each card."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any

from idunno.base.errors import ModelFailed
from idunno.ipc.control import Load, Loaded
from idunno.models.hosted.devices import CUDA, Device, Gpu
from idunno.models.signature import Signature
from idunno.scheduler.core.common.messages import Assignment
from idunno.worker.core.process_spec import ProcessSpec
from idunno.worker.processes.runner import ModelDied, ProcessRole
from tests.simulation.fakes.models import ServingRunner, SimRunner

CARD_BYTES = 24 * 10**9
LOAD_S, STOP_S = 8.0, 1.5


def cards_of(name: str, count: int) -> tuple[Gpu, ...]:
    return tuple(Gpu(Device(f"cuda:{name}-{number}", "card", CUDA, CARD_BYTES)) for number in range(count))


def image_of(assignment: Assignment, files: object) -> AbstractAsyncContextManager[str]:
    return nullcontext(assignment.needs.container and "image")


class Driver:
    """Of one machine. `found` hears of a card that is given twice."""

    def __init__(self, found: Callable[[str], None]) -> None:
        self._found = found
        self._users: list[tuple[SimRunner, set[str], bool]] = []
        self.broken: set[str] = set()
        """The cards on which no load succeeds."""
        self.loads: list[tuple[str, int]] = []
        """The model and version of each container that has begun to load."""

    def open(self, runner: SimRunner, spec: ProcessSpec) -> None:
        cards = {gpu.device.id for gpu in ((spec.gpu,) if spec.gpu else spec.cards.gpus)}
        is_whole = spec.gpu is None and not spec.cards.is_shared
        self._users = [user for user in self._users if user[0].alive]
        for _, others, has_whole in self._users:
            if cards & others and (is_whole or has_whole):
                self._found(f"{sorted(cards & others)} is given twice")
        self._users.append((runner, cards, is_whole))

    def engines(self, model: str = "") -> list[Engine]:
        """The containers that serve."""
        alive = (runner for runner, _, _ in self._users if isinstance(runner, Engine) and runner.is_serving)
        return [engine for engine in alive if model in ("", engine.role.model)]

    def reset(self) -> None:
        """The node has ended, and its processes with it."""
        self._users = []


class Engine(ServingRunner):
    """A container that is slow to load and to stop."""

    def __init__(self, *args: Any, driver: Driver, spec: ProcessSpec, **more: Any) -> None:
        super().__init__(*args, **more)
        self._driver, self.spec, self.role = driver, spec, ProcessRole("")
        self.is_stopping = self._has_loaded = False

    @property
    def is_serving(self) -> bool:
        return self.alive and self._has_loaded and not self.is_stopping

    async def load(self, request: Load, role: ProcessRole, *, timeout_s: float) -> Loaded:
        self.role, self._ended = role, lambda had_requests: self.on_exit(had_requests)
        self._driver.loads.append((role.model, role.version))
        await self._take(LOAD_S, timeout_s)
        if self._driver.broken & {gpu.device.id for gpu in self.spec.cards.gpus}:
            raise ModelFailed("the card has fallen off the bus")
        loaded = await SimRunner.load(self, request, role, timeout_s=timeout_s)
        if not self.alive:
            raise ModelDied("model died: signal 9 (killed)", "signal 9 (killed)", killed=True)
        if not role.is_private:
            self.activate(None)
        return loaded

    def activate(self, signature: Signature | None) -> None:
        self._channel.model, self._channel.version, self._has_loaded = self.role.model, self.role.version, True
        self._channels.opened(self._channel, None)

    async def close(self) -> None:
        self.is_stopping = True
        await asyncio.shield(self._stop())

    async def _stop(self) -> None:
        await self._channels.withdraw(self._channel)
        await asyncio.sleep(STOP_S * self.alive)
        self.die()
