# Short tasks that are answered in one request.
from __future__ import annotations

import pytest

from idunno.worker.core.task_groups import GROUP_MAX, grouped_with


class Task:
    def __init__(self, cost_us: int) -> None:
        self.cost_us = cost_us


@pytest.mark.parametrize(
    ("first_us", "cost_us", "queued", "slots", "taken"),
    [
        (1_000, 1_000, 100, 1, 19),  # 20 ms in all
        (100, 100, 100, 1, GROUP_MAX),
        (100, 100, 30, 2, 15),  # the other slot goes on with the first ones
        (100, 100, 1, 2, 0),
        (30_000, 100, 9, 1, 0),
        (100, 30_000, 9, 1, 0),
        (0, 100, 9, 1, 0),  # not measured yet
        (100, 0, 9, 1, 0),
        (100, 100, 0, 1, 0),
    ],
)
def test_a_short_task_takes_others_along(first_us: int, cost_us: int, queued: int, slots: int, taken: int) -> None:
    waiting = [Task(cost_us) for _ in range(queued)]
    found = grouped_with(Task(first_us), waiting, slots)
    assert len(found) == taken
    assert found == waiting[len(waiting) - taken :]
