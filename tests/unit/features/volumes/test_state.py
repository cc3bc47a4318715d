"""Who holds a volume, what may run on it, and what its copies outlast."""

import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotFound, NotReady, PermissionDenied
from idunno.coordinator.owners import reserved_owners
from idunno.coordinator.state_machine.job_targets import resolve_name
from idunno.coordinator.state_machine.reading import may_read, may_read_block
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.features.volumes.core import moves
from idunno.features.volumes.core.problems import volume_problems
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.config import NO_CONFIG, ModelConfig, changed
from idunno.models.hosted.volumes import normal_path
from idunno.node.members.self_fencing import left_message
from idunno.scheduler.state import views
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import (
    ALICE,
    BOB,
    N1,
    N2,
    N3,
    READER,
    SYSTEM,
    World,
    block,
)
from tests.unit.features.config.support import TO_BOB, change, refused, serving, team
from tests.unit.features.secrets.versions import ROOT, deploy
from tests.unit.features.volumes.support import begin_move, by_holder, copy, fail, now, stored_copy, volume

PIN = c.SetApplication(ApplicationRecord("front", stages=(StageRecord(variants=(VariantRecord("m", 1),)),)))


def workers(world):
    return {worker.node for version in world.machine.registry.versions("m") for worker in version.workers}


def problems(world):
    return [(one.kind, one.level) for one in volume_problems(world.machine, world.now_ms)]


@pytest.mark.parametrize(
    ("given", "stored"), [("./data/", "data"), ("//a//b", "/a/b"), ("~/x", "~/x"), ("a.b/", "a.b/")]
)
def test_a_path_has_one_form_and_is_unset_in_any(given, stored):
    config = changed(NO_CONFIG, ModelConfig(volumes=(normal_path(given),)))
    assert config.volumes == (stored,)
    assert not changed(config, NO_CONFIG, [f"volume.{given.rstrip('/')}"])


@pytest.mark.parametrize("path", ["", ".", "/", "~/", "~ada/x", "../x", "a:b", "a\nb", "/proc", "data/x", "x" * 201])
def test_bad_paths_are_refused(world, path):
    assert refused(world, change(volumes=(normal_path(path),))) is InvalidArgument


def test_a_name_with_replicas_keeps_one_of_its_workers():
    world = team(World.newest())
    deploy(world, NO_ACCESS)
    world.do(c.Assign("m", 1, N2, ""), SYSTEM)
    world.do(c.Configure("m", 1, 3, 0, 1_000, 0, 0))
    world.do(change(volumes=("data",)))
    assert serving(world).workers_wanted == 0
    assert (workers(world), volume(world).holder, serving(world).state) == ({N1}, N1, "deployed")


def test_a_silent_holder_is_never_replaced(world):
    copy(world)
    fail(world, N1)
    world.do(c.Assign("m", 1, N2, ""), SYSTEM)
    assert workers(world) == {N1}
    assert not moves.why_move(world.machine, volume(world), lambda version: [N2, N3])
    assert refused(world, v.RestoreVolume(*now(world), 1), ROOT) is Conflict
    assert problems(world) == [("volume-down", "now")]


def test_a_failed_holder_may_be_running_behind_a_broken_link(world):
    fail(world, N1)
    (problem,) = volume_problems(world.machine, world.now_ms)
    assert "start that node, or run `idunno doctor` if it is running" in problem.why


def test_a_move_needs_the_release_and_fences_the_old_holder(world):
    before = now(world)
    begin_move(world)
    assert refused(world, v.ReleaseVolume(*before), Actor(N2, Role.NODE)) is Conflict
    by_holder(world, v.ReleaseVolume, last := stored_copy(world))
    assert (volume(world).holder, volume(world).source_copy, workers(world)) == (N2, last, set())
    assert refused(world, v.RecordCopy(*before, stored_copy(world)), Actor(N1, Role.NODE)) is Conflict
    deploy(world, NO_ACCESS)  # it names N1
    assert not workers(world)
    fail(world, N2)
    assert moves.why_move(world.machine, volume(world), lambda version: [N3]), "nothing was written there"
    world.do(v.MoveVolume(*now(world), N3), SYSTEM)
    assert (volume(world).holder, volume(world).source_copy) == (N3, last)


def test_a_node_that_got_a_volume_while_it_was_leaving_stays(world):
    with pytest.raises(Conflict, match="holds the volume of m"):
        world.do(c.RemoveNode(N1), ROOT)


def test_a_removed_holder_is_told_to_save_its_files(tmp_path):
    (tmp_path / "volumes/m.1.1/files").mkdir(parents=True)
    assert "save the files" in left_message("n1", "cluster", tmp_path)
    (tmp_path / "volumes/m.1.1/released").touch()
    assert "save the files" not in left_message("n1", "cluster", tmp_path)


def test_a_recovery_does_not_free_the_name_of_a_volumes_owner(world):
    world.do(change("volume"))
    assert [user.name for user in reserved_owners(world.machine)] == ["alice"]


