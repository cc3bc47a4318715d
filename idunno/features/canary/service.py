# Promotes or rolls back the canaries that have a rule, while this node leads.
#
# Rule 1: a gateway hands out each pair once. So a round that is not written is lost, and never
#         counted twice.
# Rule 2: all else is in the log, so any node can report, and a new leader carries on.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError, PermissionDenied
from idunno.base.times import iso_time
from idunno.coordinator.state_machine import permissions, reading
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.commands import JudgeRollout, Promote
from idunno.coordinator.state_machine.schema.records import deployer_of
from idunno.coordinator.state_machine.schema.team_commands import MODEL
from idunno.coordinator.state_machine.state.registry import Registry
from idunno.coordinator.state_machine.state.registry_state import Decision, Rollout
from idunno.features.accuracy.api import ACCURACY, GetAccuracy
from idunno.features.canary.core import evidence, rules
from idunno.features.canary.core.evidence import Evidence
from idunno.features.canary.core.pairs import Sample, merged
from idunno.features.canary.core.verdict import PROMOTED, ROLLED_BACK, UNDECIDED, verdict
from idunno.features.health.service.exchange import why_unhealthy
from idunno.node.system.context import NodeContext
from idunno.scheduler.api.canary import (
    CANARY,
    CanaryCheck,
    CanaryReport,
    CanaryRule,
    FoundCanary,
    GetCanary,
    decode_rule,
)
from idunno.wire.calls import Actor, Call, Method, Role, left_s

log = logging.getLogger("idunno.node")

ROUND_S: Final = 5.0
ASK_S: Final = 2.0
READ_S: Final = 10.0
MODELS_AT_ONCE: Final = 8
NODES_NAMED: Final = 5

PAIRS: Final = Method("node.canary-pairs", GetCanary, Sample, Role.NODE, provisional=True)


class CanaryService:
    """Gathers the evidence on canaries, and judges them. `take(model, timeout_s)`: the pairs of
    this node's gateway."""

    def __init__(self, node: NodeContext, take: Callable[[str, float], Awaitable[Sample]]) -> None:
        self._node, self._take = node, take
        node.server.register(CANARY, self._canary)
        node.server.register(PAIRS, self._pairs)

    async def _canary(self, call: Call[GetCanary]) -> FoundCanary:
        machine, model = await self._node.cluster.read(left_s(call)), call.request.model
        registry = machine.registry
        rollout, decision = registry.rollout(registry.get(model).model), registry.decision(model)
        if rollout is not None and rollout.rule:
            known = evidence.decode(rollout.evidence, decode_rule(rollout.rule))
            report = _report(machine, model, rollout, known, self._node.now_ms())
            if report.state != UNDECIDED:
                report = replace(report, state=UNDECIDED, reason=f"it is about to be {report.state}")
        elif decision is not None:
            report = _decided(model, decision)
        else:
            return FoundCanary(None)
        return FoundCanary(report if reading.owns(machine, call.actor, model) else _public(report))

    async def _pairs(self, call: Call[GetCanary]) -> Sample:
        return await self._take(call.request.model, left_s(call))

    # -- the leader --------------------------------------------------------------------------------

    async def lead(self) -> None:
        """Judge the canaries in rounds. The node runs this while it leads."""
        turns = asyncio.Semaphore(MODELS_AT_ONCE)

        async def judge(model: str) -> None:
            try:
                async with turns:
                    await self._judge(model)
            except IdunnoError as error:  # the next round, or another leader, goes on
                log.info("canary not judged", extra={"model": model, "error": str(error)})

        while True:
            await asyncio.sleep(ROUND_S)
            await asyncio.gather(*map(judge, self._node.machine.registry.with_rules()))

    async def _judge(self, model: str) -> None:
        registry = (await self._node.cluster.read(READ_S)).registry
        if (rollout := registry.rollout(model)) is None or not rollout.rule:
            return
        rule, stable = decode_rule(rollout.rule), registry.get(model).version
        before = evidence.decode(rollout.evidence, rule)
        known = before if rule.accuracy is None else await self._with_labels(before, model, rollout.version, stable)
        samples, silent = await self._gather(model, rollout.version)
        unhealthy = await why_unhealthy(self._node, model, rollout.version)
        now_ms, machine = self._node.now_ms(), self._node.machine
        if machine.registry.rollout(model) != rollout:
            return
        known = evidence.after_round(known, merged(samples, self._node.rng), now_ms)
        if silent or rule.accuracy is None:
            known = replace(
                known, missing=f"the requests of {', '.join(silent[:NODES_NAMED])} are missing" if silent else ""
            )
        if unhealthy:
            known = replace(known, missing=unhealthy)
        report, decision = _report(machine, model, rollout, known, now_ms), b""
        if report.state != UNDECIDED:
            decision = msgspec.msgpack.encode(replace(report, decided=iso_time(now_ms)))
        elif known == before:
            return
        command = JudgeRollout(
            model, rollout.version, rollout.revision, evidence.encode(known), decision, report.state == PROMOTED
        )
        await self._node.cluster.propose(command, actor=Actor(self._node.id, Role.NODE), timeout_s=READ_S)
        if decision:
            numbers = {
                check.name: f"{check.result}: {check.text}" for check in _public(report).checks if check.name != "time"
            }
            about = {"model": model, "version": report.version, "rule": rules.text_of(rule), "reason": report.reason}
            if command.promote:
                log.info("canary promoted by its rule", extra=about | numbers)
            else:
                log.warning("canary rolled back by its rule", extra=about | numbers)

    async def _with_labels(self, known: Evidence, model: str, canary: int, stable: int) -> Evidence:
        try:
            accuracy = await self._node.peers.to(self._node.id).call(
                ACCURACY, GetAccuracy(model, all_days=True), timeout_s=READ_S
            )
        except IdunnoError as error:  # errors and latency can still roll it back
            return replace(known, missing=f"its accuracy cannot be read ({error.code})")
        losses = evidence.losses_of(accuracy, canary, stable)
        unanswered = evidence.unanswered_of(accuracy, canary, stable)
        return replace(known, losses=losses, unanswered=unanswered, missing="")

    async def _gather(self, model: str, version: int) -> tuple[list[Sample], list[str]]:
        """The samples of the present nodes, and the names of those that sent none."""
        roster = self._node.machine.roster
        samples, silent = await self._node.call_all(roster.present_nodes(), PAIRS, GetCanary(model), timeout_s=ASK_S)
        return [sample for sample in samples.values() if sample.version == version], list(map(roster.name, silent))


