"""Which data is a problem, whom a node asks to settle it, and what a command then does."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from idunno.base.errors import Conflict, Incompatible
from idunno.client.admin.departures import confirm_leaving, confirm_removal
from idunno.client.connection.base import Base
from idunno.coordinator.api import STATUS, Attention
from idunno.coordinator.state_machine.schema import commands as c
from idunno.features.discarded.api import NODE_APPS, SETTLE_FILES, UNKEPT_DATA, NodeApps, Settled, UnkeptData
from idunno.features.discarded.client.settling import confirm_ending, keeping_files, settle_files
from idunno.features.discarded.service.settling import OWN_SETTLE, settle
from idunno.features.discarded.service.survey import Inventory
from idunno.features.discarded.service.unkept import LOST_MS, problems
from idunno.features.volumes.api import VOLUMES, VolumeList
from idunno.models.hosted.access import NO_ACCESS
from idunno.worker.discarded.records import SetRecord
from tests.support.state_machine import ADMIN, N1, N2, World
from tests.unit.features.config.support import change, serving, team
from tests.unit.features.secrets.versions import deploy

MEMBERS = [SimpleNamespace(name="n1", id="id1")]


def world_with_app():
    world = team(World.newest())
    deploy(world, NO_ACCESS)
    return world


def written(world, **fields):
    version = serving(world)
    record = SetRecord("set", "m", 1, world.machine.roster.cluster, version.request, 1, files=["a.db"], has_data=True)
    return replace(record, **fields)


def listed(world, running=(), ended=()):
    processes = {one.name: SimpleNamespace(record=one, is_serving=True) for one in running}
    sets = SimpleNamespace(processes=processes, records={one.name: one for one in ended})
    return list(problems(world.machine, sets, "n1", world.machine.now_ms))


@pytest.mark.parametrize(
    ("fields", "is_problem"),
    [
        ({}, True),
        ({"has_data": False}, False),
        ({"is_saved": True}, False),
        ({"is_gone": True}, False),
        ({"has_data": None, "has_database": True}, True),
        ({"has_data": None}, False),
    ],
)
def test_a_set_is_a_problem_while_it_has_the_only_copy_of_data(fields, is_problem):
    world = world_with_app()
    assert bool(listed(world, ended=[written(world, **fields)])) == is_problem


def test_a_deleted_set_with_data_is_listed_for_a_while():
    world = world_with_app()
    lost = written(world, is_gone=True, not_kept="it was too old", gone_ms=world.machine.now_ms)
    assert [one.kind for one in listed(world, ended=[lost])] == ["data-lost"]
    for other in ({"is_saved": True}, {"has_data": False}, {"gone_ms": -LOST_MS, "ended_ms": -LOST_MS}):
        assert not listed(world, ended=[replace(lost, **other)])


def test_the_data_of_a_stateless_app_is_a_problem_until_it_is_ephemeral():
    world = world_with_app()
    world.do(change(max_workers=2))
    record = written(world, why_not_taken="it is stateless")
    of_process, of_set = listed(world, [record], [record])
    assert (of_process.command, of_process.key) == ("idunno config m --ephemeral", of_set.key)
    (loss,) = listed(world, ended=[replace(record, is_gone=True, not_kept="of its age", gone_ms=world.machine.now_ms)])
    assert "a.db" not in repr([of_process, of_set, loss])
    world.do(change(ephemeral=True))
    assert not listed(world, [record], [record])


def test_data_that_awaits_the_upgrade_is_a_problem_with_that_command():
    world = World()
    world.do(c.RaiseVersion(11), ADMIN)
    deploy(world, NO_ACCESS)
    (problem,) = listed(world, [written(world, why_not_taken="the refusal")])
    assert problem.command == "idunno upgrade"
    assert "the refusal" in problem.why


async def test_only_the_nodes_with_a_process_are_asked_to_settle():
    async def call_all(nodes, method, request, timeout_s):
        if method is OWN_SETTLE:
            assert set(nodes) == {N1}
            return {N1: Inventory([written(world)], is_settled=True)}, {}
        return {N1: Inventory([written(world, has_data=False)]), N2: Inventory()}, {}

    world = world_with_app()
    node = Mock(machine=world.machine, members=list, call_all=AsyncMock(side_effect=call_all))
    node.cluster.read = AsyncMock(return_value=world.machine)
    assert (await settle(node, "m", 1)).running == [(N1, written(world))]

    node.call_all.reset_mock()
    await settle(node, "new", 1)
    world.machine.registry.update(replace(serving(world), runtime="onnx"))
    await settle(node, "m", 1)
    node.call_all.assert_not_called()


def client_with(responses):
    async def call(method, request, timeout_s):
        if isinstance(response := responses[method.name], Exception):
            raise response
        return response

    files = Mock(within=lambda _: Mock(repair=AsyncMock(return_value=Mock(recovering=False, lost_files=[]))))
    return Base(Mock(call=AsyncMock(side_effect=call)), files, None)


@pytest.mark.parametrize("response", [Settled(), Settled(has_volume=True), Incompatible("an older node")])
async def test_a_name_that_cannot_gain_a_volume_is_settled_only_once(response):
    client = client_with({SETTLE_FILES.name: response})
    async with keeping_files(client, "m", client._deadline()):
        pass
    assert client.session.call.call_count == 1


async def test_a_deploy_needs_a_confirmation_only_for_data_that_should_be_kept():
    client, refused = client_with({}), Settled(unkept=[UnkeptData("n1", ["a.db"], "the refusal")])
    with pytest.raises(Conflict, match=r"a\.db.*the refusal"):
        await confirm_ending(client, "m", refused, yes=False)
    await confirm_ending(client, "m", refused, yes=True)
    await confirm_ending(client, "m", Settled(unkept=[UnkeptData("n1", ["a.db"])]), yes=False)


@pytest.mark.parametrize("response", [Settled(unchecked=["n1"]), Incompatible("an older node")])
async def test_a_deploy_needs_a_confirmation_for_a_database_that_an_older_node_reports(response):
    status = Mock(attention=[Attention("soon", "", "", "", model="m", kind="no-volume")])
    client = client_with({SETTLE_FILES.name: response, STATUS.name: status})
    await confirm_ending(client, "other", await settle_files(client, "other"), yes=False)
    with pytest.raises(Conflict):
        await confirm_ending(client, "m", await settle_files(client, "m"), yes=False)


async def test_a_node_whose_apps_could_not_be_checked_leaves_only_after_a_confirmation():
    responses = {NODE_APPS.name: NodeApps(["m"]), SETTLE_FILES.name: Incompatible(""), VOLUMES.name: VolumeList([])}
    with pytest.raises(Conflict):
        await confirm_leaving(client_with(responses), "id1", MEMBERS, yes=False)


@pytest.mark.parametrize("settled", [lambda n: Settled(unkept=[UnkeptData(n)]), lambda n: Settled(unchecked=[n])])
async def test_a_node_leaves_with_the_only_copy_only_after_a_confirmation(settled):
    responses = {NODE_APPS.name: NodeApps(["m"]), VOLUMES.name: VolumeList([])}
    await confirm_leaving(client_with(responses | {SETTLE_FILES.name: settled("n2")}), "id1", MEMBERS, yes=False)
    with pytest.raises(Conflict):
        await confirm_leaving(client_with(responses | {SETTLE_FILES.name: settled("n1")}), "id1", MEMBERS, yes=False)


async def test_a_node_with_the_only_copy_is_removed_only_after_a_confirmation():
    def client(node):
        status = Mock(attention=[Attention("soon", "", "", "", node, "m", kind=UNKEPT_DATA)])
        return client_with({STATUS.name: status, VOLUMES.name: VolumeList([])})

    await confirm_removal(client("n2"), "n1", MEMBERS)
    with pytest.raises(Conflict):
        await confirm_removal(client("n1"), "n1", MEMBERS)
