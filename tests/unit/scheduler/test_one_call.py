# The tasks of a job whose rows belong together.
import pytest

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema.commands import PlanJob
from idunno.scheduler.core.common.messages import PlanDone
from idunno.scheduler.handlers.workers import _with_plan


def planned(rows):
    return _with_plan(PlanJob("job", rows, 32), PlanDone("node", "job", rows, whole_rows=100_000))


def test_it_is_one_task_that_is_never_repartitioned():
    assert (planned(100_000).task_queries, planned(100_000).whole, planned(100_000).note) == (100_000, True, "")


def test_beyond_the_limit_it_is_refused_with_the_line_that_splits_it():
    with pytest.raises(InvalidArgument, match="batch = true"):
        planned(100_001)
