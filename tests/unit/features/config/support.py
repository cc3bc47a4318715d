"""A team that changes the settings of the name m, in a state machine."""

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema.configs import SetConfig
from idunno.coordinator.state_machine.schema.secret_commands import SetSecret
from idunno.coordinator.state_machine.schema.team_commands import Transfer
from idunno.models.hosted.config import ModelConfig
from tests.support.state_machine import ALICE, SYSTEM, user
from tests.unit.features.secrets.versions import MODEL, ROOT

TO_BOB = Transfer(MODEL, "alice", "bob")


def team(world):
    for number, name in enumerate(("alice", "bob", "cara")):
        world.do(c.AddUser(user(name, i=60 + number), "t-user"), SYSTEM)
    world.do(SetSecret("TOKEN", b"of alice"))
    world.do(c.GrantPorts("alice", (443, 5432)), ROOT)
    return world


def change(*unset, model="m", sealed=None, **fields):
    return SetConfig(model, ModelConfig(secrets=tuple(sealed or ()), **fields), unset, sealed or {})


def serving(world):
    return world.machine.registry.get("m")


def refused(world, command, actor=ALICE):
    return type(world.apply(command, actor).error)
