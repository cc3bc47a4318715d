# Finds out whether this node can run containers, and keeps the roster informed.
#
# Rule 1: Podman is not started until a container is wanted. Until then, the static check counts.
# Rule 2: A trial that has passed is not repeated, so a busy machine loses no running container.
# Rule 3: A failed trial is repeated on request, or while some version has an image.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec.structs import replace

from idunno.base.errors import ModelFailed
from idunno.base.tasks import Tasks, is_set_within, until_beat_s
from idunno.coordinator.state_machine import fitting
from idunno.features.doctor.core.containers import Trial
from idunno.models.hosted.containers import own_architecture
from idunno.models.hosted.needs import REASON_CHARACTERS_MAX, ContainerSupport
from idunno.node.members.introduction import Introduction
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Empty, Method, Role

log = logging.getLogger("idunno.node")

TRY_CONTAINERS: Final = Method("node.try-containers", Empty, Empty, Role.NODE)
EXAMINE_CONTAINERS: Final = Method("check.containers", Empty, Trial, Role.NODE)
CHECK_S: Final = 30.0
"""How soon a node notices by itself that Podman was installed or repaired."""
LOG_S: Final = 30.0
"""For a read or a write of the replicated log, also across an election."""


class ContainerCheck:
    """This node's support for containers. `setting`: `containers` of node.toml. `why_not`, which
    blocks, `trial` and `why_no_mount`, which blocks too, return a fault with its fix, or ""."""

    def __init__(
        self,
        node: NodeContext,
        introduction: Introduction,
        setting: str,
        why_not: Callable[[], str],
        trial: Callable[[], Awaitable[str]],
        why_no_mount: Callable[[], str],
    ) -> None:
        self._node, self._introduction, self._setting = node, introduction, setting
        self._why_not, self._trial, self._why_no_mount = why_not, trial, why_no_mount
        self._is_wanted = self._has_passed = False
        self._trial_fault = ""
        self._tasks = Tasks()
        self._checking: asyncio.Task[None] | None = None
        self._support = ContainerSupport(setting, own_architecture())
        node.server.register(TRY_CONTAINERS, self._on_try)
        node.server.register(EXAMINE_CONTAINERS, self._on_examine)

    def start(self) -> None:
        self._tasks.begin(self._check_for_ever(), "checks of Podman")

    async def stop(self) -> None:
        await self._tasks.end()

    async def admit(self, model: str, version: int) -> None:
        """Raises ModelFailed unless this node may and can run the version's image."""
        machine = self._node.machine
        if machine.registry.version(model, version) is None:  # an assignment may be ahead of the log
            await self._node.cluster.read(LOG_S)
        if (record := machine.registry.version(model, version)) is None:
            raise ModelFailed(f"version {version} of {model} is gone: deploy it again")
        await self._try()
        if why := self._support.refusal(record.needs.container, is_admins=fitting.is_admins(machine.roster, record)):
            raise ModelFailed(f"this node does not run the container: {why}")

    async def _try(self) -> None:
        await self._check_with_trial()
        await is_set_within(self._introduction.is_current, LOG_S)

    async def _check_with_trial(self) -> None:
        self._is_wanted = True
        await self.check()

    async def _check_for_ever(self) -> None:
        await self.check()
        while self._setting != "off":
            await asyncio.sleep(until_beat_s(CHECK_S))
            if not self._trial_fault or self._is_needed():
                await self.check()

    def _is_needed(self) -> bool:
        return any(version.needs.container for version in self._node.machine.registry.all_versions())

    async def check(self) -> None:
        """Update the report. Callers share one check, which outlasts their deadlines."""
        if self._checking is None or self._checking.done():
            self._checking = self._tasks.begin(self._report(), "check of Podman")
        await asyncio.shield(self._checking)

    async def _report(self) -> None:
        fault = "" if self._setting == "off" else await self._fault()
        fault = " ".join(fault.split())
        if len(fault) > REASON_CHARACTERS_MAX:  # the fix is at its end
            half = REASON_CHARACTERS_MAX // 2 - 2
            fault = f"{fault[:half]}...{fault[-half:]}"
        self._support = replace(self._support, why_not=fault)
        self._introduction.report_containers(self._support)

    async def _fault(self) -> str:
        if why := await asyncio.to_thread(self._why_not):
            self._has_passed = False
            return why
        if self._has_passed or not self._is_wanted:
            return ""
        fault = self._trial_fault = await self._trial()
        if fault and not self._support.why_not:
            log.warning("this node cannot run containers", extra={"reason": fault})
        self._has_passed = not fault
        return fault

    async def _on_try(self, call: Call[Empty]) -> Empty:
        await self._try()
        return Empty()

    async def _on_examine(self, call: Call[Empty]) -> Trial:
        """It always starts a container, and needs no quorum."""
        if self._setting == "off":
            return Trial(is_off=True)
        if lacks := await asyncio.to_thread(self._why_not):
            return Trial(lacks=lacks)
        fault, why_no_mount = await asyncio.gather(self._present_fault(), asyncio.to_thread(self._why_no_mount))
        return Trial(fault=fault, why_no_mount=None if fault else why_no_mount)

    async def _present_fault(self) -> str:
        if self._has_passed:
            return await self._trial()
        await self._check_with_trial()
        return self._support.why_not
