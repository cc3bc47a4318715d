"""How the state machine makes settings of a deploy's variables, secrets and ports."""

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.applications import ApplicationRecord, StageRecord, VariantRecord
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.secret_commands import SetSecret
from idunno.coordinator.state_machine.schema.team_commands import Share
from idunno.models.hosted.access import NO_ACCESS, Access
from idunno.models.hosted.config import ModelConfig
from tests.support.state_machine import BOB, N1, SYSTEM, World, machine_from, snapshot_of
from tests.unit.features.config.support import serving, team
from tests.unit.features.secrets.versions import MODEL, deploy, given

ACCESS = Access(("TOKEN",), (443,), ("FILE", "OF_PROJECT"))
SETTINGS = ModelConfig(env={"A": "1"}, secrets=("FILE", "TOKEN"), network=(443,))


@pytest.fixture
def world():
    return team(World.newest())


def config(world):
    return world.machine.configs.of("m")


def copies(world):
    return [one.sealed for one in world.machine.secrets.of_name("m", config(world))]


def test_the_name_gets_them_when_the_version_takes_over(world):
    version = deploy(world, ACCESS, settings=SETTINGS, ready=False)
    assert not config(world)
    world.do(c.ReportWorker("m", version, N1), SYSTEM)
    assert (config(world), copies(world)) == (SETTINGS, [b"filefile", b"of alice"])
    assert (serving(world).access, serving(world).settings) == (Access(env_file=("OF_PROJECT",)), ModelConfig())
    assert machine_from(snapshot_of(world.machine)).digest() == world.machine.digest()


def test_a_canary_changes_nothing_until_it_is_promoted(world):
    deploy(world, NO_ACCESS)
    deploy(world, ACCESS, settings=SETTINGS, trial=10)
    world.do(c.Rollback("m", 0, ()))
    deploy(world, ACCESS, settings=SETTINGS, trial=10)
    assert not config(world)
    world.do(c.Promote("m", 100))
    assert config(world) == SETTINGS


def test_earlier_versions_give_up_their_own_values(world):
    old = deploy(world, Access(("TOKEN",), env_file=("FILE",)))
    deploy(world, ACCESS, settings=SETTINGS)
    assert (given(world, old), world.machine.registry.version("m", old).ceded) == ([], ("A", "FILE", "TOKEN"))
    assert len(world.machine.secrets.records()) == 4  # alice's, the two copies, and the project's


def test_a_copy_follows_its_secret_only_while_that_user_may_deploy(world):
    deploy(world, NO_ACCESS)
    world.do(Share(MODEL, "alice", "bob"))
    world.do(SetSecret("KEY", b"first"), BOB)
    deploy(world, Access(("KEY",)), BOB, settings=ModelConfig(secrets=("KEY",)))
    world.do(SetSecret("KEY", b"second"), BOB)
    world.do(SetSecret("KEY", b"of alice"))
    world.do(Share(MODEL, "alice", "bob", remove=True))
    world.do(SetSecret("KEY", b"third"), BOB)
    assert copies(world) == [b"second"]


def test_a_port_that_the_owner_lacks_stays_with_the_version(world):
    deploy(world, NO_ACCESS, BOB)
    world.do(Share(MODEL, "bob", "alice"), BOB)
    deploy(world, ACCESS, settings=SETTINGS)
    assert (config(world).network, serving(world).access.ports, serving(world).state) == ((), (443,), "deployed")


def test_a_canary_keeps_its_values_if_those_of_the_serving_version_can_settle_at_last(world):
    deploy(world, NO_ACCESS, is_indirect=True)
    world.do(c.SetApplication(ApplicationRecord("pin", (StageRecord((VariantRecord("m", 1),)),))))
    deploy(world, ACCESS, settings=SETTINGS)
    deploy(world, ACCESS, settings=replace(SETTINGS, env={"A": "2"}), trial=10)
    assert not config(world)
    world.do(c.RemoveApplication("pin"))
    world.do(c.Promote("m", 100))
    assert config(world).env == {"A": "2"}


def test_a_co_owner_may_remove_the_secret_of_another_but_not_redirect_it(world):
    deploy(world)
    world.do(Share(MODEL, "alice", "bob"))
    assert world.apply(SetConfig("m", ModelConfig(env={"A": "1"}), cedes=("env.A",)), BOB).error
    world.do(SetConfig("m", ModelConfig(), cedes=("secret.TOKEN",)), BOB)
    assert (serving(world).access, serving(world).state) == (NO_ACCESS, "deployed")


@pytest.mark.parametrize("settings", [ModelConfig(public=True), ModelConfig(secrets=("X",)), ModelConfig(network=(1,))])
def test_a_deploy_sets_nothing_that_its_version_lacks(world, settings):
    with pytest.raises(InvalidArgument):
        deploy(world, settings=settings)
