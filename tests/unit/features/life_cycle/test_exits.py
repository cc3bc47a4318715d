"""A stop is over only when every living node has confirmed that no process is left."""

from itertools import repeat
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from idunno.base.errors import DeadlineExceeded, Unavailable
from idunno.client.connection.base import Deadline
from idunno.coordinator.state_machine.schema import commands as c
from idunno.features.stops.api import STOPS, AskStops, StopReport
from idunno.features.stops.client import awaiting_exits
from idunno.features.stops.service import StopService
from tests.support.state_machine import ADMIN, N1, N2, N3, SYSTEM, World

pytestmark = pytest.mark.virtual_time


async def warnings_after(reports):
    client, warnings = Mock(session=AsyncMock()), []
    client.session.call.side_effect = reports
    async with awaiting_exits(client, "m", warnings.append, Deadline(30, 30)):
        pass
    return warnings


async def test_it_waits_for_silent_nodes_and_failed_calls_and_names_nodes_that_are_down():
    reports = [StopReport(silent=["n2"]), Unavailable("gone"), StopReport(signalled=1), StopReport(down=["n3"])]
    [warning] = await warnings_after(reports)
    assert "n3" in warning


async def test_a_node_that_stays_silent_is_named():
    with pytest.raises(DeadlineExceeded, match="n2"):
        await warnings_after(repeat(StopReport(silent=["n2"])))


@pytest.mark.parametrize(("presence", "is_unknown"), [("failed", True), ("stopped", False)])
async def test_the_report_names_the_nodes_that_it_lacks(presence, is_unknown):
    world = World.newest()
    roster = world.machine.roster
    world.do(c.SetPresence(N3, presence, roster.node(N3).boot, "silent"), SYSTEM)
    members = [SimpleNamespace(node=one.node, is_alive=one.node != N3) for one in roster.nodes()]
    node = Mock(machine=world.machine, members=lambda: members)
    node.call_all = AsyncMock(return_value=({N1: StopReport()}, {N2: DeadlineExceeded("late")}))
    StopService(node)
    gather = dict(call.args for call in node.server.register.call_args_list)[STOPS]
    report = await gather(Mock(request=AskStops("m", 1.0), actor=ADMIN))
    assert (report.silent, report.down) == ([roster.name(N2)], [roster.name(N3)] * is_unknown)
