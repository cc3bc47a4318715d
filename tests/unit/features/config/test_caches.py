"""Which paths are cache directories, and which versions share their files."""

import pytest

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema import commands as c
from idunno.models.hosted.config import NO_CONFIG, ModelConfig, changed, entries, version_needed
from idunno.models.hosted.volumes import normal_folder
from idunno.worker.caches import caches_of
from tests.support.samples.container_worlds import ADA, FOR_ALL, deploy, world_with
from tests.support.state_machine import ALICE, machine_from, snapshot_of
from tests.unit.features.config.support import change


def folders(world):
    """Those of the newest version, by their paths."""
    caches = caches_of(world.machine, max(world.machine.registry.versions("app"), key=lambda one: one.version))
    return {path: name for name, path in caches.paths.items()}


def set_paths(world, *paths, unset=(), actor=ALICE):
    world.do(change(*unset, model="app", cache_dirs=paths), actor)


def test_paths_are_added_and_unset_in_any_spelling_and_need_an_upgrade():
    given = ModelConfig(cache_dirs=(normal_folder("/root//.cache/"), normal_folder("/models.v1/")), cache_size=10**9)
    config = changed(NO_CONFIG, given)
    assert list(entries(config)) == ["cache-dir./models.v1", "cache-dir./root/.cache", "cache-size"]
    assert changed(config, NO_CONFIG, ["cache-dir./models.v1/"]).cache_dirs == ("/root/.cache",)
    assert not changed(config, NO_CONFIG, ["cache-dir", "cache-size"])
    assert version_needed(given)[0] == version_needed(NO_CONFIG, ["cache-dir"])[0] == 10


@pytest.mark.parametrize(
    "fields",
    [
        *({"cache_dirs": (path,)} for path in ("/", "", "weights", "~/.cache", "/a/../b", "/a:b", "/dev/shm", "/a.b/")),
        {"cache_dirs": ("/a", "/a/b")},
        {"cache_dirs": ("/data/weights",), "volumes": ("/data",)},
        {"cache_dirs": ("/data",), "volumes": ("/data/app.db",)},
        {"cache_size": 200},
    ],
)
def test_a_wrong_cache_is_refused(fields):
    with pytest.raises(InvalidArgument):
        changed(NO_CONFIG, ModelConfig(**fields))


def test_a_folder_lasts_only_as_long_as_its_setting():
    world = world_with(FOR_ALL)
    set_paths(world, "/a", "/b")
    deploy(world, ALICE)
    first = folders(world)
    world.machine = machine_from(snapshot_of(world.machine))
    deploy(world, ALICE)
    assert folders(world) == first
    set_paths(world, unset=["cache-dir./b"])
    set_paths(world, "/b")
    second = folders(world)
    assert (second["/a"], second["/b"] in first.values()) == (first["/a"], False)
    world.do(c.Undeploy("app"), ALICE)
    set_paths(world, "/a", "/b")
    deploy(world, ALICE)
    assert set(folders(world).values()).isdisjoint([*first.values(), *second.values()])


def test_a_user_cannot_write_to_the_cache_of_an_admins_version():
    world = world_with(FOR_ALL)
    set_paths(world, "/a")
    deploy(world, ALICE)
    of_user = folders(world)
    deploy(world, ADA, keep_owner=True, by_admin=True)
    of_admin = folders(world)
    world.do(change(model="app", env={"BASH_ENV": "/a/script"}), ALICE)
    assert of_user != of_admin != folders(world)
