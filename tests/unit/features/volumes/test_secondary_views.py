"""What users are told about the secondary of a volume."""

import pytest

from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import volumes as v
from idunno.features.volumes.core.problems import UNPAIRED_MS, awaited_secondaries, volume_problems
from idunno.features.volumes.core.views import volume_info
from idunno.features.volumes.core.words import cost_of_loss
from tests.support.state_machine import N1, N2, N3
from tests.unit.features.config.support import change
from tests.unit.features.secrets.versions import ROOT
from tests.unit.features.volumes.support import by_holder, copy, fail, volume


@pytest.fixture
def paired(world):
    copy(world)
    by_holder(world, v.AddSecondary, 0, N2)
    return world


def remove_holder(world):
    world.machine.roster.set_voters(frozenset((N2, N3)))
    world.do(c.RemoveNode(N1), ROOT)


def info(world):
    return volume_info(world.machine, volume(world), world.now_ms)


def problems(world, later_ms=0):
    return list(volume_problems(world.machine, world.now_ms + later_ms))


def test_only_a_secondary_makes_a_loss_free(world):
    assert (info(world).secondary, cost_of_loss(info(world))) == (None, "all its files")
    copy(world)
    by_holder(world, v.ReportSecondary, 0, "", filling=N2)
    assert "copy 1" in cost_of_loss(info(world))
    assert (info(world).secondary, "n2" in info(world).why_no_secondary) == (None, True)
    by_holder(world, v.AddSecondary, 0, N2)
    assert (info(world).secondary, info(world).why_no_secondary, cost_of_loss(info(world))) == ("n2", "", "nothing")


def test_the_cluster_settles_only_once_a_lost_secondary_is_replaced_or_overdue(paired):
    def is_awaited(later_ms=0):
        return any(awaited_secondaries(paired.machine, paired.now_ms + later_ms))

    assert not is_awaited()
    by_holder(paired, v.DropSecondary, 0, "")
    assert (is_awaited(), is_awaited(UNPAIRED_MS)) == (True, False)
    by_holder(paired, v.ReportSecondary, 1, "", filling=N3)
    assert is_awaited(UNPAIRED_MS)
    by_holder(paired, v.AddSecondary, 1, N3)
    assert not is_awaited()


def test_a_failover_needs_no_command(paired):
    fail(paired, N1)
    assert (info(paired).state, problems(paired)) == ("failing-over", [])
    remove_holder(paired)
    assert (info(paired).state, problems(paired)) == ("failing-over", [])
    assert "restore" not in info(paired).reason


def test_a_hand_over_is_a_move(paired):
    by_holder(paired, v.YieldVolume, 0)
    assert (info(paired).state, problems(paired)) == ("moving", [])


def test_a_volume_is_not_lost_while_its_secondary_may_return(paired):
    fail(paired, N2)
    fail(paired, N1)
    remove_holder(paired)
    (problem,) = problems(paired)
    assert (info(paired).state, problem.kind) == ("away", "volume-down")
    assert "idunno remove n2" in problem.why


def test_only_a_lasting_obstacle_is_a_problem(paired):
    by_holder(paired, v.DropSecondary, 0, "it is slow")
    assert not problems(paired, UNPAIRED_MS)
    by_holder(paired, v.ReportSecondary, 1, "n2 cannot write secret.db", is_obstructed=True)
    assert not problems(paired)
    (problem,) = problems(paired, UNPAIRED_MS)
    assert (problem.kind, "secret" in str(problem)) == ("volume-secondary", False)
    paired.do(change(no_secondary=True))
    assert not problems(paired, UNPAIRED_MS)
    assert "--unset no-secondary" in info(paired).why_no_secondary
