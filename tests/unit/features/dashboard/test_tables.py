# The bounds on the tables that a node builds for the dashboard.
from types import SimpleNamespace

import pytest

from idunno.base.errors import Exhausted, TooLarge
from idunno.features.dashboard.routes.tables import BYTES_MAX, _check_size, _Turns
from idunno.scheduler.api.calls import OutputInfo


def cluster_with(*parts):
    async def runs(job, deadline, progress):
        for part in parts:
            yield [part]

    return SimpleNamespace(_runs=runs, _deadline=lambda: None)


async def test_results_above_the_limit_are_refused_and_failed_rows_count():
    half = OutputInfo(0, 0, 10, "part", BYTES_MAX // 2)
    await _check_size(cluster_with(half, half), "job")
    for parts in ([half, half, half], [OutputInfo(0, 0, 10**8, error="failed")]):
        with pytest.raises(TooLarge):
            await _check_size(cluster_with(*parts), "job")


async def test_a_turn_is_refused_while_all_are_taken_and_is_free_again_after_an_error():
    turns = _Turns(1, "preparing")
    with pytest.raises(Exhausted):
        async with turns.take(), turns.take():
            pass
    async with turns.take():
        pass
