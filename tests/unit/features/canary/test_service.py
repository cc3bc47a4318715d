# The leader's rounds, with a real state machine and gateways that are dictionaries.
from __future__ import annotations

import asyncio
import random
from types import SimpleNamespace

import pytest

from idunno.base import tasks
from idunno.base.errors import Unavailable
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.features.accuracy.api import ACCURACY, Accuracy, AccuracyDay
from idunno.features.canary.core import rules
from idunno.features.canary.core.pairs import Sample
from idunno.features.canary.service import ROUND_S, CanaryService, rolled_back
from idunno.scheduler.api.canary import CANARY, GetCanary, encode_rule
from idunno.wire.calls import Actor, Role
from tests.support.fake_cluster import node_context
from tests.support.state_machine import ALICE, BOB, N1, N2, SYSTEM, World, block

pytestmark = pytest.mark.virtual_time

ROOT = Actor("root@local", Role.ADMIN)
GOOD, BAD = Sample(2, 250, [(0.01, 0.01)] * 250), Sample(2, 250, [(None, 0.01)] * 250)


class Cluster:
    """`samples`: what each node sends in every round. None: it does not respond."""

    def __init__(self, rule, samples, owner=ROOT):
        self.world, self.samples, self.handlers, self.days = World.newest(), samples, {}, []
        self.machine = self.world.machine
        self.world.deployed()
        files = (ModelFile("model.onnx", "new", self.world.put("new", "new"), 10, (block("new"),)),)
        self.world.do(
            c.Deploy("digits", "onnx", files, 0, 0, 1_000, 0, 0, (N1,), 10, rule=encode_rule(rules.parse(rule))), owner
        )
        self.world.do(c.ReportWorker("digits", 2, N1), SYSTEM)

    def now_ms(self):
        return self.world.now_ms

    async def read(self, timeout_s):
        return self.machine

    async def propose(self, command, *, actor, timeout_s):
        return self.world.do(command, actor), 1

    def register(self, method, handler):
        self.handlers[method.name] = handler

    def to(self, node):
        async def call(method, request, timeout_s):
            if method is ACCURACY:
                return Accuracy("digits", "classification", online=self.days)
            if (sample := self.samples.get(node, Sample())) is None:
                raise Unavailable("down")
            return sample

        return SimpleNamespace(call=call)

    async def lead(self, rounds, actor=ALICE):
        """A new leader judges so many rounds. Returns the report."""
        service = CanaryService(node_context(id=N1, cluster=self, peers=self, server=self, rng=random.Random(1)), None)
        leading = tasks.begin(service.lead(), "canary rules")
        await asyncio.sleep((rounds + 0.5) * ROUND_S)
        await tasks.end(leading)
        call = SimpleNamespace(request=GetCanary("digits"), actor=actor, remaining_s=lambda: 10.0)
        return (await self.handlers[CANARY.name](call)).report


async def test_each_new_leader_carries_on_with_the_traffic_of_all_nodes():
    cluster = Cluster("time=0", {N1: GOOD, N2: BAD})
    assert [(await cluster.lead(1)).state for _ in range(3)] == ["undecided", "undecided", "rolled back"]
    ((report, _),) = rolled_back(cluster.machine.registry)
    assert (report.version, report.checks[0].count, cluster.machine.registry.rollout("digits")) == (2, 750, None)


async def test_nothing_is_written_without_traffic_or_promoted_while_a_node_is_silent():
    cluster = Cluster("time=0", {})
    entries = len(cluster.world.log)
    assert "no request" in (await cluster.lead(10)).reason
    assert len(cluster.world.log) == entries
    cluster.samples = {N1: GOOD, N2: None}
    assert (await cluster.lead(5)).reason == "the requests of n2 are missing"
    cluster.samples = {}
    assert (await cluster.lead(1)).state == "promoted"
    assert cluster.machine.registry.get("digits").version == 2


async def test_late_labels_decide_and_only_the_owner_sees_their_numbers():
    cluster = Cluster("accuracy=2%,time=0", {N1: GOOD})
    assert "no labels yet" in (await cluster.lead(4)).checks[1].text
    cluster.samples = {}
    cluster.days = [AccuracyDay("day", 1, 9_000, 8_100, 900, 900), AccuracyDay("day", 2, 1_000, 750, 250, 250)]
    report = await cluster.lead(1)
    assert (report.state, report.checks[1].canary) == ("rolled back", 0.75)
    assert "75" not in str((await cluster.lead(0, BOB)).checks[1])


async def test_the_canary_of_a_user_who_is_gone_is_not_promoted():
    assert "alice deployed it, and may no longer" in (await Cluster("time=0", {N1: GOOD}, ALICE).lead(5)).reason
