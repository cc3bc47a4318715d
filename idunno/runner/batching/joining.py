"""Joins the results of several calls."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TypeAlias

import numpy as np

from idunno.formats.values import concatenate, take
from idunno.inputs.common.rows import Bad
from idunno.models.batching import BatchPolicy
from idunno.runner.interface.model import Results
from idunno.runner.interface.outputs import Columns, as_one

Part: TypeAlias = tuple[Sequence[int], Results]
"""The positions of some rows among all, and their results."""


def join(parts: Sequence[Part], policy: BatchPolicy | None = None, errors: Mapping[int, Bad] | None = None) -> Results:
    """The results in the order of their positions. `errors`: those of further rows."""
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
    joined = concatenate(found, list) or {}
    if good != sorted(good):
        joined = take(joined, np.argsort(good))
    return Results(joined, errors, policy)
