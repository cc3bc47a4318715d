"""Which nodes fit a version with a container."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock, patch

import msgspec
import pytest

from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.team_commands import MODEL, Transfer
from idunno.features.owners.core import of_revocation
from idunno.models.hosted.needs import ANY_NODE, ContainerSupport, Needs, Resources, StatedNeeds
from idunno.scheduler.api.applications import ByVersion, StoredModel
from idunno.scheduler.handlers.applications import ApplicationCalls
from tests.support.samples.container_worlds import ADA, FOR_ADMINS, FOR_ALL, deploy, world_with
from tests.support.state_machine import ADMIN, ALICE, World, machine_from, snapshot_of


def fit(world: World) -> list[str]:
    machine = machine_from(snapshot_of(world.machine))
    return [node.name for node in fitting.nodes_for(machine.roster, machine.registry.get("app"))]


def why_none(world: World) -> str:
    return fitting.why_none(world.machine.roster, world.machine.registry.get("app"))


@pytest.mark.parametrize(
    ("actor", "more", "nodes"),
    [
        (ADA, {}, ["n1", "n2"]),
        (ADA, {"is_indirect": True}, ["n2"]),
        (ALICE, {}, ["n2"]),
        (ALICE, {"by_admin": True}, ["n2"]),
    ],
)
def test_only_a_direct_deploy_of_an_admin_fits_a_node_for_admins(actor, more, nodes) -> None:
    world = world_with(FOR_ADMINS, FOR_ALL)
    deploy(world, actor, **more)
    assert fit(world) == nodes


def test_a_gift_to_an_admin_does_not_make_an_image_an_admins() -> None:
    world = world_with(FOR_ADMINS)
    deploy(world, ALICE)
    world.do(Transfer(((MODEL, "app"),), "alice", "ada"), ADMIN)
    assert fit(world) == []


def test_a_revoked_admins_image_stops_as_announced_until_it_has_an_owner() -> None:
    world = world_with(FOR_ADMINS)
    deploy(world, ADA)
    assert "its image" in of_revocation(world.machine, "ada").ends[0]
    world.do(c.RevokeUser("ada"), ADMIN)
    assert "idunno owner transfer" in why_none(world)
    world.do(Transfer(((MODEL, "app"),), "ada", "alice"), ADMIN)
    assert fit(world) == ["n1"]


def test_each_node_gives_its_reason() -> None:
    lacking = ContainerSupport("all", "amd64", "install Podman")
    world = world_with(ContainerSupport("off", "amd64"), ContainerSupport("all", "arm64"), lacking)
    deploy(world, ADA)
    for reason in ('n1: its node.toml sets containers = "off"', "n2: it runs images for arm64", "n3: install Podman"):
        assert reason in why_none(world)


def test_a_container_is_not_inherited() -> None:
    assert StatedNeeds().resolved(Needs(container="amd64")) is ANY_NODE


def test_a_container_inherits_labels_but_no_gpu() -> None:
    assert StatedNeeds(container="amd64").resolved(Needs(("ssd",), "gpu")) == Needs(("ssd",), "cpu", "amd64")


@pytest.mark.virtual_time
async def test_a_client_of_the_previous_release_can_read_a_stored_container() -> None:
    world = world_with(FOR_ADMINS)
    deploy(world, ADA)
    calls = ApplicationCalls(Mock(read=AsyncMock(return_value=world.machine)))
    with patch("idunno.scheduler.handlers.applications.left_s"):
        sent = msgspec.json.encode(await calls.stored(Mock(request=ByVersion("app"), actor=ADA)))
    assert msgspec.json.decode(sent)["needs"] == {"labels": [], "device": "cpu"}
    assert msgspec.json.decode(sent, type=StoredModel).needs == Needs(container="amd64")


def test_records_without_containers_have_the_bytes_of_the_previous_release() -> None:
    assert msgspec.json.encode(Needs(("ssd",))) == b'{"labels":["ssd"],"device":"cpu"}'
    assert msgspec.json.encode(Resources(cpus=2)) == b'{"labels":[],"cpus":2,"memory_bytes":0,"devices":[]}'
