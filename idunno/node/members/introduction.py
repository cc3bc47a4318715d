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
from idunno.coordinator.applier import Applier
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema.commands import UpdateNode
from idunno.coordinator.state_machine.schema.effects import RosterChanged
from idunno.models.hosted.needs import NEEDS_SINCE, Resources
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


async def introduce(
    command: UpdateNode, resources: Resources, coordinator: Coordinator, applier: Applier, on_known: Callable[[], None]
) -> None:
    """Register this process in the roster. If that cannot hold `resources` yet, they follow after
    the cluster's upgrade. Raises one of REFUSALS."""
    upgraded = asyncio.Event()

    def check_version(*_: object) -> None:
        if coordinator.machine.roster.machine_version >= NEEDS_SINCE:
            upgraded.set()

    check_version()
    complete = msgspec.structs.replace(command, resources=resources)
    if upgraded.is_set():
        await _register(complete, coordinator)
        on_known()
        return
    applier.subscribe(check_version, RosterChanged)
    await _register(command, coordinator)
    on_known()
    await upgraded.wait()
    await _register(complete, coordinator)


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
