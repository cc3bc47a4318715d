"""Handovers that involve schedules."""

from __future__ import annotations

import pytest

from idunno.base.errors import NotFound
from idunno.features.owners.api import SHARE, TRANSFER, UNSHARE, ChangeOwner
from idunno.features.owners.service import OwnerService
from idunno.features.schedules.api import ACCEPT_SCHEDULE
from tests.support.fake_cluster import node_context
from tests.support.state_machine import ADMIN, BOB
from tests.unit.features.schedules.support import running

pytestmark = pytest.mark.virtual_time

ALL, SCHEDULE = ChangeOwner("user", "alice", "bob"), ChangeOwner("schedule", "s", "bob")


async def prepare(cluster):
    OwnerService(node_context(cluster=cluster.leader, server=cluster.leader), cluster.leader.service)
    await cluster.add()


@pytest.mark.parametrize("selection", [ALL, SCHEDULE])
async def test_results_stay_with_the_giver_until_an_admin_completes_the_handover(selection):
    async with running() as cluster:
        await prepare(cluster)
        names = "s/a.00000.parquet", "s/notes"
        for name in names:
            cluster.put(name)
        await cluster.call(TRANSFER, ALL)
        assert [cluster.machine.namespace.latest(name).owner for name in names] == ["alice", "bob"]
        for _ in range(2):
            assert not (await cluster.call(TRANSFER, selection, ADMIN)).warnings
        await cluster.run(actor=BOB)
        assert cluster.machine.namespace.latest(names[0]).owner == "bob"
        assert [r.actor for r in cluster.machine.audit.records() if r.action == "schedule.accept"] == ["root"]


async def test_schedule_that_still_runs_as_a_former_co_owner_is_named():
    async with running() as cluster:
        await prepare(cluster)
        await cluster.call(SHARE, SCHEDULE)
        await cluster.call(ACCEPT_SCHEDULE, actor=BOB)
        for method, request in ((UNSHARE, SCHEDULE), (TRANSFER, ChangeOwner("user", "bob", "alice"))):
            assert "s runs as bob until alice" in (await cluster.call(method, request, BOB)).warnings[0]


@pytest.mark.parametrize(("kind", "name", "hint"), [("user", "alcie", "idunno users"), ("model", "s", "--schedule s")])
async def test_wrong_name_is_an_error(kind, name, hint):
    async with running() as cluster:
        await prepare(cluster)
        with pytest.raises(NotFound, match=hint):
            await cluster.call(TRANSFER, ChangeOwner(kind, name, "bob"), ADMIN)
