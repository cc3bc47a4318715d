"""Which copies stay, and how the files of a living holder are replaced."""

import random

import pytest

from idunno.base.errors import Conflict, InvalidArgument, NotFound, PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import kept_copies
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.coordinator.state_machine.schema.kept_copies import DAY_MS, HOUR_MS
from idunno.coordinator.state_machine.schema.names import upload_name, volume_directory
from idunno.coordinator.state_machine.schema.team_commands import Share
from idunno.models.hosted.access import NO_ACCESS
from idunno.models.hosted.volumes import BUSY, CLEAN, KILLED
from idunno.worker.volumes.copies import unless_repeated
from tests.support.state_machine import ADMIN, BOB, N1, N2, SYSTEM, World
from tests.unit.features.config.support import change, refused, serving, team
from tests.unit.features.secrets.versions import MODEL, deploy
from tests.unit.features.volumes.support import begin_move, by_holder, copy, fail, now, volume


def numbers(world):
    return {one.number for one in volume(world).copies}


class Story:
    """Random events, with all copies that were ever made."""

    def __init__(self, world, seed):
        self.world, self.rng = world, random.Random(seed)
        self.made = []
        self.first_attempts = {}  # by version, the one that served last at the end

    def copy(self, **more):
        self.world.now_ms += 1
        consistency = self.rng.choice([CLEAN, CLEAN, BUSY, KILLED])
        shared = volume(self.world).source_copy.files[:1] if self.made and self.rng.random() < 0.5 else ()
        copy(self.world, *shared, version=serving(self.world).version, consistency=consistency, **more)
        self.made.append(volume(self.world).copies[0])

    def wait(self):
        self.world.now_ms += self.rng.choice([180_000, 180_000, HOUR_MS, 5 * HOUR_MS, DAY_MS, 9 * DAY_MS])
        self.copy()

    def attempt(self, version):
        old = serving(self.world).version
        self.copy(precedes_rollout=True)
        self.first_attempts[old] = self.first_attempts.pop(old, self.made[-1])
        self.first_attempts = dict(list(self.first_attempts.items())[-5:])
        self.world.do(c.ReportWorker("m", version, N1, self.rng.choice(["", "", "it died"])), SYSTEM)

    def deploy(self):
        self.attempt(deploy(self.world, NO_ACCESS, ready=False))

    def rollback(self):
        if done := self.world.apply(c.Rollback("m", 0, (N1,))).result:
            self.attempt(done.version)

    def restore(self):
        chosen, request = self.rng.choice(volume(self.world).copies), f"r{len(self.made)}"
        self.world.do(v.ReplaceFiles(*now(self.world), chosen.number), request=request)
        self.copy(precedes_restore=True)
        error = self.rng.choice(["", "", "no room"])
        by_holder(self.world, v.EndReplacement, request, error)
        assert volume(self.world).source_copy == (self.made[-1] if error else chosen)

    def promised(self):
        yield from self.made[-3:]
        yield from self.first_attempts.values()
        yield from [one for one in self.made if one.consistency == CLEAN][-1:]
        yield from [one for one in self.made if one.precedes_rollout or one.precedes_restore][-5:]
        for step_ms, count in ((HOUR_MS, 6), (DAY_MS, 7)):
            for back in range(count + 1):
                moment = self.world.now_ms - self.world.now_ms % step_ms - back * step_ms
                yield from [one for one in self.made if one.at_ms <= moment][-1:]


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(24))
def test_every_promised_copy_outlives_any_mix_of_events(world, seed):
    story = Story(world, seed)
    story.copy()
    for _ in range(120):
        story.rng.choice([story.wait, story.wait, story.wait, story.deploy, story.rollback, story.restore])()
        assert {one.number for one in story.promised()} <= numbers(world)
        assert len(numbers(world)) < 60
        stored = world.machine.namespace.names(volume_directory("m", volume(world).id), "", 1_000)[0]
        assert set(stored) == {name for one in volume(world).copies for name in one.files}


@pytest.mark.parametrize(("limit", "expected"), [(0, [9, 2, 1]), (45, [9, 8, 2, 1]), (1_000, [9, 8, 7, 2, 1])])
def test_without_space_the_copies_around_a_bad_version_stay(limit, expected):
    versions = {1: 1, 2: 2}
    copies = [v.VolumeCopy(n, n, 10, (str(n),), n in versions, version=versions.get(n, 1)) for n in range(9, 0, -1)]
    assert [one.number for one in kept_copies.kept(copies, 10, limit, lambda name: 10)] == expected


def test_without_space_the_copy_that_a_rollback_names_outranks_those_of_bad_versions():
    copies = [v.VolumeCopy(n, n, 10, (str(n),), n < 4, version=n if n < 4 else 1) for n in range(5, 0, -1)]
    assert [one.number for one in kept_copies.kept(copies, 10, 0, lambda name: 10)] == [5, 3, 1]


def test_without_space_a_rollback_finds_the_files_as_its_version_left_them():
    copies = ()
    for number, version in enumerate([1, 1, 2, 2, 1, 1], 1):  # a failed deploy, a bad one, and its rollback
        new = v.VolumeCopy(number, number, 10, (str(number),), number in (1, 2, 4), version=version)
        copies = kept_copies.kept((new, *copies), 10, 0, lambda name: 10)
    assert 2 in [one.number for one in copies]


