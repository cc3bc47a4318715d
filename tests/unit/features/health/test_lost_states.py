"""A node reports the apps whose state it has ended for memory."""

from types import SimpleNamespace
from unittest.mock import MagicMock

from idunno.coordinator.state_machine.schema.commands import AddUser, Undeploy
from idunno.features.health.core import REPORTED_KINDS
from idunno.features.health.service.own_report import OwnReport
from idunno.scheduler.api.processes import ProcessEnd
from tests.support.state_machine import SYSTEM, World, user


def test_a_lost_state_is_listed_while_the_app_is_deployed():
    world, proofs = World.newest(), MagicMock()
    world.do(AddUser(user("alice"), "t-user"), SYSTEM)
    world.deployed()
    [record] = world.machine.registry.models()
    proofs.agent.lost_states.return_value = [(record.model, ProcessEnd(1, 7, "memory", "blog needed it", 5.0, True))]
    node = SimpleNamespace(machine=world.machine, driver=SimpleNamespace(problem=""), channels=())
    own = OwnReport("n1", SimpleNamespace(shortage=str), node, proofs, MagicMock(), None)
    [problem] = own.current().problems
    assert (problem.level, problem.model, problem.kind in REPORTED_KINDS) == ("soon", record.model, True)
    assert "blog needed it" in problem.why
    world.do(Undeploy(record.model))
    assert own.current().problems == []
