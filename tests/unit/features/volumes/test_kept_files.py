"""A name gets a volume for the files that its app writes, and loses them only when it is told."""

from unittest.mock import AsyncMock, Mock, patch

import pytest

from idunno.base.errors import Conflict, InvalidArgument, PermissionDenied
from idunno.coordinator.state_machine.fitting import why_volume_is_away
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.configs import SetConfig, Takeover
from idunno.features.canary.service import rolled_back
from idunno.features.config.service.processes import ClusterSettings
from idunno.features.volumes.core import moves
from idunno.features.volumes.core.views import state_of, volume_info
from idunno.features.volumes.service.handlers import VolumeService
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.replication import FREE, SINGLE
from idunno.models.hosted.volumes import KEEPS_SINCE
from idunno.scheduler.core.placement.assignments import Assigned, assignment_of
from idunno.wire.calls import Actor, Role
from tests.support.state_machine import ADMIN, N1, N2, N3, SYSTEM, World, machine_from, snapshot_of
from tests.unit.features.config.support import change, refused, serving, team
from tests.unit.features.volumes.support import (
    KEEP,
    begin_move,
    by_holder,
    deploy,
    fail,
    node,
    now,
    stored_copy,
    volume,
)

PIN = c.SetApplication(ApplicationRecord("front", stages=(StageRecord(variants=(VariantRecord("m", 1),)),)))


def workers(world):
    return {one.version: [worker.node for worker in one.workers] for one in world.machine.volume_versions("m")}


def has_volume(world):
    (flag,) = {one.configured.has_volume for one in world.machine.registry.versions("m")}
    assert flag == world.machine.has_volume("m")
    return flag


@pytest.fixture
def world():
    """Version 1 of a web app serves on N1, and has written nothing."""
    world = team(World.newest())
    deploy(world)
    yield world
    restored = machine_from(snapshot_of(world.machine))
    assert restored.digest() == world.machine.digest()
    assert restored.references == world.machine.references


@pytest.fixture
def kept(world):
    world.do(KEEP, node(N1))
    by_holder(world, v.OpenVolume)
    return world


def test_the_first_file_makes_a_volume_and_leaves_the_writer_alone(world):
    def assignments():
        return Assigned(world.machine.registry.versions("m")).of(N1)[0], serving(world).workers

    before = assignments()
    assert [world.do(KEEP, node(N1)).changed for _ in range(2)] == [True, False]
    assert (volume(world).holder, volume(world).takeover, has_volume(world)) == (N1, "process", True)
    assert assignments() == before
    assert refused(world, v.KeepFiles("m", 1, "other", ""), node(N1)) is refused(world, KEEP, node(N2)) is Conflict


def test_an_upload_gives_an_app_that_has_not_written_a_volume_on_its_worker(world):
    create = v.CreateVolume("m")
    assert refused(world, create, Actor("stranger", Role.USER)) is PermissionDenied
    world.do(change(ephemeral=True))
    assert refused(world, create) is Conflict
    world.do(change("ephemeral"))
    assert [world.do(create).changed for _ in range(2)] == [True, False]
    assert (volume(world).holder, has_volume(world), workers(world)) == (N1, True, {1: [N1]})


def test_only_giving_up_kept_files_or_wanting_them_back_restarts_the_process(world):
    settings = ClusterSettings(Mock(machine=world.machine), Mock(), Mock(), "", Mock(), list)

    def restarts(command, *actor):
        before = settings.revision(("m", 1))
        world.do(command, *actor)
        return settings.revision(("m", 1)) != before

    there_and_back = change(ephemeral=True), change("ephemeral")
    assert not any(map(restarts, there_and_back))
    assert not restarts(KEEP, node(N1))
    assert all(map(restarts, there_and_back))


def test_a_cluster_with_older_nodes_keeps_nothing():
    world = World()
    world.do(c.RaiseVersion(KEEPS_SINCE - 1), ADMIN)
    team(world)
    deploy(world)
    assert refused(world, KEEP, node(N1)) is Conflict
    world.do(change(volumes=("data",)))
    world.do(change("volume"))
    assert not any((has_volume(world), volume(world).keeps, world.machine.may_keep(serving(world))))