def test_only_a_name_that_never_served_is_told_to_start_over(world):
    def reason(one):
        deploy(one, NO_ACCESS, ready=False)
        version = one.machine.volume_versions("m")[0].version
        one.do(c.ReportWorker("m", version, N1, "no such file", is_final=True), SYSTEM)
        return views._model_reason(one.machine, one.machine.registry.version("m", version))

    new = team(World.newest())
    new.do(change(volumes=("data",)))
    assert ["volume delete" in reason(one) for one in (new, new, world)] == [False, True, False]


def test_a_failing_copy_calls_a_move_off(world):
    begin_move(world)
    by_holder(world, v.ReportVolume, "no room for secret.db", is_full=True)
    with pytest.raises(Conflict, match="called off"):
        by_holder(world, v.ReleaseVolume)
    assert problems(world) == [("volume-copy", "soon"), ("volume-full", "now")]
    assert "secret" not in str(list(volume_problems(world.machine, world.now_ms)))


def test_a_move_for_the_next_version_prefers_a_node_that_runs_both(world):
    deploy(world, NO_ACCESS, ready=False)

    def able(version):
        return [N1, N3] if version.version == 1 else [N2, N3]

    assert "cannot run version 2" in moves.why_move(world.machine, volume(world), able)
    assert moves.targets(world.machine, volume(world), able, 0) == [N3, N2]


def test_a_missing_folder_is_restored_from_a_chosen_copy(world):
    copy(world), copy(world)
    by_holder(world, v.ReportVolume, is_missing=True)
    assert refused(world, v.RestoreVolume(*now(world), 3)) is NotFound
    world.do(v.RestoreVolume(*now(world), 1))
    world.do(c.Assign("m", 1, N2, ""), SYSTEM)
    assert (volume(world).holder, volume(world).source, problems(world)) == (N2, 1, [])


def test_the_three_newest_copies_stay_with_the_one_before_a_rollout(world):
    first, shared, dropped = copy(world, precedes_rollout=True), copy(world), copy(world)
    copy(world, shared), copy(world), copy(world)
    assert [one.number for one in volume(world).copies] == [6, 5, 4, 1]
    for _ in range(12):
        deploy(world, NO_ACCESS)
    world.do(c.RemoveOrphan(first, 1), SYSTEM)
    assert [bool(world.machine.namespace.find(name)) for name in (first, shared, dropped)] == [True, True, False]


def test_only_the_present_owners_read_a_copy_and_no_user_changes_it(world):
    name = copy(world)

    def readers():
        by_name = [one for one in (ALICE, BOB, READER) if may_read(name, one, world.machine)]
        assert by_name == [
            one for one in (ALICE, BOB, READER) if may_read_block(block("copy 1").block, one, world.machine)
        ]
        return by_name

    assert readers() == [ALICE]
    for command in (c.DeleteFile(name), c.BeginPut("p", name), c.BeginPut("p", f"{name}0")):
        assert refused(world, command) is refused(world, command, ROOT) is PermissionDenied
    world.do(TO_BOB, ROOT)
    assert readers() == [BOB]


def test_only_a_command_that_says_so_deletes_a_volume(world):
    name, first = copy(world), volume(world).id
    world.do(change("volume"))
    assert refused(world, c.Undeploy("m")) is Conflict
    world.do(c.Undeploy("m", delete_volume=True))
    assert world.machine.volumes.was_deleted(first)
    assert world.machine.namespace.find(name) is None
    world.do(change(volumes=("data",)), BOB)
    deploy(world, NO_ACCESS, BOB)
    assert volume(world).id != first


def test_nothing_gets_a_second_process(world):
    for more in ({"trial": 0}, {"trial": 10}, {"strict": True}):
        with pytest.raises(Conflict, match="has a volume"):
            deploy(world, NO_ACCESS, **more)
    assert refused(world, change(workers=2)) is InvalidArgument
    assert refused(world, c.Configure("m", 1, 2, 0, 1_000, 0, 0)) is refused(world, PIN) is Conflict
    world.submit(model="m")
    with pytest.raises(Conflict, match="jobs use version 1"):
        deploy(world, NO_ACCESS)


def test_a_rollout_takes_no_job_and_gets_one_attempt(world):
    deploy(world, NO_ACCESS, ready=False)
    with pytest.raises(NotReady):
        resolve_name(world.machine, "m")
    world.do(c.ReportWorker("m", 2, N1, "it died"), SYSTEM)
    assert world.machine.volume_versions("m") == [resolve_name(world.machine, "m")[0]]


@pytest.mark.parametrize("second", [lambda world: world.do(PIN), lambda world: deploy(world, NO_ACCESS, trial=5)])
def test_a_name_with_a_second_version_in_use_gets_no_volume(second):
    world = team(World.newest())
    deploy(world, NO_ACCESS)
    second(world)
    assert refused(world, change(volumes=("data",))) is Conflict
