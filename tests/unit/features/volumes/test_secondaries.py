"""The secondary of a volume, in the state machine."""

import pytest

from idunno.base.errors import Conflict
from idunno.coordinator.refounding import Founding, refound
from idunno.coordinator.state_machine.fitting import why_volume_is_away
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.volume_changes import check_restore
from idunno.models.hosted.volumes import SECONDARIES_SINCE
from tests.support import state_machine
from tests.support.state_machine import ADMIN, N1, N2, N3, SYSTEM, World
from tests.unit.features.config.support import change, refused, team
from tests.unit.features.volumes.support import begin_move, by_holder, copy, fail, node, now, volume

N4 = state_machine.node(4).node


def add(world, which=N2):
    by_holder(world, v.AddSecondary, volume(world).pairing, which)


def promote(world):
    world.do(v.PromoteSecondary(*now(world), volume(world).pairing), node(volume(world).secondary))


def join_fourth(world):
    """It is no voter, and so can be removed."""
    world.do(c.AddNode(state_machine.node(4), "t-node"), SYSTEM)
    world.do(c.SetPresence(N4, "present", 1, ""), SYSTEM)


def workers(world):
    return [(one.node, one.state) for one in world.machine.registry.get("m").workers]


def test_a_promotion_opens_the_next_epoch_with_its_worker(world):
    first = volume(world).epoch
    add(world)
    promote(world)
    after = volume(world)
    assert (after.holder, after.epoch, after.is_open, after.secondary) == (N2, first + 1, True, None)
    assert workers(world) == [(N2, "assigned")]
    by_holder(world, v.DropSecondary, 0)
    add(world, N3)
    promote(world)
    assert (volume(world).promoted_epochs, volume(world).promoted_pairing) == ((first, first + 1), 1)


def test_the_directories_of_holders_outlast_promotions(world):
    for directory, successor in (("/a", N2), ("/b", N1), ("/a", N2), ("/" * 1000, N1)):
        by_holder(world, v.AddSecondary, volume(world).pairing, successor, directory)
        promote(world)
    assert volume(world).directories == ("/a", "/b")


def test_a_stopped_app_gets_no_worker(world):
    add(world)
    world.do(c.SetStopped("m", True))
    promote(world)
    assert workers(world) == []


def test_only_the_recorded_secondary_is_promoted_in_its_pairing(world):
    assert refused(world, v.PromoteSecondary(*now(world), 0), node(N2)) is Conflict
    by_holder(world, v.DropSecondary, 0)
    add(world)
    for pairing, by in ((0, N2), (2, N2), (1, N1), (1, N3)):
        assert refused(world, v.PromoteSecondary(*now(world), pairing), node(by)) is Conflict


def test_an_old_holder_cannot_drop_its_successor(world):
    add(world)
    drop = v.DropSecondary(*now(world), 0)
    promote(world)
    assert refused(world, drop, node(N1)) is Conflict


@pytest.mark.parametrize("end", [v.DropSecondary, v.YieldVolume])
def test_a_delayed_addition_fails(world, end):
    by_holder(world, end, 0)
    assert refused(world, v.AddSecondary(*now(world), 0, N2), node(N1)) is Conflict


@pytest.mark.parametrize("late", [v.DropSecondary, v.YieldVolume, v.ReportSecondary])
def test_a_repeated_command_leaves_the_next_secondary_alone(world, late):
    by_holder(world, v.DropSecondary, 0)
    add(world)
    assert not by_holder(world, late, 0).changed


def test_a_pairing_has_one_secondary_which_others_cannot_drop(world):
    assert refused(world, v.AddSecondary(*now(world), 0, N1), node(N1)) is Conflict
    add(world)
    assert refused(world, v.AddSecondary(*now(world), 0, N3), node(N1)) is Conflict
    assert refused(world, v.DropSecondary(*now(world), 0), node(N3)) is Conflict
    world.do(v.DropSecondary(*now(world), 0, "full"), node(N2))
    assert (volume(world).secondary, volume(world).no_secondary) == (None, "full")


def test_a_promotion_cannot_undo_a_restore_on_the_holder(world):
    copy(world)
    add(world)
    world.do(v.ReplaceFiles(*now(world), 1))
    assert volume(world).secondary is None
    assert refused(world, v.AddSecondary(*now(world), 1, N2), node(N1)) is Conflict


def test_a_release_does_not_overrule_a_secondary(world):
    add(world)
    begin_move(world, N3)
    assert refused(world, v.ReleaseVolume(*now(world)), node(N1)) is Conflict
    by_holder(world, v.DropSecondary, 0)
    by_holder(world, v.ReleaseVolume)
    assert volume(world).holder == N3


def test_a_copy_is_restored_only_once_the_secondary_is_removed(world):
    join_fourth(world)
    copy(world)
    add(world, N4)
    by_holder(world, v.ReportVolume, is_missing=True)
    by_holder(world, v.YieldVolume, 0)
    assert not why_volume_is_away(world.machine, "m")
    assert refused(world, c.RemoveNode(N4), ADMIN) is Conflict
    fail(world, N4)
    assert "n4" in why_volume_is_away(world.machine, "m")
    assert refused(world, v.RestoreVolume(*now(world), 1)) is Conflict
    world.do(c.RemoveNode(N4), ADMIN)
    assert (volume(world).secondary, volume(world).is_yielded) == (None, False)
    world.do(v.RestoreVolume(*now(world), 1))


def test_the_secondary_of_a_removed_holder_is_promoted(world):
    join_fourth(world)
    add(world, N4)
    promote(world)
    add(world, N2)
    fail(world, N4)
    world.do(c.RemoveNode(N4), ADMIN)
    promote(world)
    assert workers(world) == [(N2, "assigned")]


def test_a_backup_is_restored_without_its_secondary(world):
    copy(world)
    add(world)
    refound(world.machine, Founding("new", bytes(32), (state_machine.node(9),), ()), world.now_ms, jobs_go_on=False)
    assert check_restore(world.machine, volume(world), 0).number == 1


def test_an_older_cluster_has_no_secondaries():
    world = World()
    world.do(c.RaiseVersion(SECONDARIES_SINCE - 1), ADMIN)
    assert refused(team(world), change(no_secondary=True)) is Conflict
    assert refused(world, v.DropSecondary("m", 1, 1, 0), node(N1)) is Conflict
