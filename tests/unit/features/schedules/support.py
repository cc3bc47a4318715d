"""Two nodes' schedule services on one real state machine, for a virtual clock."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from types import SimpleNamespace

import msgspec
from blake3 import blake3

from idunno.base.tasks import Tasks
from idunno.coordinator.applier import Applier
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.dataset_commands import PlanDataset, SubmitDataset
from idunno.features.schedules import api
from idunno.features.schedules.service.service import ScheduleService
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.wire.calls import Empty
from tests.support.fake_cluster import node_context
from tests.support.state_machine import ALICE, N1, N2, SYSTEM, World, user

MIDNIGHT_MS = int(datetime(2027, 1, 1, tzinfo=UTC).timestamp()) * 1000
NAME = api.ByName("s")


class Node:
    """All that a service is given: its coordinator, server, files and datasets."""

    def __init__(self, cluster, me):
        self.cluster, self.me = cluster, me
        self.machine = cluster.machine
        self.driver = SimpleNamespace(leader=None, is_leader=False, on_leader=[])
        self.handlers = {}
        self.calls = 0
        self.freezes_at = None  # half a call: before or after its effect
        self.frozen, self.thawed = asyncio.Event(), asyncio.Event()
        self.tasks = Tasks()
        self.service = ScheduleService(
            node_context(id=me, cluster=self, applier=cluster.applier, server=self, files=self, now_ms=cluster.time_ms),
            datasets=self,
        )

    async def step(self):
        self.calls += 1
        if self.calls == self.freezes_at:
            self.frozen.set()
            await self.thawed.wait()
        await asyncio.sleep(0)

    def follow(self, leader):
        self.driver.leader = leader and leader.me
        self.driver.is_leader = leader is self
        for callback in self.driver.on_leader:
            callback(self.driver.leader, 1)

    def register(self, method, handler):
        self.handlers[method.name] = handler

    async def respond_at_leader(self, method, call, here):
        return await here(10)

    async def read(self, timeout_s):
        await self.step()
        return self.machine

    async def propose(self, command, *, actor=SYSTEM, timeout_s=0):
        await self.step()
        result = self.cluster.do(command, actor)
        await self.step()
        return result

    async def get(self, name, sink, *, timeout_s):
        record = self.machine.namespace.latest(name)
        await sink(0, self.cluster.contents[record.blocks[0].block])
        await self.step()
        return record

    async def put(self, source, name, *, size, if_version, **_):
        content = bytes(await source(size))
        block = blake3(content).hexdigest()
        self.cluster.contents[block] = content
        put = f"{self.me}-{self.calls}"
        return await self.propose(c.PutSmall(put=put, name=name, content=content, block=block, if_version=if_version))

    async def delete(self, name):
        await self.propose(c.DeleteFile(name))

    async def check(self, actor, spec):
        self.machine.registry.get(spec.model)
        if (refusal := self.cluster.refusals.get(actor)) is not None:
            raise refusal
        return spec

    async def start(self, actor, job, spec, *, schedule="", timeout_s=0):
        await self.check(actor, spec)
        await self.propose(
            SubmitDataset(job, spec.model, spec.output, msgspec.json.encode(spec), schedule), actor=actor
        )


class Cluster(World):
    """Its time begins at midnight. Alice has a model."""

    applier = None

    def begin(self):
        self.do(c.AddUser(user("alice", i=50), "t-user"), SYSTEM)
        self.do(c.AddUser(user("bob", i=51), "t-user"), SYSTEM)
        self.deployed()
        self.offset_ms = MIDNIGHT_MS - round(asyncio.get_running_loop().time() * 1000)
        self.applier = Applier(self.machine)
        self.contents = {}
        self.refusals = {}  # by actor
        self.started = []  # the minute of each run
        self.run_s = 5
        self.error = ""  # with which runs end
        self.nodes = [Node(self, N1), Node(self, N2)]
        self.elect(self.nodes[0])

    def time_ms(self):
        return self.offset_ms + round(asyncio.get_running_loop().time() * 1000)

    async def at(self, minute):
        await asyncio.sleep(minute * 60 - (self.time_ms() - MIDNIGHT_MS) / 1000)

    def elect(self, leader):
        self.leader = leader
        for node in self.nodes:
            node.follow(leader)

    def apply(self, command, actor=ALICE, request=""):
        if self.applier is None:
            return super().apply(command, actor, request)
        self.log.append(
            c.encode_entry(c.Entry(c.FORMAT, self.time_ms(), actor.name, actor.role.value, request, command))
        )
        applied = self.applier(self.machine.index + 1, self.log[-1])
        if isinstance(command, SubmitDataset) and applied.error is None and applied.result.changed:
            self.started.append((self.time_ms() - MIDNIGHT_MS) // 60_000)
            failure = c.FailAttempt(command.job, -1, N1, 0, self.error, fatal=True)
            end = failure if self.error else PlanDataset(command.job, N1, "")
            asyncio.get_running_loop().call_later(self.run_s, self.do, end, SYSTEM)
        return applied

    async def call(self, method, request=NAME, actor=ALICE):
        call = SimpleNamespace(request=request, actor=actor, remaining_s=lambda: 10)
        return await self.leader.handlers[method.name](call)

    async def add(self, cron="*/10 * * * *", name="s", actor=ALICE, time_zone="UTC", **options):
        dataset = DatasetSpec(**{"model": "digits", "input": "sdfs:in/", "output": f"sdfs:{name}/"} | options)
        spec = api.ScheduleSpec(name=name, dataset=dataset, cron=cron, time_zone=time_zone)
        return await self.call(api.ADD_SCHEDULE, api.AddSchedule(spec), actor)

    async def run(self, job="now", actor=ALICE):
        await self.call(api.RUN_SCHEDULE, api.RunSchedule("s", job), actor)

    async def info(self):
        return (await self.call(api.SCHEDULES, Empty())).schedules[0]


@asynccontextmanager
async def running():
    cluster = Cluster.newest()
    cluster.begin()
    for node in cluster.nodes:
        node.service.start(node.tasks)
    try:
        yield cluster
    finally:
        for node in cluster.nodes:
            await node.tasks.end()
