"""How long results wait for each other, and the rates of a node that gets them late."""

from __future__ import annotations

import asyncio

import pytest

from idunno.scheduler.core.common.rates import RateWindow
from idunno.scheduler.leader.report_groups import ReportGroups


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("workers", "took_s", "is_last", "wait_s"),
    [(9, 2.0, False, 0.0), (50, 0.1, False, 0.0), (50, 0.3, False, 0.3), (50, 2.0, False, 0.5), (50, 2.0, True, 0.1)],
)
async def test_the_most_urgent_result_decides(workers: int, took_s: float, is_last: bool, wait_s: float) -> None:
    groups, clock = ReportGroups(), asyncio.get_running_loop().time
    for _ in range(2):
        began_s = clock()
        leased_ms = round(1000 * (began_s - took_s))
        await asyncio.gather(groups.join(workers, leased_ms), groups.join(workers, leased_ms, is_last=is_last))
        assert clock() - began_s == pytest.approx(wait_s, abs=0.01)


def test_a_rate_does_not_fall_between_the_turns_of_a_learner() -> None:
    window = RateWindow()
    for at_ms in range(0, 20_001, 100):
        window.completed("m", 10, at_ms, at_ms)
    assert window.rates(23_000, delay_ms=4_000) == {"m": 100}
    assert window.rates(35_000, delay_ms=4_000) == {}
