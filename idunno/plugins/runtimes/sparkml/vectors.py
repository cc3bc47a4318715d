# A column of vectors: a matrix with a row for each, or Sparse if they are wide and mostly zeros.
#
# Rule 1: a row's sums are added in one order, whatever the other rows are.
from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array

DENSE_WIDTH_MAX: Final = 128
"""Wider vectors of counts or categories are sparse."""


@dataclass(frozen=True, slots=True)
class Sparse:
    """Each cell is listed at most once, and those of a row by ascending column."""

    rows: Array
    columns: Array
    values: Array
    shape: tuple[int, int]


Vectors: TypeAlias = Array | Sparse


def of_cells(rows: Array, columns: Array, values: Array, shape: tuple[int, int]) -> Vectors:
    cells = Sparse(rows, columns, values, shape)
    return cells if shape[1] > DENSE_WIDTH_MAX else dense(cells)


def dense(vectors: Vectors) -> Array:
    if not isinstance(vectors, Sparse):
        return vectors
    matrix = np.zeros(vectors.shape)
    matrix[vectors.rows, vectors.columns] = vectors.values
    return matrix


def sparse(vectors: Vectors) -> Sparse:
    if isinstance(vectors, Sparse):
        return vectors
    rows, columns = np.nonzero(vectors)
    return Sparse(rows, columns, vectors[rows, columns], (len(vectors), vectors.shape[1]))


def blocks(vectors: Vectors, rows: int) -> Iterator[Vectors]:
    """Of at most so many rows."""
    count, width = vectors.shape
    for first in range(0, count, rows):
        if count <= rows:
            yield vectors
        elif isinstance(vectors, Sparse):
            kept, shape = (vectors.rows >= first) & (vectors.rows < first + rows), (min(rows, count - first), width)
            yield Sparse(vectors.rows[kept] - first, vectors.columns[kept], vectors.values[kept], shape)
        else:
            yield vectors[first : first + rows]


def joined(parts: Sequence[Vectors]) -> Vectors:
    """Side by side."""
    if not any(isinstance(part, Sparse) for part in parts):
        return np.concatenate(list(map(dense, parts)), axis=1)
    each, starts = list(map(sparse, parts)), np.cumsum([0, *(part.shape[1] for part in parts)])
    columns = np.concatenate([part.columns + start for part, start in zip(each, starts, strict=False)])
    rows, values = np.concatenate([part.rows for part in each]), np.concatenate([part.values for part in each])
    return Sparse(rows, columns, values, (parts[0].shape[0], int(starts[-1])))


def mapped(vectors: Vectors, function: Callable[[Array], Array]) -> Vectors:
    """`function` keeps zeros."""
    return replace(vectors, values=function(vectors.values)) if isinstance(vectors, Sparse) else function(vectors)


def scaled(vectors: Vectors, factors: Array) -> Vectors:
    """`factors`: by column."""
    chosen = factors[vectors.columns] if isinstance(vectors, Sparse) else factors
    return mapped(vectors, lambda values: values * chosen)


def selected(vectors: Vectors, columns: Array) -> Array:
    """`columns`: distinct, and ascending."""
    if not isinstance(vectors, Sparse):
        return vectors.take(columns, axis=1)
    places = np.searchsorted(columns, vectors.columns).clip(max=len(columns) - 1)
    kept = columns[places] == vectors.columns
    return dense(Sparse(vectors.rows[kept], places[kept], vectors.values[kept], (vectors.shape[0], len(columns))))


def by_row(function: np.ufunc, vectors: Vectors) -> Array:
    """Each row's values, reduced by `function` from zero."""
    if not isinstance(vectors, Sparse):
        return np.asarray(function.reduce(np.ascontiguousarray(vectors), axis=1, initial=0))
    found = np.zeros(vectors.shape[0])
    function.at(found, vectors.rows, vectors.values)
    return found


def products(vectors: Vectors, weights: Array) -> Array:
    """With each row of `weights`."""
    if not isinstance(vectors, Sparse):  # with BLAS, the last bits of a sum depend on the size of the batch
        return np.asarray(np.einsum("ij,kj->ik", np.ascontiguousarray(vectors), weights))
    sums = [np.bincount(vectors.rows, one[vectors.columns] * vectors.values, vectors.shape[0]) for one in weights]
    return np.array(sums, float).T.copy()


def as_objects(vectors: Sparse) -> list[dict[str, Any]]:
    """With the fields of Spark's SparseVector."""
    order = np.flatnonzero(vectors.values)
    order = order[np.argsort(vectors.rows[order], kind="stable")]
    ends = np.searchsorted(vectors.rows[order], np.arange(1, vectors.shape[0]))
    indices, values = np.split(vectors.columns[order], ends), np.split(vectors.values[order], ends)
    return [{"size": vectors.shape[1], "indices": at, "values": one} for at, one in zip(indices, values, strict=True)]
