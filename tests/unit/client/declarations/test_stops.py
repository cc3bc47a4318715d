"""Where `apply` stops and starts a model."""

from unittest.mock import AsyncMock

from idunno.base.errors import NotReady
from idunno.client.declarations.cluster_file import ModelEntry
from idunno.client.declarations.stops import stop_steps


async def test_a_start_that_waits_for_room_does_not_end_the_apply():
    cluster = AsyncMock()
    cluster.start.side_effect = NotReady("no node fits")
    steps = await stop_steps(cluster, "m", ModelEntry(stopped=False), is_stopped=True, deploys=True)
    await steps.before[0].do()
    cluster.start.assert_awaited_once()
