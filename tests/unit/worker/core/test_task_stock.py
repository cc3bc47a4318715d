# How many tasks a worker asks for.
from __future__ import annotations

import pytest

from idunno.worker.core.task_stock import HELD_MAX, LARGE_INPUT_BYTES, TaskPrefetch


@pytest.mark.parametrize("cost_us", [0, 250_000, 10_000_000])
def test_of_long_and_unknown_tasks_one_waits_beside_those_that_compute(cost_us: int) -> None:
    stock = TaskPrefetch(2)
    assert stock.free([], 0) == 3
    assert all(stock.take(cost_us, [cost_us] * held, held, fetch_bytes=LARGE_INPUT_BYTES + 1) for held in range(3))
    assert [stock.free([cost_us] * held, held) for held in range(5)] == [3, 2, 1, 0, 0]
    assert stock.free([], 8) == 0  # the outputs of eight tasks are on their way
    assert not stock.take(cost_us, [cost_us] * 4, 4, fetch_bytes=0)


def test_of_short_tasks_there_is_a_quarter_of_a_second_and_half_of_it_is_used_up_before_more_are_asked_for() -> None:
    stock = TaskPrefetch(1)
    assert stock.take(10_000, [], 0, fetch_bytes=0)
    assert stock.free([10_000], 1) == 24
    assert stock.free([10_000] * 13, 13) == 0
    assert stock.free([10_000] * 12, 12) == 13
    assert stock.take(10_000, [10_000] * 24, 24, fetch_bytes=0)
    assert not stock.take(10_000, [10_000] * 25, 25, fetch_bytes=0)
    assert stock.take(1, [], 0, fetch_bytes=0)
    assert stock.free([1], 1) == HELD_MAX - 1


def test_tasks_with_large_inputs_are_no_stock() -> None:
    stock = TaskPrefetch(1)
    assert stock.take(1_000, [1_000], 1, fetch_bytes=LARGE_INPUT_BYTES + 1)
    assert not stock.take(1_000, [1_000] * 3, 3, fetch_bytes=LARGE_INPUT_BYTES + 1)
    assert stock.free([1_000] * 3, 3) == 0
    assert stock.take(1_000, [1_000], 1, fetch_bytes=0)
    assert stock.free([1_000] * 2, 2) > 100
