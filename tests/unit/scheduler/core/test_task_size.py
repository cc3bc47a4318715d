"""Task sizes that follow the cluster, and the fixed cost that finished tasks show."""

import pytest

from idunno.scheduler.core.dispatch.resizing import FinishedTask, Resizer
from idunno.scheduler.core.dispatch.task_size import (
    LONG_BYTES_MAX,
    TASKS_PER_S,
    Capacity,
    Cost,
    shortest_task_us,
    task_queries,
)


def cluster(workers, slots):
    return Capacity(workers, workers * slots, shortest_task_us(workers, workers * slots))


def finish(resizer, rows, took_s, cuts=0):
    for _ in range(3 << cuts):
        resizer.record(FinishedTask(round(took_s * 1e6), rows, rows), cuts)


@pytest.mark.parametrize("query_us", [200, 10_000, 1_000_000])
@pytest.mark.parametrize(("workers", "slots"), [(1, 1), (1, 64), (4, 2), (25, 1), (100, 8)])
def test_tasks_per_second_are_bounded(workers, slots, query_us):
    size = task_queries(10**9, Cost(query_us), cluster(workers, slots))
    assert workers * slots / (size * query_us / 1e6) <= TASKS_PER_S


def test_long_tasks_keep_their_outputs_small():
    assert task_queries(10**7, Cost(10_000), cluster(100, 8), row_bytes=2**20) * 2**20 <= LONG_BYTES_MAX


def test_only_the_last_task_of_each_slot_is_divided():
    resizer, capacity = Resizer(800, 0), cluster(100, 8)
    finish(resizer, 800, 8)
    assert resizer.resize(800, 2_000, capacity) is None
    assert resizer.resize(800, 1_600, capacity) == (800, 267)
    assert resizer.resize(800, 1_600, capacity._replace(has_backlog=True)) is None


def test_tasks_grow_when_workers_join():
    resizer = Resizer(25, 0)
    finish(resizer, 25, 0.25)
    assert resizer.resize(25, 100_000, cluster(4, 1)) is None
    assert resizer.resize(25, 100_000, cluster(40, 1)).queries == 100


def test_a_cut_that_saved_no_time_is_undone():
    resizer = Resizer(4_000, 0)
    finish(resizer, 4_000, 0.9)
    smaller = resizer.resize(4_000, 1_000, cluster(4, 1)).queries
    assert smaller < 1_000
    finish(resizer, smaller, 0.81, cuts=1)
    assert resizer.resize(smaller, 8_000, cluster(4, 1)).queries >= 4_000


@pytest.mark.parametrize("took_s", [10, 25])
def test_rows_that_keep_getting_slower_do_not_bring_back_tasks_that_would_time_out(took_s):
    resizer = Resizer(1_000, 0)
    finish(resizer, 1_000, 10)
    finish(resizer, 25, took_s, cuts=1)
    assert resizer.resize(25, 8_000, cluster(4, 1)).queries * took_s / 25 < 300


@pytest.mark.parametrize(("is_alone", "row_bytes", "rows"), [(True, 4_000, 100), (True, 40, 50), (False, 4_000, 50)])
def test_a_lone_job_with_large_outputs_gets_longer_tasks(is_alone, row_bytes, rows):
    assert task_queries(2_000, Cost(5_000), cluster(1, 2)._replace(is_alone=is_alone), row_bytes) == rows


def test_a_lone_job_gives_each_slot_equally_many_tasks():
    alone = Capacity(workers=1, slots=2, is_alone=True)
    assert task_queries(300_000, Cost(3), alone) == 50_000
    assert task_queries(300_000, Cost(3), alone._replace(has_backlog=True)) == 60_000


def test_no_costly_call_is_added_for_that():
    assert task_queries(300, Cost(40_000, 1_000_000), Capacity(workers=1, slots=2, is_alone=True)) == 100
