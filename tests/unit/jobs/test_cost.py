"""The cost probe, and the task size that follows from it."""

from __future__ import annotations

import random

import pytest

from idunno.base.latency import Timing
from idunno.jobs.cost import CALL_QUERIES, SAMPLE_ROWS, Cost, CostProbe
from idunno.scheduler.core.dispatch.task_size import best_queries
from idunno.worker.core.recent_cost import RecentCost


def measure(call_us, row_us, delay_us=lambda run: 0, rows_max=CALL_QUERIES, probe=None):
    """The probe of a model, and the sizes that it ran. `delay_us` takes the number of a run."""
    probe, sizes = probe or CostProbe(), []
    for rows in probe.sizes(rows_max):
        probe.record(rows, call_us + rows * row_us + delay_us(len(sizes)), 12 * rows)
        sizes.append(rows)
    return probe, sizes


@pytest.mark.parametrize(
    ("call_us", "row_us", "wait_ms"),
    [(500, 2, 15), (500, 900, 20), (0, 10_000, 100), (0, 100_000, 300), (30_000, 100, 500), (300_000, 1_000, 2_600)],
)
def test_probe_finds_both_times_quickly(call_us, row_us, wait_ms):
    probe, sizes = measure(call_us, row_us)
    assert (probe.cost, probe.row_bytes) == (Cost(row_us, call_us), 12)
    assert sum(call_us + rows * row_us for rows in sizes) <= 1000 * wait_ms


@pytest.mark.parametrize("row_us", [2, 10_000, 250_000, 900_000, 5_000_000])
def test_warm_up_is_not_counted(row_us):
    probe, _ = measure(0, row_us, lambda run: 0 if run else 5_000_000)
    assert probe.cost == Cost(row_us, 0)


@pytest.mark.parametrize("stalled", range(4))
@pytest.mark.parametrize("stall_us", [5_000, 200_000, 900_000])
def test_one_stall_changes_nothing(stalled, stall_us):
    probe, _ = measure(500, 2, lambda run: stall_us * (run == stalled))
    assert probe.cost == Cost(2, 500)


@pytest.mark.parametrize(("call_us", "delay_us"), [(500, 20_000), (30_000, 30_000), (10_000, 50_000)])
def test_busy_machine_leaves_tasks_large(call_us, delay_us):
    rng = random.Random(1)
    probes = [measure(call_us, 2, lambda _: int(delay_us * rng.expovariate(1)))[0] for _ in range(200)]
    sizes = sorted(best_queries(probe.cost) for probe in probes)
    assert sizes[40] >= 500
    assert sizes[100] >= 1_000


def test_one_row_is_not_taken_for_the_time_per_row():
    probe, _ = measure(300_000, 0, rows_max=1)
    assert best_queries(probe.cost) > 1


def test_runs_without_outputs_grow_to_the_end_of_the_input():
    probe = CostProbe(SAMPLE_ROWS)
    assert list(probe.sizes(0)) == []
    assert list(probe.sizes(500)) == [4, 32, 256, 500]
    assert probe.cost == Cost()


def test_probe_continues_on_a_larger_file_and_then_runs_few_rows():
    probe = CostProbe(SAMPLE_ROWS)
    assert [measure(0, 10_000, rows_max=rows, probe=probe)[1] for rows in (2, 900, 0, 900)] == [[2], [32], [], [1]]


def test_jobs_of_one_row_do_not_change_the_estimate():
    cost = RecentCost()
    assert not cost.needs_probe(1)
    cost.start_from(measure(30_000, 0)[0])
    for _ in range(30):
        cost.record(Timing(1, 30_000))
    assert best_queries(cost.estimate) >= 4_096
