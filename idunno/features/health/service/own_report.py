# What this node knows about its own gateway, models, certificate and limits.
from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.text import some_of
from idunno.coordinator.api import Attention
from idunno.features.gpus.service.uses import with_unopened_gpus
from idunno.features.health import core
from idunno.features.health.service.doubts import Doubts
from idunno.gateway.inference.core.health import FailingVersion
from idunno.node.gateway.supervisor import GatewaySupervisor
from idunno.node.system.context import NodeContext
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.health.healer import Healer
from idunno.worker.proofs import Proofs

if TYPE_CHECKING:
    from idunno.node.platform import Platform

SILENT_POLLS: Final = 10
"""A gateway that crashes is back long before it has missed so many polls."""


class Report(msgspec.Struct, frozen=True):
    """One node's part of the cluster's health."""

    problems: list[Attention] = []
    awaited: list[str] = []  # what it has yet to do before it is known to work
    uncalled: list[str] = []  # the models that it has passed without a call; at most PER_KIND_MAX
    doubted: list[str] = []  # the models that have failed here, and have not been seen to work since
    unhealthy: list[tuple[str, int]] = []  # the versions that fail their health path here


class OwnReport:
    """The source of this node's reports. `gateway` is None on a node without one."""

    def __init__(
        self,
        name: str,
        platform: Platform,
        node: NodeContext,
        proofs: Proofs,
        healer: Healer,
        gateway: GatewaySupervisor | None,
    ) -> None:
        self.name, self._platform, self._proofs, self._gateway = name, platform, proofs, gateway
        self._node, self._driver, self._healer = node, node.driver, healer
        self._doubts = None if gateway is None else Doubts(node, gateway.stats.counts)
        self._failing: list[FailingVersion] = []
        self.address_problems: Callable[[], list[Attention]] = list
        self.data_problems: Callable[[], Iterable[Attention]] = list
        self.link_problems: Callable[[], list[Attention]] = list
        self._certificate: list[Attention] = []
        self._missed_polls = 0

    async def refresh(self) -> None:
        """Read what is outside this process."""
        if (certificate_days := self._platform.certificate_days) is not None:
            try:
                days, error = await self._platform.offload(certificate_days), ""
            except ValueError as unreadable:
                days, error = None, str(unreadable)
            self._certificate = list(core.certificate_problems(self.name, days, error))
        if self._gateway is not None and self._gateway.is_needed:
            if (failing := await self._gateway.stats.failing()) is None:
                self._missed_polls += 1
            else:
                self._failing, self._missed_polls = failing, 0
        if self._doubts is not None:
            await self._doubts.update(self._failing, asyncio.get_running_loop().time())

    def current(self) -> Report:
        name, failures, awaited = self.name, self._proofs.failures(), []
        problems = [
            *(
                core.failing_model(one.model, one.version, one.cause, name, one.route, is_urgent=one.is_urgent)
                for one in self._failing
            ),
            *(core.failed_setup(*key, without_lines(failure.error), name) for key, failure in failures.items()),
            *(core.failing_path(*key, failure, name) for key, failure in self._healer.failing_paths()),
            *(core.crashing_model(model, name) for model in self._healer.crashing()),
            *(core.outdated_settings(*key, error, name) for key, error in self._healer.outdated()),
            *(core.unopened_gpus(*key, name) for key in sorted(with_unopened_gpus(self._node))),
            *self._lost_states(),
            *self.data_problems(),
            *self._certificate,
            *self.address_problems(),
            *self.link_problems(),
        ]
        if self._driver.problem:
            problems.append(core.outside_consensus(name, self._driver.problem))
        if shortage := self._platform.shortage():
            problems.append(core.near_limit(name, shortage))
        if self._missed_polls >= SILENT_POLLS:
            problems.append(core.silent_gateway(name))
        elif self._missed_polls:
            awaited.append(f"the gateway of {name} has not responded yet")
        if (unproved := self._proofs.unproved()) is None:
            awaited.append(f"{name} has not caught up with the cluster yet")
        elif unproved:
            awaited.append(f"{name} has yet to load {some_of(sorted({model for model, _ in unproved}))}")
        uncalled = sorted({model for model, _ in self._proofs.uncalled()})
        doubted = [] if self._doubts is None else sorted(self._doubts.models())
        unhealthy = sorted({key for key, _ in self._healer.failing_paths()})[: core.PER_KIND_MAX]
        return Report(core.merged(problems), awaited, uncalled[: core.PER_KIND_MAX], doubted, unhealthy)

    def _lost_states(self) -> Iterator[Attention]:
        for model, end in self._proofs.agent.lost_states():
            if self._node.machine.registry.find(model) is not None:
                yield core.lost_state(model, end.reason, self.name)