def test_only_a_version_that_is_deployed_after_the_upgrade_migrates_its_databases():
    world = World()
    world.do(c.RaiseVersion(KEEPS_SINCE - 1), ADMIN)
    deploy(team(world))
    world.do(c.RaiseVersion(KEEPS_SINCE), ADMIN)
    deploy(world)
    migrates = {one.version: assignment_of(one).migrates for one in world.machine.registry.versions("m")}
    assert migrates == {1: False, 2: True}


def test_a_model_keeps_only_the_worker_that_has_written():
    world = team(World.newest())
    deploy(world, "python", FREE, on=(N1, N2, N3))
    world.do(KEEP, node(N2))
    assert (workers(world), serving(world).state) == ({1: [N2]}, "deployed")


@pytest.mark.parametrize(
    ("runtime", "replication", "count"), [("web", FREE, 0), ("web", SINGLE, 2), ("python", FREE, 2), ("onnx", FREE, 1)]
)
def test_a_stateless_version_keeps_nothing_and_gets_no_earlier_files(world, runtime, replication, count):
    deploy(world, runtime, replication, count)
    assert not world.machine.may_keep(serving(world))
    assert refused(world, v.KeepFiles("m", 2, "process", ""), node(N1)) is refused(world, KEEP, node(N1)) is Conflict


@pytest.mark.parametrize("name", ["..", "a/b", "x" * 256])
def test_a_home_is_only_a_name(world, name):
    assert refused(world, v.KeepFiles("m", 1, "process", name), node(N1)) is InvalidArgument


def test_files_that_were_written_at_the_end_bring_the_next_version_to_their_node(world):
    deploy(world, on=(N2,))
    world.do(KEEP, node(N1))
    assert (volume(world).holder, workers(world)) == (N1, {2: []})


def test_a_job_goes_on_unless_another_version_would_run_beside_it(world):
    world.submit(model="m")
    deploy(world, ready=())
    assert refused(world, KEEP, node(N1)) is Conflict
    world.do(c.Rollback("m", 1, ()))
    world.do(KEEP, node(N1))
    assert workers(world) == {1: [N1]}


def test_a_pinned_version_delays_it(world):
    world.do(PIN)
    assert refused(world, KEEP, node(N1)) is Conflict


@pytest.mark.parametrize("percent", [0, 10])
def test_the_stable_version_ends_a_rollout_whose_own_files_do_not_count(world, percent):
    deploy(world, trial=percent)
    assert refused(world, v.KeepFiles("m", 2, "process", ""), node(N1)) is Conflict
    world.do(KEEP, node(N1))
    ((report, _),) = rolled_back(world.machine.registry)
    assert (report.model, report.version, report.stable, report.by_rule) == ("m", 2, 1, False)
    assert [one.version for one in world.machine.registry.versions("m")] == [1]


def test_a_pending_deploy_loads_again_on_the_holder(world):
    deploy(world, "python", FREE, on=(N1, N2), ready=(N1,))
    assert refused(world, v.KeepFiles("m", 2, "process", ""), node(N1)) is Conflict
    world.do(KEEP, node(N1))
    assert (workers(world), serving(world).version) == ({1: [N1], 2: [N1]}, 1)
    world.do(c.ReportWorker("m", 2, N1), SYSTEM)
    assert serving(world).version == 2


def test_a_pending_stateless_deploy_fails(world):
    deploy(world, replication=FREE, ready=())
    world.do(KEEP, node(N1))
    world.do(c.ReportWorker("m", 2, N1), SYSTEM)
    assert (serving(world).version, world.machine.registry.pending("m").state) == (1, "failed")


def test_later_versions_and_holders_have_the_volume(kept):
    deploy(kept, on=(N2,), ready=())
    assert (has_volume(kept), workers(kept)) == (True, {1: [N1], 2: []})
    begin_move(kept)
    by_holder(kept, v.ReleaseVolume, stored_copy(kept))
    assert (kept.machine.holder_of("m"), volume(kept).home) == (N2, "home")


