"""Jobs on a large cluster, in virtual time: the real scheduler, ledger and worker agents.

The log and the network are replaced by their measured costs, and the models only take time.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections import Counter
from dataclasses import dataclass
from functools import partial

import msgspec

from idunno.base.latency import timing_of
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION
from idunno.ipc.control import Loaded, RowCount, TaskResult
from idunno.scheduler.core.common.messages import POLL, TASK_DONE
from idunno.worker.agent import Agent, WorkerConfig
from tests.simulation.fakes.models import Cost, SimRunner
from tests.support.memory_disk import MemoryDisk
from tests.support.worker import MemoryFiles
from tests.unit.scheduler import users
from tests.unit.scheduler.cluster import ROOT, World, node_id

REPORT_S = 0.0031
"""The leader's whole CPU time for each task, on 25 real nodes."""
POLL_S = 0.0002
"""Charged on top, since longer tasks mean more polls for each."""
COMMIT_S = 0.01
NOISE = 0.1
"""A task takes up to this much more or less than its rows should."""


@dataclass
class Model:
    row_s: float
    call_s: float = 0.0


class _Files(MemoryFiles):
    async def fetch(self, blocks, sink, *, what, timeout_s):
        await sink(0, bytes(sum(block.size for block in blocks)))


class _Runner(SimRunner):
    def __init__(self, fleet):
        super().__init__("", None, Cost(), fleet.rng, Counter())
        self._fleet = fleet

    async def load(self, request, role, *, timeout_s):
        self._model = role.model
        await asyncio.sleep(self._cost.load_s)
        return Loaded("row -> number")

    async def count(self, request, *, timeout_s):
        return RowCount(self._fleet.rows[self._model], request.rules)

    async def run(self, request, *, timeout_s):
        fleet, rows = self._fleet, request.last - request.first
        model = fleet.models[self._model]
        took_s = (model.call_s + rows * model.row_s) * fleet.rng.uniform(1 - NOISE, 1 + NOISE)
        await asyncio.sleep(took_s)
        return TaskResult(rows, 0, 1, timing_of([(round(took_s / rows * 1e6), rows)]), content=b"x")


class Fleet:
    """A leader with one core, and its workers. `done`: the time, model and rows of each task."""

    def __init__(self, world, seed):
        self.world, self.rng = world, random.Random(seed)
        self.models, self.rows, self.done = {}, {}, []
        self.leader_s = self._leader_free_s = 0.0
        self.now_s = asyncio.get_running_loop().time

    async def call(self, worker, method, request, body=b"", *, timeout_s):
        cost_s = POLL_S if method is POLL else REPORT_S
        self.leader_s += cost_s
        self._leader_free_s = max(self._leader_free_s, self.now_s()) + cost_s
        await asyncio.sleep(self._leader_free_s - self.now_s() + (0 if method is POLL else COMMIT_S))
        response = await self.world.at_leader(method, request, worker, body)
        if method is TASK_DONE:
            self.done.append((self.now_s(), self.world.machine.ledger.job(request.job).model, request.done))
        return response

    async def spawn(self):
        await asyncio.sleep(Cost().start_s)
        return _Runner(self)

    async def until(self, condition):
        async with asyncio.timeout(3_600):
            while not condition():  # noqa: ASYNC110 - in virtual time
                await asyncio.sleep(0.05)

    async def deploy(self, name, model):
        self.models[name] = model
        await users.deploy(self.world, name)
        await self.until(lambda: all(one.state == "ready" for one in self.world.machine.registry.get(name).workers))

    async def infer(self, model, rows):
        """Run a job, and return its seconds."""
        self.rows[model], job, began_s = rows, f"j{self.rng.getrandbits(32)}", self.now_s()
        await users.submitted(self.world, job, model=model)
        ledger = self.world.machine.ledger
        await self.until(lambda: ledger.job(job).finished_ms)
        assert ledger.counts(job).done == rows, ledger.job(job).reason
        return self.now_s() - began_s

    def spread(self, from_s, window_s=10):
        """How far the slowest model's rate is below the fastest one's."""
        rows = dict.fromkeys(self.models, 0)
        for at_s, model, count in self.done:
            if from_s <= at_s < from_s + window_s:
                rows[model] += count
        return 1 - min(rows.values()) / max(rows.values())


@contextlib.asynccontextmanager
async def fleet_of(workers, slots, seed=0):
    async with World(workers + 1) as world, contextlib.AsyncExitStack() as stack:
        for number in range(3, workers + 2):  # node 2 takes the users' calls; the others need no scheduler
            await world.nodes.pop(node_id(number)).service.stop()
        for record in list(world.machine.roster.nodes()):
            world.machine.roster._store_node(msgspec.structs.replace(record, slots=slots))
        world.do(c.RaiseVersion(STATE_MACHINE_VERSION), ROOT)
        world.lead(1)
        fleet, files, config = Fleet(world, seed), _Files(), WorkerConfig(slots=slots, warm_runner=False)
        for number in range(2, workers + 2):
            call = partial(fleet.call, number)
            agent = Agent(node_id(number), 0, call, files, MemoryDisk(), fleet.spawn, rng=fleet.rng, config=config)
            await agent.start()
            stack.push_async_callback(agent.stop, 0.0)
        yield fleet