def rolled_back(registry: Registry) -> list[tuple[CanaryReport, float]]:
    """The automatic rollbacks that no deploy has followed, each with its Unix time."""
    return [(_decided(model, decision), decision.at_ms / 1000) for model, decision in registry.rolled_back()]


def _public(report: CanaryReport) -> CanaryReport:
    """For other users, and for the log, which they may search."""
    text = "only the model's owner and admins see the numbers"
    checks = [CanaryCheck(one.name, one.result, text) if one.name == "accuracy" else one for one in report.checks]
    return replace(report, checks=checks)


def _decided(model: str, decision: Decision) -> CanaryReport:
    if not decision.writer:
        return msgspec.msgpack.decode(decision.report, type=CanaryReport)
    reason = (
        f"version {decision.writer} has written files, which are kept, so {model} has only one process: deploy the new "
        f"version without a canary or shadow, or run `idunno config {model} --ephemeral` if the files need not last"
    )
    versions, when = (decision.version, decision.writer), iso_time(decision.at_ms)
    return CanaryReport(model, *versions, CanaryRule(), ROLLED_BACK, reason, [], when, by_rule=False)


def _report(machine: ClusterStateMachine, model: str, rollout: Rollout, known: Evidence, now_ms: int) -> CanaryReport:
    record, rule = machine.registry.version(model, rollout.version), decode_rule(rollout.rule)
    assert record is not None, "the version of a rollout is kept"
    deployer = deployer_of(record)
    owners = machine.shares.lineage(MODEL, model, machine.registry.get(model).owner)
    # The leader acts for the user who deployed the canary, perhaps days ago, or for a successor.
    user = owners[-1] if deployer in owners and not record.is_upstream else deployer
    try:
        permissions.check(Promote(model, 100), permissions.present_actor(machine.roster, user), machine)
    except PermissionDenied:
        known = replace(known, missing=f"{deployer} deployed it, and may no longer promote it: decide by hand")
    found = verdict(rule, known, record.state, now_ms)
    return CanaryReport(model, rollout.version, machine.registry.get(model).version, rule, *found)
