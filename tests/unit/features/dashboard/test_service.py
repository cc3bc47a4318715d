# What a node does for the dashboard and /metrics, with the other nodes made up.
from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from idunno.base.errors import NotFound, Unavailable
from idunno.features.dashboard.core.traffic import STEP_S, Traffic
from idunno.features.dashboard.service.history import MINUTE_S, History
from idunno.features.dashboard.service.metrics import of_cluster, of_models
from idunno.features.dashboard.service.snapshots import Snapshots
from idunno.features.dashboard.service.step_reports import SHARED_S, Reports, StepReports
from idunno.gateway.inference.core.stats import BOUNDS_S, Counts, RequestStats
from idunno.gateway.protocols.common import metrics
from idunno.node.services.status_report import members, status
from idunno.wire.calls import Actor, Peer, Role
from idunno.wire.loopback import LocalCaller
from idunno.wire.server import Server
from tests.support.fake_cluster import node_context
from tests.support.state_machine import World
from tests.support.status import record, seen


class Others:
    """A hundred nodes, of which the last has no traffic. Also the disk and the server."""

    def __init__(self):
        self.facts = seen(*(record(at) for at in range(1, 101)))
        self.members = members(self.facts.roster, self.facts.view, self.facts.me, self.facts.leader, 0)
        self.calls, self.files, self.stats = [], {}, RequestStats()

    def to(self, node):
        async def call(method, request, **_):
            self.calls.append(method.name)
            if method.name == "cluster.status":
                return status(self.facts)
            if method.name == "cluster.traffic":
                return Reports({one.id: self._traffic(one.id) for one in self.members})
            if method.name == "node.vitals":
                raise Unavailable("it is busy")
            return self._traffic(node)

        return SimpleNamespace(call=call)

    def _traffic(self, node):
        return Traffic() if node == self.members[-1].id else Traffic(STEP_S, 1, 0, (599,))

    def register(self, method, handler):
        pass

    async def read_all(self, path, bytes_max):
        if path not in self.files:
            raise NotFound(path)
        return self.files[path]

    async def replace(self, path, content):
        self.files[path] = content

    async def counts(self):
        return [Counts("digits", 1, self.stats, 0, 0)]

    def history(self):
        loop = asyncio.get_running_loop()
        began = loop.time()
        self.now_s = lambda: 1.8e9 + loop.time() - began
        self.now_ms = lambda: self.now_s() * 1000
        return History(
            node_context(id=self.facts.me, disk=self, peers=self, server=self, driver=self.facts, now_ms=self.now_ms),
            counts=self.counts,
            members=lambda: self.members,
        )


@pytest.mark.virtual_time
async def test_the_leader_of_a_large_cluster_asks_each_node_once_for_all():
    others, server = Others(), Server(lambda fingerprint: None, name="n1")
    nodes = [member.id for member in others.members]
    machine = SimpleNamespace(roster=SimpleNamespace(present_nodes=lambda: nodes))
    StepReports(node_context(machine=machine, peers=others, server=server))
    leader = LocalCaller(server, Peer(Actor(nodes[1], Role.NODE), node=nodes[1]))
    reports = StepReports(node_context(driver=others.facts, peers=SimpleNamespace(to=lambda _: leader), server=others))
    for rounds in (1, 2):
        fetched = await asyncio.gather(*(reports.fetch(7, nodes[at:], 99) for at in range(3)))
        assert [list(by_node) for by_node in fetched] == [nodes, nodes[1:], nodes[2:]]
        assert others.calls == ["node.traffic"] * 100 * rounds
        await asyncio.sleep(SHARED_S + 1)


