"""Who may give a version a GPU, and what the state machine keeps about unequal nodes."""

from __future__ import annotations

import pytest

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.coordinator.state_machine import fitting
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.hosted.devices import Device
from idunno.models.hosted.needs import Needs, Resources, StatedNeeds
from tests.support.state_machine import ADMIN, ALICE, N1, SYSTEM, World, block, machine_from, snapshot_of

SSD, ON_GPU = Needs(("ssd",)), Needs(device="gpu")


@pytest.fixture
def world() -> World:
    world = World.newest()
    resources = Resources(("ssd",), 4, 10**9, (Device("vulkan:0", "card", "vulkan", 10**8),))
    world.do(c.UpdateNode(N1, "127.0.0.1:7401", 1, 1, "", "", resources), SYSTEM)
    return world


def deploy(world, needs, stored_by=ALICE, **more) -> c.Deploy:
    file = ModelFile("model.onnx", "weights", world.put("weights", "x", stored_by), 10, (block("x"),))
    return c.Deploy("digits", "onnx", (file,), 0, 0, 1000, 0, 0, (N1,), needs=needs, **more)


@pytest.mark.parametrize(("actor", "stored_by"), [(ALICE, ALICE), (ALICE, ADMIN), (ADMIN, ALICE)])
def test_a_user_gets_no_file_onto_a_gpu(world, actor, stored_by) -> None:
    with pytest.raises(PermissionDenied, match=r"GPU|private"):
        world.do(deploy(world, ON_GPU, stored_by), actor)


def test_a_snapshot_keeps_needs_and_resources(world) -> None:
    world.do(deploy(world, ON_GPU, ADMIN), ADMIN)
    restored = machine_from(snapshot_of(world.machine))
    record = restored.registry.get("digits")
    assert restored.digest() == world.machine.digest()
    assert "536 MB of GPU memory, and the largest device has 100 MB" in fitting.why_none(restored.roster, record)


def test_a_deploy_without_needs_has_no_field_that_would_stop_older_nodes(world) -> None:
    assert b"needs" not in c.encode_command(deploy(world, StatedNeeds((), "cpu").resolved()))


def test_a_canary_whose_node_is_away_is_not_promoted(world) -> None:
    world.deployed()
    world.do(deploy(world, SSD, trial=10))
    world.do(c.ReportWorker("digits", 2, N1), SYSTEM)
    world.do(c.SetPresence(N1, "failed", 1, ""), SYSTEM)
    for command in (c.Promote("digits", 100), c.JudgeRollout("digits", 2, 0, b"", b"report", promote=True)):
        with pytest.raises(Conflict, match="start n1"):
            world.do(command, SYSTEM)
    assert world.do(c.Promote("digits", 0), SYSTEM).changed


@pytest.mark.parametrize(
    "labels", [[""], ["a b"], ["a=b=c"], ["a\n"], ["none"], [1], 1, {"a": "b"}, list(map(str, range(33)))]
)
def test_invalid_labels_are_refused(labels) -> None:
    with pytest.raises(InvalidArgument, match="label"):
        StatedNeeds.of(labels, "")
