"""Joins the results of several calls."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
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
        if results.errors:
            errors.update((positions[at], error) for at, error in results.errors.items())
            positions = [position for at, position in enumerate(positions) if at not in results.errors]
        if positions:
            good += positions
            found.append(results.columns)
    if len(set(map(tuple, found))) > 1:  # code may return other keys in each call
        found = [{"": as_one(columns)} for columns in found]
    joined: Columns = {name: [part for columns in found for part in columns[name]] for name in (found or [{}])[0]}
    if good != sorted(good):
        order = sorted(range(len(good)), key=good.__getitem__)
        joined = {name: [column[at] for at in order] for name, column in joined.items()}
    return Results(joined, errors, policy)
