# The rows in which the state machine's parts write a snapshot. A row's weight estimates its size.
#
# Rule 1: A part's `capture` copies its tables at once, but not their items, and large tables not at
#         all (insertion_ordered.py). It gives the rows later, as they were at that moment. Records
#         never change. What does change (a file's versions, some of a job's tasks) is copied by the
#         first command that changes it afterwards.
from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

PAGE_WEIGHT = 2_000
"""How many records (versions, blocks, tasks) fit a page: about 2 ms to make or read, and 200 KB."""

Row = tuple[str, Any, int]
"""Kind, record, weight."""


def runs[T](items: Iterable[T], weigh: Callable[[T], int]) -> Iterator[tuple[tuple[T, ...], int]]:
    """`items` in runs that fill a page, each with its weight. If there are no items, this gives one
    empty run."""
    run, weight, any_run = list[T](), 1, False
    for item in items:
        one = weigh(item)
        if run and weight + one > PAGE_WEIGHT:
            yield tuple(run), weight
            run, weight, any_run = [], 1, True
        run.append(item)
        weight += one
    if run or not any_run:
        yield tuple(run), weight
