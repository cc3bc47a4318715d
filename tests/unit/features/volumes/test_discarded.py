"""Which sets of discarded files stay, whose they are, and which one a new volume takes over."""

import random

import pytest
from msgspec.structs import replace

from idunno.base.errors import Conflict
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.configs import Takeover
from idunno.coordinator.state_machine.trust import REVOKED
from idunno.features.discarded.service.survey import Inventory, Survey, may_read
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.replication import SINGLE
from idunno.models.hosted.volumes import DISCARDED_SMALL_BYTES
from idunno.worker.discarded.records import (
    AGE_MAX_MS,
    GONE_MAX,
    SETS_MAX,
    Room,
    SetRecord,
    excess,
    forgotten,
    guardian_of,
    has_deployment,
)
from tests.support.state_machine import ADMIN, ALICE, BOB, N1, N2, World, machine_from, snapshot_of
from tests.unit.features.config.support import change, refused, serving, team
from tests.unit.features.secrets.versions import ROOT, deploy
from tests.unit.features.volumes.support import begin_move, by_holder, copy, volume

GB = 10**9
AMPLE = Room(1_000 * GB)


def made(number, size=1, model="m", **more):
    return SetRecord(f"{model}{number}", model, 1, "", "", number, size=size, data_bytes=size, files=["a.db"], **more)


@pytest.mark.parametrize("seed", range(10))
def test_a_crash_loop_pushes_out_neither_the_first_nor_the_largest_set(seed):
    rng, kept, every = random.Random(seed), [], []
    for number in range(60):
        every.append(made(number, rng.randrange(1, GB), rng.choice("mmmn")))
        going = excess([*kept, every[-1]], Room(7 * GB), 0)
        kept = [one for one in [*kept, every[-1]] if one.name not in going]
        assert sum(one.size for one in kept) <= 7 * GB
        for model in {one.model for one in every}:
            its = [one for one in every if one.model == model]
            assert all(one in kept for one in (its[0], its[-1], max(its, key=lambda one: one.size)))
            assert sum(one.model == model for one in kept) <= SETS_MAX


def test_a_short_disk_takes_no_data():
    short = AMPLE._replace(lacking_bytes=99 * GB)
    of_0_8_0, with_data, logs = made(0, GB), made(1, GB, has_data=True), made(2, GB, has_data=False)
    assert set(excess([of_0_8_0, with_data, made(3, has_data=True), logs], short, 0)) == {"m2"}
    assert not excess([logs], short, 0, ["m2"])
    assert not excess([made(4, DISCARDED_SMALL_BYTES, has_data=False)], short, 0)


def test_sets_without_data_go_first_for_every_bound():
    logs = [made(number, has_data=False) for number in (0, 20, 21)]
    data = [made(number, GB, has_data=True) for number in range(1, SETS_MAX + 1)]
    assert set(excess([*logs, *data], AMPLE, 0)) == {"m0", "m20", "m21"}
    assert set(excess([*logs, *data[:2]], Room(2 * GB), 0)) == {"m0", "m20", "m21"}


def test_old_sets_go_and_their_records_later():
    sets = [made(0), made(1, ended_ms=2)]
    assert set(excess(sets, AMPLE, AGE_MAX_MS + 1, ["m0"])) == {"m0"}
    assert forgotten(sets, 2 * AGE_MAX_MS + 1) == sets[:1]
    assert forgotten([made(number) for number in range(GONE_MAX + 1)], 0) == [made(0)]


@pytest.fixture
def team_world():
    world = team(World.newest())
    yield world
    assert machine_from(snapshot_of(world.machine)).digest() == world.machine.digest()


def of_serving(world, name="set", loaded_ns=1):
    version, cluster = serving(world), world.machine.roster.cluster
    return SetRecord(name, "m", version.version, cluster, version.request, loaded_ns, guarded_by=guardian_of(version))


def test_a_set_outlasts_its_version_but_not_its_deployment(team_world):
    world = team_world
    deploy(world)
    record = of_serving(world)
    assert [may_read(world.machine, actor, record) for actor in (ALICE, BOB, ROOT)] == [True, False, True]
    for _ in range(12):
        deploy(world, NO_ACCESS)
    assert world.machine.registry.version("m", 1) is None
    assert has_deployment(machine_from(snapshot_of(world.machine)), record)
    assert not has_deployment(world.machine, replace(record, cluster="restored"))
    assert [may_read(world.machine, actor, record) for actor in (ALICE, BOB, ROOT)] == [False, False, True]
    latest = of_serving(world)
    world.do(c.Undeploy("m"))
    assert not has_deployment(world.machine, latest)
    deploy(world, NO_ACCESS, BOB)
    assert not has_deployment(world.machine, latest)


def test_the_running_process_is_taken_over_and_else_the_newest_set(team_world):
    def takeover(inventories, actor=ALICE):
        return Survey(team_world.machine, "m", inventories).takeover(actor)

    deploy(team_world, replication=SINGLE)
    old, new = of_serving(team_world, "old", 1), of_serving(team_world, "new", 2)
    assert takeover({N1: Inventory()}) is None
    assert takeover({N1: Inventory([old]), N2: Inventory(sets=[new])}) == Takeover(N1, "old")
    assert takeover({N1: Inventory(sets=[old]), N2: Inventory(sets=[new])}) == Takeover(N2, "new")
    for inventories, actor in [
        ({N2: Inventory(sets=[new])}, ALICE),  # its worker is silent
        ({N1: Inventory([old]), N2: Inventory([new])}, ALICE),
        ({N1: Inventory([replace(old, in_container=True)])}, ALICE),
        ({N1: Inventory([old])}, BOB),
    ]:
        with pytest.raises(Conflict):
            takeover(inventories, actor)


def test_version_10_takes_nothing_over():
    world = World()
    world.do(c.RaiseVersion(10), ADMIN)
    deploy(world, NO_ACCESS, replication=SINGLE)
    assert world.machine.registry.first_version("m") == 0
    record = of_serving(world)
    assert has_deployment(world.machine, record)
    assert refused(world, replace(change(volumes=("a",)), takeover=Takeover(N1, "set"))) is Conflict


def test_the_node_with_the_files_is_the_first_holder_and_only_it_takes_them(team_world):
    world = team_world
    deploy(world, NO_ACCESS, replication=SINGLE)
    world.do(replace(change(volumes=("a",)), takeover=Takeover(N2, "set")))
    assert (volume(world).holder, volume(world).takeover) == (N2, "set")
    world.do(change(memory=GB))
    assert volume(world).takeover == "set"
    world.do(replace(change(volumes=("b",)), takeover=Takeover(N1, "other")))
    assert (volume(world).holder, volume(world).takeover) == (N2, "")

    world.do(replace(change(volumes=("c",)), takeover=Takeover(N2, "set")))
    by_holder(world, v.OpenVolume)
    copy(world)
    begin_move(world, N1)
    by_holder(world, v.ReleaseVolume)
    assert (volume(world).holder, volume(world).takeover) == (N1, "")


def test_the_set_of_a_revoked_users_version_keeps_its_secrets(team_world):
    deploy(team_world)
    record, registry = of_serving(team_world), team_world.machine.registry
    registry.update(replace(serving(team_world), denied=REVOKED))
    assert [may_read(team_world.machine, actor, record) for actor in (ALICE, BOB, ROOT)] == [False, False, True]
