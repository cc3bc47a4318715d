from unittest.mock import AsyncMock, Mock

import pytest

from idunno.ipc.control import Run
from idunno.models import plans
from idunno.models.batching import IF_INDEPENDENT
from idunno.worker.processes.runner import ModelDied
from idunno.worker.tasks.session import ModelSession


@pytest.mark.parametrize(("killed", "rows_interact"), [(False, False), (True, False), (False, True)])
async def test_a_job_that_dies_in_its_one_call_is_told_how_to_split(killed, rows_interact):
    state, host = Mock(), Mock()
    state.lease.is_dataset, state.times.queries, host.signature.batching.rows_interact = False, 1, rows_interact
    processes = Mock(limit_s=1, run=AsyncMock(side_effect=ModelDied("no memory", "no memory", killed=killed)))
    request = Run("rows", "csv", 0, 9, "out", Mock(), plan=plans.encode(plans.Plan(one_call=True)))
    with pytest.raises(ModelDied, match="no memory") as death:
        await ModelSession(state, host, processes).run(request, 0.0)
    assert (IF_INDEPENDENT in str(death.value)) == (not killed and not rows_interact)