@pytest.mark.virtual_time
async def test_the_history_asks_the_leader_once_a_step_and_outlives_a_restart():
    others = Others()
    history = others.history()
    running = asyncio.create_task(history.run())
    for _ in range(2 * STEP_S + 5):
        others.stats.add(1, 0.0005, 0.0)
        await asyncio.sleep(1)
    running.cancel()
    assert others.calls == ["cluster.traffic"] * 2
    now_s, again = others.now_s(), others.history()
    running = asyncio.create_task(again.run())
    await asyncio.sleep(1)
    running.cancel()
    charts = again.day.charts({}, now_s, BOUNDS_S)
    assert ([round(rate) for rate in charts.rate[-3:-1]], charts.failed[-4:-1]) == ([99, 99], [None, 98, 98])


@pytest.mark.virtual_time
async def test_a_burst_is_in_its_fine_step_without_an_open_page_and_leaves_the_last_minute():
    others = Others()
    history = others.history()
    running = asyncio.create_task(history.run())
    await asyncio.sleep(25)
    others.stats.add(5, 0.0, 0.0005, count=5)
    await asyncio.sleep(50)
    assert [step.requests for step in history.day.fine.values()] == [0, 0, 5, 0, 0, 0, 0]
    assert history.last_minute()["digits"].requests == 5
    await asyncio.sleep(20)
    running.cancel()
    assert history.last_minute() == {}


@pytest.mark.virtual_time
async def test_a_killed_node_loses_a_minute_at_most_and_one_that_was_away_tells_its_part_later():
    others = Others()
    me, away = others.members[:2]
    others.members = [me, replace(away, state="failed"), others.members[-1]]
    running = asyncio.create_task(others.history().run())
    others.stats.add(1, 0.0005, 0.0)
    await asyncio.sleep(MINUTE_S + 1)
    running.cancel()  # without `save`
    now_s, others.stats = others.now_s(), RequestStats()
    history = others.history()
    running = asyncio.create_task(history.run())
    await asyncio.sleep(STEP_S + 1)
    assert history.day.charts({}, now_s, BOUNDS_S).requests == 1
    others.members[1] = away
    await asyncio.sleep(3 * MINUTE_S)
    running.cancel()
    assert history.day.charts({}, now_s, BOUNDS_S).requests == 1 + 600


@pytest.mark.virtual_time
async def test_pages_share_one_gathering_which_needs_no_vitals_and_slows_down_in_a_large_cluster():
    others, world = Others(), World.newest()
    others.facts = replace(others.facts, rates={"digits": 15.0})  # a scheduler's status counts requests, too
    world.planned(8, 4)
    seat = SimpleNamespace(own_members=lambda: others, members_since=dict, job_rates=dict)
    differences = SimpleNamespace(by_model={}, is_due=lambda: False)
    history = others.history()
    snapshots = Snapshots(
        node_context(id=others.facts.me, machine=world.machine, peers=others, server=others, now_ms=others.now_ms),
        seat,
        history,
        differences,
        with_details=lambda members: asyncio.sleep(0, members),
    )
    await asyncio.sleep(60)
    assert others.calls == []
    for _ in range(60):
        shown, *_ = await asyncio.gather(*(snapshots.latest() for _ in range(5)))
        await asyncio.sleep(0.5)
    assert others.calls.count("node.vitals") <= 100 * 10
    assert (len(shown.members), shown.members[5].load, len(shown.members[5].watches)) == (100, None, 3)
    assert [(job.state, job.queries) for job in shown.jobs] == [("running", 8)]
    assert shown.status.batch_rate == 0


@pytest.mark.parametrize(("models", "most"), [(20, 800), (1_000, 3_800)])
def test_the_series_of_a_node_are_bounded(models, most):
    world = World.newest()
    world.planned(8, 4)
    per_model = len([sample for metric in of_models(world.machine, {}) for sample in metric.samples])
    figures = RequestStats(failures=dict.fromkeys("abcdefgh", 1))  # eight kinds of error, of each model
    served = [Counts(f"m{at}", 1, figures, 0, 0) for at in range(models)]
    text = metrics.render(served, of_cluster(status(seen(record(1), record(2))))).decode()
    series = [line.rpartition(" ")[0] for line in text.splitlines() if not line.startswith("#")]
    assert len(series) == len(set(series))
    assert len(series) + per_model * min(models, 100) + 20 < most
