"""A command gives a caller no right that a deploy would not."""

import pytest
from msgspec.structs import replace

from idunno.base.errors import PermissionDenied
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.secret_commands import SetSecret
from idunno.coordinator.state_machine.schema.team_commands import MODEL, Share
from idunno.features.exec.core import Container, check_caller, version_for
from idunno.models.hosted.access import Access
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.needs import Needs
from idunno.wire.calls import Actor, Role
from idunno.worker.caches import cache_writer, caches_of
from idunno.worker.core.volume_quota import STRIKES_MAX, VolumeQuota
from tests.support.samples.container_worlds import ADA, FOR_ALL, deploy, world_with
from tests.support.state_machine import ALICE, N1


@pytest.fixture
def world():
    """alice is a co-owner of the admin's app."""
    world = world_with(FOR_ALL)
    deploy(world, ADA)
    world.do(Share(((MODEL, "app"),), "ada", "alice"), ADA)
    return world


def newest(world):
    return max(world.machine.registry.versions("app"), key=lambda one: one.version)


def may(world, actor=ALICE, version=None, node_runs="all", **running):
    try:
        check_caller(world.machine, actor, Container(version or newest(world), node_runs, **running))
    except PermissionDenied:
        return False
    return True


def test_a_co_owner_may_until_the_share_or_the_login_ends(world):
    assert may(world)
    world.do(Share(((MODEL, "app"),), "ada", "alice", remove=True), ADA)
    assert not may(world)
    world.do(Share(((MODEL, "app"),), "ada", "alice"), ADA)
    world.do(c.RevokeUser("alice"), ADA)
    assert not may(world)


def test_an_admin_may_until_the_login_ends(world):
    assert may(world, ADA, node_runs="admins", ports=[5432], cache_writers=["user-alice"])
    world.do(c.RevokeUser("ada"), Actor("root@local", Role.ADMIN))
    assert not may(world, ADA)


@pytest.mark.parametrize("actor", [Actor("ada", Role.ADMIN, key="k1"), Actor(N1, Role.NODE)])
def test_no_http_key_and_no_node_may(world, actor):
    with pytest.raises(PermissionDenied):
        version_for(world.machine, actor, "app")


def test_a_node_for_admins_images_needs_the_permission_to_deploy_them(world):
    assert not may(world, node_runs="admins")
    world.do(SetConfig("app", ModelConfig(allow_images=True)), ADA)
    assert may(world, node_runs="admins")


def test_a_gpu_is_for_admins(world):
    on_gpu = replace(newest(world), needs=Needs(device="gpu", container="amd64", gpus=1))
    assert (may(world, version=on_gpu), may(world, ADA, on_gpu)) == (False, True)


@pytest.mark.parametrize(("deployer", "is_allowed"), [(ADA, False), (ALICE, True)])
def test_the_secrets_of_a_version_are_its_deployers(world, deployer, is_allowed):
    world.do(SetSecret("TOKEN", b"sealed" * 10), deployer)
    deploy(world, deployer, access=Access(secrets=("TOKEN",)))
    assert may(world) == is_allowed


@pytest.mark.parametrize(("deployer", "is_allowed"), [(ADA, False), (ALICE, True)])
def test_so_are_its_cache_directories(world, deployer, is_allowed):
    world.do(SetConfig("app", ModelConfig(cache_dirs=("/cache",))), ADA)
    deploy(world, deployer)
    writers = [cache_writer("app", folder) for folder in caches_of(world.machine, newest(world)).paths]
    assert may(world, cache_writers=writers) == is_allowed


def test_ports_need_the_callers_grant_also_if_only_the_running_container_has_them(world):
    assert not may(world, ports=[5432])
    world.do(SetConfig("app", ModelConfig(network=(5432,))), ADA)
    assert not may(world)
    world.do(c.GrantPorts("alice", (5432,)), ADA)
    assert may(world, ports=[5432])


def test_commands_that_overfill_a_volume_never_keep_its_app_from_running():
    quota, size = VolumeQuota("app"), 50
    for _ in range(STRIKES_MAX + 1):
        assert not quota.on_measured(size, 100)
        size += 100
        assert quota.on_measured(size, 100)
        quota.excuse_growth()
    assert not quota.obstacle(100)
    assert not quota.on_measured(size, 100)
    assert quota.on_measured(size + 11, 100)
