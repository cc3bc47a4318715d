"""The state machine never overbooks a card, whatever a scheduler proposes."""

from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.coordinator.state_machine import fitting, reservations
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.names import model_directory
from idunno.coordinator.state_machine.schema.records import ModelFile, Replica
from idunno.coordinator.state_machine.schema.team_commands import MODEL, Transfer
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.devices import CardHolder, Device
from idunno.models.hosted.needs import Needs, Resources, StatedNeeds
from idunno.wire.calls import Actor, Role
from tests.support.samples.container_worlds import ADA, FOR_ALL, world_with
from tests.support.state_machine import ALICE, N1, N2, SYSTEM, World, block, machine_from, snapshot_of

GB = 10**9
CARD = Device("cuda:0", "card", "cuda", 24 * GB)
WHOLE = Needs(device="gpu", container="amd64", gpus=1)


@pytest.fixture
def world() -> World:
    """Two nodes of one machine offer the same card."""
    world = world_with()
    for number, node in enumerate((N1, N2), 1):
        resources = Resources(devices=(CARD,), containers=FOR_ALL)
        world.do(c.UpdateNode(node, f"127.0.0.1:740{number}", 1, 1, "", "", resources), Actor(node, Role.NODE))
    return world


def deploy(world: World, model: str, gigabytes: int = 0, node=N1, card: str = CARD.id) -> None:
    name = model_directory(model) + "deploy/entry"
    file = ModelFile("entry", name, world.put(name, model, ADA), 10, (block(model),))
    reserve = c.Reserve(model, (), (Replica(1, c.NEW_VERSION, node, (card,), gigabytes * GB),), "")
    world.do(c.Deploy(model, "web", (file,), 0, 0, 1000, 0, 0, (), needs=WHOLE, reserve=reserve), ADA)


@pytest.mark.parametrize(("first", "second"), [(0, 0), (0, 1), (1, 0), (12, 13)])
@pytest.mark.parametrize("node", [N1, N2])
def test_a_deploy_that_would_overbook_a_card_is_refused_whole(world, first, second, node) -> None:
    deploy(world, "a", first)
    with pytest.raises(Conflict):
        deploy(world, "b", second, node)
    assert world.machine.registry.find("b") is None


def test_a_card_that_the_node_does_not_offer_is_refused(world) -> None:
    with pytest.raises(Conflict):
        deploy(world, "a", card="cuda:9")


def test_shares_survive_a_snapshot_and_end_with_their_deployment(world) -> None:
    deploy(world, "a", 12)
    deploy(world, "b", 12)
    held = reservations.holders(machine_from(snapshot_of(world.machine)))
    assert held[N1, CARD.id] == [CardHolder("a", 1, 12 * GB), CardHolder("b", 1, 12 * GB)]
    world.do(c.Undeploy("a"), ADA)
    deploy(world, "c", 12)


def test_a_plan_from_an_earlier_state_is_refused(world) -> None:
    deploy(world, "a")
    with pytest.raises(Conflict):
        world.do(c.Reserve("a", (), (), ""), SYSTEM)


def test_an_owner_who_is_no_admin_cannot_ask_for_more_cards(world) -> None:
    deploy(world, "a")
    world.do(Transfer(((MODEL, "a"),), "ada", "alice"), ADA)
    world.do(c.Configure("a", 1, 0, 50, 1000, 0, 0), ALICE)
    for command in (c.Configure("a", 1, 9, 50, 1000, 0, 0), SetConfig("a", ModelConfig(workers=9), ())):
        with pytest.raises(PermissionDenied):
            world.do(command, ALICE)
        world.do(command, ADA)


def test_only_a_node_with_a_replica_is_a_worker(world) -> None:
    deploy(world, "a")
    assert not world.do(c.Assign("a", 1, N2, ""), SYSTEM).changed
    moved = (Replica(2, 1, N2, (CARD.id,)),)
    world.do(c.Reserve("a", world.machine.registry.replicas("a"), moved, ""), SYSTEM)
    assert [worker.node for worker in world.machine.registry.get("a").workers] == [N2]


@pytest.mark.parametrize(("options", "advice"), [({"gpus": 2}, "--gpus"), ({"gpu_memory": "30GB"}, "--gpu-memory")])
def test_more_than_any_machine_has_names_the_option_to_lower(world, options, advice) -> None:
    needs = StatedNeeds.of(None, "", "amd64", **options).resolved()
    assert advice in fitting.why_none(world.machine.roster, fitting.Planned(needs, by_admin=True))


def test_a_reservation_is_inherited_whole_until_a_deploy_states_another() -> None:
    serving = StatedNeeds.of(None, "", "amd64", 2, "8 GB").resolved()
    assert (serving.device, serving.gpus, serving.gpu_memory) == ("gpu", 2, 8 * GB)
    assert StatedNeeds(container="amd64").resolved(serving) == serving
    assert StatedNeeds(device="gpu", container="amd64").resolved(serving) == WHOLE
    assert StatedNeeds(device="cpu", container="amd64").resolved(serving) == Needs(container="amd64")


@pytest.mark.parametrize(
    "options",
    [{"gpus": -1}, {"gpus": 65}, {"gpus": "2"}, {"gpu_memory": "8"}, {"gpu_memory": 0.5}, {"gpu_memory": "much"}],
)
def test_a_count_or_size_that_makes_no_sense_is_refused(options) -> None:
    with pytest.raises(InvalidArgument):
        StatedNeeds.of(None, "", **options)


def test_a_reservation_needs_a_gpu_and_a_container() -> None:
    with pytest.raises(InvalidArgument):
        StatedNeeds.of(None, "cpu", gpus=1)
    with pytest.raises(InvalidArgument):
        StatedNeeds.of(None, "", gpus=1).check_reservable()
