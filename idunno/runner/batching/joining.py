"""Joins the results of several calls."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import TypeAlias

from idunno.inputs.common.rows import Bad
from idunno.models.batching import BatchPolicy
from idunno.runner.interface.model import Results
from idunno.runner.interface.outputs import Columns, as_one

Part: TypeAlias = tuple[Sequence[int], Results]
"""The positions of some rows among all, and their results."""


def join(parts: Sequence[Part], policy: BatchPolicy | None = None, errors: Mapping[int, Bad] | None = None) -> Results:
    """The results in the order of their positions, with lists as columns. `errors`: those of
    further rows."""
    errors = dict(errors or {})
    good: list[int] = []
    found: list[Columns] = []
    for positions, results in parts:
        errors.update((positions[at], error) for at, error in results.errors.items())
        if len(results.errors) < len(positions):
            good += (position for at, position in enumerate(positions) if at not in results.errors)
            found.append(results.columns)
    if len(set(map(tuple, found))) > 1:  # code may return other keys in each call
        found = [{"": as_one(columns)} for columns in found]
    order, joined = sorted(range(len(good)), key=good.__getitem__), {}
    for name in found[0] if found else ():
        values = list(chain.from_iterable(columns[name] for columns in found))
        joined[name] = [values[at] for at in order]
    return Results(dict(joined), errors, policy)
