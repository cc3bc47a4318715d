"""What the state machine allows a name that sleeps, or is stopped."""

import pytest

from idunno.base.errors import Conflict, InvalidArgument, ModelStopped, PermissionDenied
from idunno.coordinator.refounding import Founding, refound
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.records import NOT_CONFIGURED
from idunno.features.streams.api import StreamInfo
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.config import timeout_seconds
from idunno.node.services.attention import streams_at_rest
from idunno.node.services.status import unready_models
from tests.support.state_machine import ADMIN, BOB, N1, N2, SYSTEM, World, machine_from, node, snapshot_of
from tests.unit.features.config.support import change, refused, serving, team
from tests.unit.features.secrets.versions import deploy

STOP, START = c.SetStopped("m", True), c.SetStopped("m", False, (N2,))
PIN_FIRST = c.SetApplication(ApplicationRecord("app", (StageRecord((VariantRecord("m", 1),)),)))


@pytest.fixture
def world():
    world = team(World.newest())
    deploy(world, NO_ACCESS)
    return world


def set_minimum(version, count):
    return c.Configure("m", version, 0, 0, 1_000, count, 0)


def test_both_wait_for_the_upgrade():
    world = World()
    world.do(c.RaiseVersion(10), ADMIN)
    for command in (change(sleep_after=60), change("sleep-after"), STOP):
        assert refused(world, command, ADMIN) is Conflict


@pytest.mark.parametrize("text", ["0", "0.5s", "31d", "soon", "-5"])
def test_the_idle_time_is_a_second_to_thirty_days(text):
    assert [timeout_seconds("sleep_after", one) for one in ("1", "15m", "30d")] == [1, 900, 2_592_000]
    with pytest.raises(InvalidArgument):
        timeout_seconds("sleep_after", text)


def test_every_version_follows_the_setting(world):
    world.do(change(sleep_after=60))
    deploy(world, NO_ACCESS)
    assert [one.configured.sleep_after for one in world.machine.registry.versions("m")] == [60, 60]
    world.do(change("sleep-after"))
    assert serving(world).configured is NOT_CONFIGURED


def test_sleep_and_a_minimum_of_workers_exclude_each_other_in_any_order(world):
    assert refused(world, change(sleep_after=60, min_workers=1)) is InvalidArgument
    world.do(set_minimum(1, 1))
    assert refused(world, change(sleep_after=60)) is Conflict
    deploy(world, NO_ACCESS)
    world.do(change(sleep_after=60))
    assert world.machine.registry.version("m", 1).configured.sleep_after == 0
    assert refused(world, PIN_FIRST) is Conflict
    assert refused(world, change(min_workers=1)) is InvalidArgument
    assert refused(world, set_minimum(2, 1)) is Conflict
    assert refused(world, c.Rollback("m", 0, (N1,))) is Conflict
    assert refused(world, c.Deploy("m", "python", serving(world).files, 0, 0, 1_000, 1, 0, ())) is Conflict


def test_a_stop_takes_all_workers_and_lasts_until_the_start(world):
    deploy(world, NO_ACCESS)
    canary = deploy(world, NO_ACCESS, trial=10)
    assert refused(world, STOP, BOB) is PermissionDenied
    assert world.do(STOP).changed
    assert not world.do(STOP).changed
    world.do(change(memory=10**9))
    world.machine = machine_from(snapshot_of(world.machine))

    again = c.Deploy("m", "python", serving(world).files, 0, 0, 1_000, 0, 0, ())
    for command in (again, c.Rollback("m", 1, (N1,)), c.Promote("m", 100), c.SetLoaded("m", True, (N1,))):
        assert refused(world, command) is ModelStopped
    assert not world.do(c.Assign("m", canary, N1, ""), SYSTEM).changed
    assert not any(one.workers for one in world.machine.registry.versions("m"))
    assert not list(unready_models(world.machine))

    assert world.do(START).changed
    assert not world.do(START).changed
    assert world.do(c.ReportWorker("m", 2, N2), SYSTEM).state == "deployed"
    assert [one.version for one in world.machine.requested_versions("m")] == [2, canary]
    actions = [row.action for _, row, _ in world.machine.audit.capture()]
    assert (actions.count("model.stop"), actions.count("model.start")) == (1, 1)


def test_a_deploy_must_end_first_and_stays_failed(world):
    version = deploy(world, NO_ACCESS, ready=False)
    assert refused(world, STOP) is Conflict
    world.do(c.ReportWorker("m", version, N1, "broken", is_final=True), SYSTEM)
    world.do(STOP)
    assert not list(unready_models(world.machine))
    world.do(START)
    assert world.machine.registry.pending("m").state == "failed"


def test_an_undeploy_forgets_the_stop(world):
    world.do(STOP)
    world.do(c.Undeploy("m"))
    deploy(world, NO_ACCESS)
    assert serving(world).state == "deployed"


@pytest.mark.parametrize("percent", [0, 10], ids=["shadow", "canary"])
def test_a_rollout_must_be_set_up_first(world, percent):
    version = deploy(world, NO_ACCESS, ready=False, trial=percent)
    assert refused(world, STOP) is Conflict
    world.do(c.ReportWorker("m", version, N1), SYSTEM)
    assert world.do(STOP).changed


def test_a_failed_version_with_a_minimum_excludes_sleep_since_a_load_revives_it():
    world = team(World.newest())
    deploy(world, NO_ACCESS, ready=False)
    world.do(set_minimum(1, 1))
    world.do(c.ReportWorker("m", 1, N1, "broken", is_final=True), SYSTEM)
    assert refused(world, change(sleep_after=60)) is Conflict


@pytest.mark.parametrize("removal", [change(volumes=("data",)), set_minimum(1, 0)])
def test_an_old_version_sleeps_once_it_has_lost_its_minimum(world, removal):
    world.do(set_minimum(1, 2))
    deploy(world, NO_ACCESS)
    world.do(change(sleep_after=60))
    world.do(removal)
    assert world.machine.registry.version("m", 1).configured.sleep_after == 60


def test_the_start_of_a_model_that_is_only_unloaded_keeps_its_workers(world):
    workers = serving(world).workers
    world.do(c.SetLoaded("m", False, ()))
    assert world.do(START).changed
    assert (serving(world).state, serving(world).workers) == ("deployed", workers)


def test_a_cluster_that_is_restored_from_a_backup_keeps_the_sleep_and_the_stop(world):
    world.do(change(sleep_after=60))
    world.do(STOP)
    machine = machine_from(snapshot_of(world.machine))
    refound(machine, Founding("new", bytes(32), (node(9),), ()), world.now_ms, jobs_go_on=False)
    restored = machine_from(snapshot_of(machine))
    record = restored.registry.get("m")
    assert restored.configs.of("m").sleep_after == record.configured.sleep_after == 60
    assert (record.configured.is_stopped, record.unloaded_by, record.workers) == (True, "alice", ())


@pytest.mark.parametrize("called", ["m", "app"])
def test_a_stream_is_no_problem_only_while_it_waits_for_a_stopped_model(world, called):
    world.do(PIN_FIRST)
    spec = dict.fromkeys(("source", "target", "dead_letters", "group"), "") | {"model": called, "state": "waiting"}
    streams = [StreamInfo(name="for-model", waits_for_model=True, **spec), StreamInfo(name="for-broker", **spec)]
    assert not streams_at_rest(world.machine, streams)
    world.do(STOP)
    assert streams_at_rest(world.machine, streams) == {"for-model"}