def test_a_holder_that_dies_before_it_opens_the_volume_is_not_replaced(world):
    world.do(KEEP, node(N1))
    world.do(SetConfig("m", ModelConfig(volumes=("data",)), (), {}, takeover=Takeover(N2, "other")))
    by_holder(world, v.ReportVolume, "no room")
    assert not moves.why_move(world.machine, volume(world), lambda version: [N2, N3])
    fail(world, N1)
    assert (state_of(world.machine, volume(world)), bool(why_volume_is_away(world.machine, "m"))) == ("away", True)
    assert refused(world, v.MoveVolume(*now(world), N2), SYSTEM) is Conflict
    world.do(c.Assign("m", 1, N2, ""), SYSTEM)
    assert (workers(world), refused(world, v.RestoreVolume(*now(world), 0))) == ({1: [N1]}, Conflict)


@pytest.mark.parametrize(
    "attempt",
    [
        lambda world: deploy(world, trial=10),
        lambda world: deploy(world, strict=True),
        lambda world: deploy(world, workers=3),
        lambda world: deploy(world, replication=FREE),
        lambda world: world.do(change(workers=3)),
        lambda world: world.do(c.Configure("m", 1, 3, 0, 1_000, 0, 0)),
        lambda world: world.do(PIN),
    ],
)
@pytest.mark.parametrize(
    ("flag", "way_out"), [("--ephemeral", change(ephemeral=True)), ("volume delete", v.DeleteVolume("m"))]
)
def test_a_refusal_names_ways_out_that_work(kept, attempt, flag, way_out):
    with pytest.raises(Conflict, match=flag):
        attempt(kept)
    kept.do(way_out)
    attempt(kept)
    assert not has_volume(kept)


def test_deleting_the_volume_ends_its_process_and_the_next_file_makes_another(kept):
    first = volume(kept).id
    assert refused(kept, c.Undeploy("m")) is Conflict
    kept.do(v.DeleteVolume("m"))
    assert workers(kept) == {1: []}
    kept.do(KEEP, node(N2))
    assert (volume(kept).id > first, volume(kept).holder) == (True, N2)


def test_an_ephemeral_name_leaves_its_volume_whole_until_it_wants_it_back(kept):
    before = volume(kept)
    assert volume_info(kept.machine, before, 0).keeps
    kept.do(change(ephemeral=True))
    assert not volume_info(kept.machine, before, 0).keeps
    deploy(kept, on=(N2,))
    assert refused(kept, v.KeepFiles("m", 2, "other", ""), node(N1)) is Conflict
    deploy(kept, on=(N2,), trial=10)
    assert refused(kept, change("ephemeral")) is Conflict
    kept.do(c.Rollback("m", 2, ()))
    kept.do(change("ephemeral"))
    assert (volume(kept), has_volume(kept), workers(kept)) == (before, True, {2: []})


@pytest.mark.parametrize(("given", "stays"), [({}, True), ({"ephemeral": True}, False), ({"workers": 2}, False)])
def test_kept_files_outlast_the_last_path(world, given, stays):
    world.do(change(volumes=("data",)))
    world.do(change("volume", **given))
    assert has_volume(world) == stays


def test_an_unused_volume_takes_new_files_only_on_its_own_node(world):
    world.do(change(volumes=("data",)))
    by_holder(world, v.OpenVolume)
    world.do(change("volume", ephemeral=True))
    world.do(change("ephemeral"))
    before = now(world)
    assert refused(world, KEEP, node(N2)) is Conflict
    world.do(KEEP, node(N1))
    assert (now(world), has_volume(world)) == (before, True)


async def test_a_get_asks_the_holder_for_a_copy_before_the_first_files_are_in_the_volumes_folder(world):
    async def copy_now(*_):
        by_holder(world, v.OpenVolume)
        by_holder(world, v.RecordCopy, stored_copy(world))

    world.do(KEEP, node(N1))
    service = Mock(_owned=AsyncMock(side_effect=lambda call: volume(world)), _copy_now=copy_now)
    service._node.now_ms.return_value = world.now_ms
    call = Mock(request=Mock(copy=0), deadline=None)
    with patch("idunno.features.volumes.service.handlers.left_s"):
        assert (await VolumeService._copy(service, call)).info.number == 1
