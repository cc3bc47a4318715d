# The bounds on the tables that a node builds for the dashboard.

import pytest

from idunno.base.errors import Exhausted, TooLarge
from idunno.client.connection.base import Base
from idunno.client.jobs.results import JobResults
from idunno.features.dashboard.routes.tables import BYTES_MAX, _bounded_results, _Turns
from idunno.scheduler.api.calls import OutputInfo


async def test_results_above_the_limit_are_refused_and_failed_rows_count(monkeypatch):
    async def runs(results, deadline):
        for part in parts:
            yield [part]

    monkeypatch.setattr(JobResults, "runs", runs)
    cluster, half = Base(None, None, None), OutputInfo(0, 0, 10, "part", BYTES_MAX // 2)
    parts = [half, half]
    assert (await _bounded_results(cluster, "job", str)).job == "job"
    for parts in ([half, half, half], [OutputInfo(0, 0, 10**8, error="failed")]):  # noqa: B007
        with pytest.raises(TooLarge):
            await _bounded_results(cluster, "job", str)


async def test_a_turn_is_refused_while_all_are_taken_and_is_free_again_after_an_error():
    turns = _Turns(1, "preparing")
    with pytest.raises(Exhausted):
        async with turns.take(), turns.take():
            pass
    async with turns.take():
        pass
