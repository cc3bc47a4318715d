"""Joins the results of several calls."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TypeAlias

import numpy as np

from idunno.formats.values import as_columns, concatenate, take
from idunno.inputs.common.rows import Bad
from idunno.models.batching import BatchPolicy
from idunno.runner.batching.request_batch import Batch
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


def good_parts(batch: Batch, parts: Sequence[Part]) -> Iterator[Part]:
    """The parts without the rows of requests that have failed. They have no errors of their own."""
    good = set(batch.good_rows() if batch.errors else ())
    for positions, results in parts:
        if not batch.errors:
            yield positions, results
        elif kept := [at for at, position in enumerate(positions) if position in good]:
            yield [positions[at] for at in kept], Results(as_columns(take(dict(results.columns), np.array(kept))))
