from __future__ import annotations

import pytest

from idunno.jobs.cost import Cost
from idunno.scheduler.core.common.decisions import ABOUT_MAX, DECISIONS_KEPT, Decisions
from idunno.scheduler.core.common.rates import BUCKET_MS, LONG_WINDOW_MS, WINDOW_MS, RateWindow
from idunno.scheduler.core.dispatch.task_size import QUERIES_UNMEASURED, Capacity, task_queries


def test_the_rate_is_of_the_last_ten_seconds_in_machine_time() -> None:
    window = RateWindow()
    skew = 1_700_000_000_000  # machine time against this node's steady clock
    for second in range(30):
        window.completed("m", 50, skew + second * 1_000, second * 1_000)
    assert window.rates(29_000) == {"m": 50.0}
    assert window.rates(29_000 + WINDOW_MS // 2)["m"] == pytest.approx(25.0, abs=5.0)
    assert window.rates(29_000 + 2 * WINDOW_MS) == {}


def test_a_replayed_log_makes_no_present_rate() -> None:
    window = RateWindow()
    for second in range(30):
        window.completed("m", 50, second * 1_000, 7)  # hours ago, replayed within a moment
    window.observe(3_600_000, 9)  # the first entry of the new leader
    assert window.rates(10) == {}


def test_a_time_that_goes_slower_or_back_does_not_hide_a_running_job() -> None:
    window = RateWindow()
    window.waiting("m", True, 0)
    for second in range(600):  # machine time is ahead: it goes slower by a twentieth (clock.py)
        window.completed("m", 50, second * 950, second * 1_000)
    assert window.rates(599_000)["m"] == pytest.approx(50.0, rel=0.1)
    for second in range(600, 620):
        window.completed("m", 50, second * 1_000 - 500_000, second * 1_000)
    assert window.rates(619_000)["m"] == pytest.approx(50.0, rel=0.1)


def test_what_is_kept_is_bounded() -> None:
    window = RateWindow()
    for ms in range(60_000):
        window.completed("m", 1, ms, ms)
    assert len(window._sums["m"]) <= LONG_WINDOW_MS // BUCKET_MS + 1
    assert window.rates(59_999)["m"] == pytest.approx(1_000, rel=0.01)


def test_the_spread_is_over_models_that_had_work_all_the_time_by_weight() -> None:
    window = RateWindow()
    window.waiting("a", True, 0)
    window.waiting("b", True, 0)
    window.waiting("late", True, 15_000)
    for ms in range(0, 20_000, 100):
        window.completed("a", 10, ms, ms)
        window.completed("b", 16, ms, ms)
        window.completed("late", 1, ms, ms)
        window.completed("idle", 1, ms, ms)
    weights = {"a": 1_000, "b": 2_000, "late": 1_000, "idle": 1_000}
    assert window.compare(weights, 20_000).spread == pytest.approx(0.2, abs=0.01)
    window.waiting("b", False, 20_000)
    assert window.compare(weights, 20_000).spread == 0.0  # a model alone is fair
    window.waiting("b", True, 20_100)
    assert window.compare(weights, 20_100).spread == 0.0  # not yet a whole window


@pytest.mark.parametrize(
    ("queries", "query_us", "workers", "expected"),
    [
        (1_000, 0, 4, QUERIES_UNMEASURED),
        (10_000, 5_000, 4, 50),  # 5 ms a query: a quarter of a second
        (10_000, 1_000, 4, 100),  # 1 ms a query: a tenth
        (100, 1_000_000, 4, 1),  # 1 s a query
        (10_000_000, 1, 4, 65_360),  # tasks of one size, at most QUERIES_MAX
        (20_000, 5, 4, 5_000),  # 0.1 s of work: one task for each worker
        (20_000, 3, 4, 10_000),  # 0.06 s of work: for two of them
        (20_000, 1, 4, 20_000),
        (0, 5, 4, 1),
    ],
)
def test_how_many_queries_make_a_task(queries: int, query_us: int, workers: int, expected: int) -> None:
    assert task_queries(queries, Cost(query_us), Capacity(workers)) == expected


def test_decisions_about_many_things_are_bounded_and_those_that_are_alike_counted() -> None:
    n = 0
    decisions = Decisions(lambda: n)
    for n in range(2 * ABOUT_MAX):
        decisions.record("because", f"job-{n}", "model")
        decisions.record("because", f"job-{n}", "model")
    assert len(decisions) <= ABOUT_MAX
    assert [(d.at_ms, d.times) for d in decisions.about("model")] == [(2 * ABOUT_MAX - 1, 4 * ABOUT_MAX)]
    assert decisions.about("job-0") == []
    for n in range(2 * DECISIONS_KEPT):
        decisions.record(f"task {n} went to n{n}, 7 wait", "model")
    assert len(decisions.about("model")) == DECISIONS_KEPT
    assert decisions.about("model")[0].why == "task 39 went to n39, 7 wait"


def test_models_that_take_turns_are_compared_since_both_have_had_work_and_for_a_minute_at_most() -> None:
    window, weights = RateWindow(), {"a": 1_000, "b": 1_000}
    window.waiting("a", True, 0)
    window.waiting("b", True, 0)
    compared = {}
    for second in range(1, 91):  # turns of 15 s
        window.completed("ab"[(second - 1) // 15 % 2], 100, second * 1_000, second * 1_000)
        compared[second] = window.compare(weights, second * 1_000, take_turns=True)
    assert compared[5] == (10_000, {}, 0.0)
    assert compared[30] == (30_000, {"a": 50.0, "b": 50.0}, 0.0)
    assert compared[90] == (60_000, {"a": 50.0, "b": 50.0}, 0.0)
    assert window.compare(weights, 90_000) == (10_000, {"a": 0.0, "b": 100.0}, 1.0)
    assert window.rates(90_000) == {"b": 100.0}
