"""Where `apply` stops and starts a model."""

from unittest.mock import AsyncMock

import pytest

from idunno.base.errors import Conflict, NotReady
from idunno.client.declarations.cluster_file import ModelEntry
from idunno.client.declarations.steps import Change, Step
from idunno.client.declarations.stops import stop_steps


async def test_a_start_that_waits_for_room_does_not_end_the_apply():
    cluster = AsyncMock()
    cluster.start.side_effect = NotReady("no node fits")
    steps = await stop_steps(cluster, "m", ModelEntry(stopped=False), [], is_stopped=True)
    await steps.before[0].do()
    cluster.start.assert_awaited_once()


async def test_the_end_of_a_rollout_needs_a_model_that_is_not_stopped():
    rollback = [Step(Change("change", "model", "m"), AsyncMock(), is_rollback=True)]
    with pytest.raises(Conflict):
        await stop_steps(AsyncMock(), "m", ModelEntry(), rollback, is_stopped=True)
    steps = await stop_steps(AsyncMock(), "m", ModelEntry(stopped=True), rollback, is_stopped=False)
    assert steps.after
    assert not steps.first
