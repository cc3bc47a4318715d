# The machine version: what came with a newer one, who may use it when, and what becomes of a
# release that does not know it.
from __future__ import annotations

import msgspec
import pytest

from idunno.base.errors import Conflict, Incompatible
from idunno.base.ids import Index
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.effects import RosterChanged
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION_MIN
from idunno.coordinator.state_machine.state import snapshot as snapshots
from idunno.coordinator.state_machine.state.block_checks import small_block
from idunno.coordinator.state_machine.state.roster import RosterState
from tests.support.state_machine import ADMIN, BOB, World, genesis, machine_from, snapshot_of
from tests.unit.coordinator.replay import history


def test_what_came_later_is_refused_until_the_version_is_raised() -> None:
    world = World()
    back = c.SetTimeBack(1)
    refused = world.apply(back, ADMIN)
    assert isinstance(refused.error, Conflict)
    assert "`idunno upgrade` raises it" in str(refused.error)
    assert world.apply(c.RaiseVersion(5), ADMIN).effects == (RosterChanged(),)
    assert world.apply(back, ADMIN).error is None
    for again in (3, 4, 5):
        assert world.apply(c.RaiseVersion(again), ADMIN).effects == ()
        assert world.machine.roster.machine_version == 5


@pytest.mark.parametrize("command", [c.RaiseVersion(5), c.SetTimeBack(1), c.RaiseVersion(9)])
def test_a_release_that_does_not_know_a_command_applies_nothing_of_it(command: c.Command) -> None:
    world = World()
    old = ClusterStateMachine(supports=4)
    for index, payload in enumerate(world.log, 1):
        old.apply(Index(index), payload)
    before = old.digest()
    entry = c.encode_entry(c.Entry(c.FORMAT, 10**15, "root", "admin", "r", command))
    with pytest.raises(Incompatible, match=r"upgrade idunno on this node"):
        old.apply(Index(len(world.log) + 1), entry)
    assert old.digest() == before


def test_a_newer_cluster_is_refused_from_its_first_entry_and_from_its_snapshot() -> None:
    world = World.newest()
    with pytest.raises(Incompatible, match="machine version 12"):
        ClusterStateMachine.restored(_read(snapshot_of(world.machine)), supports=11)
    assert ClusterStateMachine.restored(_read(snapshot_of(world.machine)), supports=12).roster.machine_version == 12
    first = c.Entry(c.FORMAT, 0, "init", "node", "", msgspec.structs.replace(genesis(), machine_version=5))
    with pytest.raises(Incompatible):
        ClusterStateMachine(supports=4).apply(Index(1), c.encode_entry(first))


def _read(snapshot: bytes) -> snapshots.Reader:
    reader = snapshots.Reader()
    reader.feed(snapshot)
    return reader


@pytest.mark.parametrize("version", range(STATE_MACHINE_VERSION_MIN))
def test_what_is_older_than_the_least_version_is_refused_with_what_to_do(version: int) -> None:
    first = c.Entry(c.FORMAT, 0, "init", "node", "", msgspec.structs.replace(genesis(), machine_version=version))
    machine = ClusterStateMachine()
    with pytest.raises(Incompatible) as log:
        machine.apply(Index(1), c.encode_entry(first))
    assert machine.index == 0
    with pytest.raises(Incompatible) as snapshot:
        _read(b"".join(snapshots.encode(snapshots.Head(snapshots.FORMAT, version, 1, 0), [])))
    for what, error in (("the log", str(log.value)), ("a snapshot", str(snapshot.value))):
        assert error.startswith(f"{what} has state machine version {version}, ")
        assert error.endswith(": use the idunno that wrote it")
        assert "\n" not in error


def test_what_a_snapshot_leaves_out_means_the_same_for_every_release() -> None:
    """A default that followed the release would raise the version of a machine by restarting it."""
    assert RosterState().machine_version == 0
    assert b"machine_version" in msgspec.msgpack.encode(RosterState(machine_version=STATE_MACHINE_VERSION_MIN))


def test_every_command_that_came_later_is_known_as_such() -> None:
    """Commands of the least version are fixed: whoever adds one says in SINCE which version brought
    it."""
    first = {kind.__name__ for kind in c.Command.__args__} - {kind.__name__ for kind in c.SINCE}
    assert len(first) == 35, sorted(first)
    assert min(c.SINCE.values()) > STATE_MACHINE_VERSION_MIN


def test_keys_of_repeated_requests_never_change_whatever_commands_are_called() -> None:
    """By the tag of the command, which stands in every log."""
    assert {kind.__struct_config__.tag: text for kind, text in c.REPEATED_AS.items()} == {
        "remove-node": "RemoveNode",
        "pause-node": "PauseNode",
        "set-loaded": "SetLoaded",
        "set-stopped": "SetStopped",
        "revoke-user": "RevokeUser",
        "delete-file": "DeleteFile",
        "set-retention": "SetRetention",
        "restore-trash": "RestoreTrash",
        "undeploy": "Undeploy",
        "set-batch-size": "SetBatchSize",
        "promote": "Promote",
        "set-rule": "SetRule",
        "set-reference": "SetReference",
        "configure": "Configure",
        "set-application": "SetApplication",
        "remove-application": "RemoveApplication",
        "submit-job": "SubmitJob",
        "forget-job": "ForgetJob",
        "retain-job": "RetainJob",
        "retain-jobs": "RetainJobs",
        "set-secret": "SetSecret",
        "remove-secret": "RemoveSecret",
        "set-config": "SetConfig",
        "restore-volume": "RestoreVolume",
        "replace-files": "ReplaceFiles",
        "delete-copy": "DeleteCopy",
        "set-domain": "SetDomain",
        "delete-volume": "DeleteVolume",
    }


def test_a_put_that_is_retried_behind_two_deletes_makes_no_second_version() -> None:
    def put(request: str) -> c.PutSmall:
        return c.PutSmall(request, "f", small_block(b"x").block, b"x")

    def story(world: World) -> list[int]:
        versions = [world.do(put("lost"), BOB).version]
        for round_ in range(3):
            for number in range(10):
                world.do(put(f"other-{round_}-{number}"), BOB)
            world.do(c.DeleteFile("f"), BOB)
        world.do(put("last"), BOB)
        versions.append(world.do(put("lost"), BOB).version)
        world.machine = machine_from(snapshot_of(world.machine))
        versions.append(world.do(put("lost"), BOB).version)
        world.do(c.RestoreTrash("f"), BOB)
        versions.append(world.do(put("lost"), BOB).version)
        return versions

    assert story(World.newest()) == [1, 1, 1, 1]


@pytest.mark.slow
def test_who_replayed_the_raise_and_who_has_a_snapshot_from_behind_it_agree() -> None:
    log = history(7, 3_000).log
    whole, restored = ClusterStateMachine(), ClusterStateMachine()
    for index, payload in enumerate(log, 1):
        version = whole.roster.machine_version
        whole.apply(Index(index), payload)
        restored.apply(Index(index), payload)
        if whole.roster.machine_version != version:
            restored = machine_from(snapshot_of(whole))
    assert whole.roster.machine_version > STATE_MACHINE_VERSION_MIN
    assert restored.digest() == whole.digest()
