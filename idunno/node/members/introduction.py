# Registers this node's process in the roster.
from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from typing import Final

import msgspec

from idunno.base.errors import Conflict, IdunnoError, Incompatible, InvalidArgument, NotFound, PermissionDenied
from idunno.consensus.driver import RaftDriver
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema.commands import UpdateNode
from idunno.models.hosted.devices import Device
from idunno.models.hosted.needs import ContainerSupport, Resources
from idunno.wire.attempts import Attempts
from idunno.wire.calls import Actor, Role

log = logging.getLogger("idunno.node")

INTRODUCE_S: Final = 10.0
REFUSALS: Final = (Conflict, Incompatible, InvalidArgument, NotFound, PermissionDenied)
"""Errors by which the roster refuses this node permanently. Any other error is transient."""


async def catch_up(driver: RaftDriver, coordinator: Coordinator) -> None:
    """Wait until this node has applied the whole log, or receives and applies nothing more of it.

    The node is introduced only after that, because replies wait for the copies of all nodes that
    are present.
    """
    while True:
        before = driver.received, driver.applied_index
        try:
            await coordinator.read(INTRODUCE_S)
            return
        except IdunnoError as error:
            log.info("this node has not caught up yet", extra={"error": str(error)})
        if (driver.received, driver.applied_index) == before and not driver.busy_with_snapshot:
            return
        await asyncio.sleep(0.5)  # an error may come without any delay


class Introduction:
    """Registers this process in the roster, and again whenever its resources change."""

    def __init__(self, resources: Resources, coordinator: Coordinator) -> None:
        self._resources, self._coordinator = resources, coordinator
        self._sent: Resources | None = None
        self._is_due = asyncio.Event()
        self.is_current = asyncio.Event()
        """Set while the roster has them."""

    def report_containers(self, support: ContainerSupport) -> None:
        self._resources = msgspec.structs.replace(self._resources, containers=support)
        self._compare()

    def report_devices(self, devices: tuple[Device, ...]) -> None:
        self._resources = msgspec.structs.replace(self._resources, devices=devices)
        self._compare()

    async def run(self, command: UpdateNode, on_known: Callable[[], None]) -> None:
        """Never returns. Raises one of REFUSALS."""
        await self._send(command)
        on_known()
        while True:
            await self._is_due.wait()
            await self._send(command)

    async def _send(self, command: UpdateNode) -> None:
        self._is_due.clear()
        self._sent = self._resources
        await _register(msgspec.structs.replace(command, resources=self._sent), self._coordinator)
        if not self._is_due.is_set():
            self.is_current.set()

    def _compare(self) -> None:
        if self._resources != self._sent:
            self.is_current.clear()
            self._is_due.set()


async def _register(command: UpdateNode, coordinator: Coordinator) -> None:
    attempts = Attempts("the introduction", lambda: math.inf, changes=False)
    async for _ in attempts:
        try:
            await coordinator.propose(command, actor=Actor(command.node, Role.NODE), timeout_s=INTRODUCE_S)
            await coordinator.read(INTRODUCE_S)
            return
        except IdunnoError as error:
            attempts.failed(error, passes=not isinstance(error, REFUSALS))
            log.warning("the others do not know this node yet", extra={"error": str(error)})