def test_a_cluster_keeps_three_copies_until_its_upgrade():
    world = World()
    world.do(c.RaiseVersion(9), ADMIN)
    team(world).do(change(volumes=("data",)))
    deploy(world, NO_ACCESS)
    by_holder(world, v.OpenVolume)
    for precedes_rollout in (True, True, False, False, False):
        copy(world, precedes_rollout=precedes_rollout)
    assert numbers(world) == {5, 4, 2}
    assert refused(world, v.ReplaceFiles(*now(world), 2)) is refused(world, v.DeleteCopy("m", 2)) is Conflict
    world.do(c.RaiseVersion(10), ADMIN)
    copy(world, precedes_rollout=True, version=1)
    assert numbers(world) == {6, 5, 4, 2}


def test_a_restore_leaves_the_next_copies_to_try_and_a_young_volume_its_first(world):
    for _ in range(9):
        copy(world)
    world.do(v.ReplaceFiles(*now(world), 9), request="r1")
    copy(world), copy(world, precedes_restore=True)
    assert numbers(world) == {1, 7, 8, 9, 10, 11}


def test_an_owner_deletes_any_copy_but_the_last(world):
    shared, own = copy(world), copy(world)
    copy(world, shared)
    assert refused(world, v.DeleteCopy("m", 1), BOB) is PermissionDenied
    assert refused(world, v.DeleteCopy("m", 3)) is Conflict
    for number in (1, 2, 2):
        world.do(v.DeleteCopy("m", number), request=f"r{number}")
    assert numbers(world) == {3}
    assert [bool(world.machine.namespace.find(name)) for name in (shared, own)] == [True, False]


@pytest.mark.parametrize(
    "event", [begin_move, lambda world: fail(world, N1), lambda world: deploy(world, NO_ACCESS, ready=False)]
)
def test_only_a_volume_at_rest_is_replaced(world, event):
    copy(world)
    event(world)
    assert refused(world, v.ReplaceFiles(*now(world), 1)) is Conflict


def test_a_replacement_excludes_other_changes_until_its_own_report(world):
    copy(world), copy(world)
    assert refused(world, v.ReplaceFiles(*now(world), 1), BOB) is PermissionDenied
    world.do(v.ReplaceFiles(*now(world), 1), request="second")
    by_holder(world, v.EndReplacement, "first")
    for command in (v.MoveVolume(*now(world), N2), v.ReplaceFiles(*now(world), 2), v.DeleteCopy("m", 1)):
        assert refused(world, command) is Conflict
    with pytest.raises(Conflict):
        deploy(world, NO_ACCESS)


def test_a_reset_names_plain_paths_and_is_open_until_its_report(world):
    for names in (("",), ("../x",), ("/x",), ("x" * 2_000,), tuple(map(str, range(101)))):
        assert refused(world, v.ReplaceFiles(*now(world), reset=names)) is InvalidArgument
    reset = v.ReplaceFiles(*now(world), reset=("x",))
    assert refused(world, reset, BOB) is PermissionDenied
    world.do(reset, request="r1")
    assert refused(world, reset) is Conflict
    by_holder(world, v.EndReplacement, "r1")
    assert volume(world).open_replacement is None


def test_an_upload_is_the_callers_own_and_reaches_no_secrets_of_another(world):
    world.do(Share(MODEL, "alice", "bob"))
    put = v.ReplaceFiles(*now(world))
    world.put(name := upload_name("m", "r1"))
    assert type(world.apply(put, BOB, "r1").error) is NotFound
    deploy(world)
    world.put(upload_name("m", "r2"), actor=BOB)
    assert type(world.apply(put, BOB, "r2").error) is PermissionDenied
    world.do(put, request="r1")
    assert refused(world, c.DeleteFile(name)) is Conflict
    by_holder(world, v.EndReplacement, "r1")
    assert world.machine.namespace.find(name) is None


@pytest.mark.parametrize(
    ("before", "seen", "recorded"), [(BUSY, CLEAN, CLEAN), (KILLED, CLEAN, KILLED), (CLEAN, KILLED, CLEAN)]
)
def test_unchanged_files_lose_only_the_mark_of_an_open_request(before, seen, recorded):
    record = v.VolumeRecord("m", 1, source=1, copies=(v.VolumeCopy(1, 0, 1, ("a",), consistency=before),))
    assert unless_repeated(v.VolumeCopy(2, 0, 1, ("a",), True, consistency=seen), record).consistency == recorded
    assert (unless_repeated(v.VolumeCopy(2, 0, 1, ("a",), consistency=seen), record) is None) == (recorded == before)


def test_a_restore_replaces_no_file_if_sleep_rules_out_its_rollback(world):
    world.do(c.Configure("m", 1, 0, 0, 1_000, 1, 0))
    copy(world, version=1)
    deploy(world, NO_ACCESS)
    world.do(change(sleep_after=60))
    assert refused(world, v.ReplaceFiles(*now(world), 1, with_rollback=True)) is Conflict
    assert volume(world).replacement is None
