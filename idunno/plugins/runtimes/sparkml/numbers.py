# The stages that assemble, fill and scale numbers.
#
# Rule 1: each does Spark's operations in Spark's order, such as multiplying by a reciprocal. A tree
#         behind it may have a threshold at the last bit of the result.
from __future__ import annotations

import math
from itertools import groupby
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import InvalidArgument, listed, model_toml
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.sparkml import tables, vectors
from idunno.plugins.runtimes.sparkml.columns import NUMBERS, VECTORS, Builder, Column, Slot
from idunno.plugins.runtimes.sparkml.vectors import Sparse, Vectors


def _assembled(slot: Slot) -> list[Column]:
    """An input holds numbers, unless it is the only one that can make up the needed width."""
    names = slot.stage.inputs()
    found = {name: slot.source(NUMBERS, VECTORS, name=name) for name in names if slot.graph.maker(name, slot.index)}
    unsure = [name for name in names if slot.graph.is_open(name, slot.index)]
    found |= {name: slot.source(NUMBERS, VECTORS, name=name) for name in names if name not in unsure}
    if unsure and slot.width is not None:
        rest = slot.width - sum(found[name].width for name in names if name in found)
        if rest > len(unsure) > 1:
            raise InvalidArgument(
                f"some of {listed(unsure)} are vectors, and the folder does not say which: give the shape of each in "
                f'{model_toml.NAME}, below [[inputs]], as in name = "{unsure[0]}" and shape = [4]'
            )
        if rest > len(unsure):
            slot.source(VECTORS, width=rest, name=unsure[0])
    return [slot.source(NUMBERS, VECTORS, name=name) for name in names]


def _assembler(slot: Slot) -> Column:
    sources, keeps = _assembled(slot), slot.stage.keeps_invalid()
    runs = [(form, [at for at, _ in run]) for form, run in groupby(enumerate(sources), lambda one: one[1].form)]

    def numbers(values: tuple[Any, ...], places: list[int]) -> Array:
        matrix: Array = np.array([values[at] for at in places]).T + 0.0  # Spark drops -0.0 with the zeros
        if not keeps:  # NaN inside a vector passes
            is_missing = np.isnan(matrix)
            slot.reject(
                is_missing.any(axis=1), lambda row: f"{sources[places[is_missing[row].argmax()]].name} is missing"
            )
        return matrix

    def compute(*values: Any) -> Vectors:
        parts: list[Vectors] = []
        for form, places in runs:
            parts += [numbers(values, places)] if form == NUMBERS else [values[at] for at in places]
        return parts[0] if len(parts) == 1 else vectors.joined(parts)

    width, is_sparse = sum(one.width for one in sources), any(one.is_sparse for one in sources)
    return slot.made(VECTORS, compute, *sources, width=width, is_sparse=is_sparse, is_compressed=True)


def _size_hint(slot: Slot) -> Column:
    return slot.source(VECTORS, width=slot.stage.param("size", tables.Size))


def _slicer(slot: Slot) -> Column:
    indices, source = slot.stage.param("indices", list[tables.Size]), slot.source(VECTORS)
    if not 0 <= max(indices) < source.width:
        raise slot.stage.damaged(f"{source.name} has only {source.width:,} values")
    columns, order = np.unique(indices, return_inverse=True)
    return slot.made(VECTORS, lambda given: vectors.selected(given, columns)[:, order], source, width=len(indices))


def _imputer(slot: Slot) -> Column:
    source, marker = slot.source(NUMBERS), slot.stage.param("missingValue", float)
    rows = slot.graph.once(slot.index, lambda: tables.table(slot.stage))
    (filler,) = tables.fields(slot.stage, rows, {source.name: float})
    filler = float(np.array(filler).astype(source.type))  # Spark casts it to the column's type

    def compute(cells: Array) -> Array:
        return np.where(np.isnan(cells) | (cells == marker), filler, cells)

    return slot.made(NUMBERS, compute, source, type=source.type)


def _binarizer(slot: Slot) -> Column:
    each = slot.stage.param("thresholds", list[float] | None) or [slot.stage.param("threshold", float)]
    threshold, is_wide = each[slot.position], (slot.width or 1) > 1
    source = slot.source(VECTORS, NUMBERS, width=slot.width) if is_wide else slot.source(NUMBERS, VECTORS)
    is_sparse = source.is_sparse and threshold >= 0

    def compute(given: Vectors) -> Vectors:
        if source.form == VECTORS and threshold < 0:  # Spark starts from ones here, so NaN becomes one
            flags: Array = np.where(vectors.dense(given) <= threshold, 0.0, 1.0)
            return flags
        return vectors.mapped(given, lambda values: (values > threshold) * 1.0)

    return slot.made(source.form, compute, source, width=source.width, is_sparse=is_sparse, is_compressed=True)


def _scaler(slot: Slot, shifts: Array | None, factors: Array) -> Column:
    source, width = slot.source(VECTORS, width=len(factors)), len(factors)
    if shifts is not None:
        return slot.made(VECTORS, lambda given: (vectors.dense(given) - shifts) * factors, source, width=width)
    traits = {"width": width, "is_sparse": source.is_sparse, "is_compressed": source.is_compressed}
    return slot.made(VECTORS, lambda given: vectors.scaled(given, factors), source, **traits)


def _reciprocals(values: Array, of_zero: float = 0.0) -> Array:
    return np.where(values == 0, of_zero, 1 / values)


def _standardizer(slot: Slot, centre: str, spread: str, with_centre: str, with_spread: str) -> Column:
    centres, spreads = tables.vectors(slot.stage, centre, spread)
    factors = _reciprocals(spreads) if slot.stage.param(with_spread, bool) else np.ones(len(spreads))
    return _scaler(slot, centres if slot.stage.param(with_centre, bool) else None, factors)


def _min_max(slot: Slot) -> Column:
    lows, highs = tables.vectors(slot.stage, "originalMin", "originalMax")
    low, high = slot.stage.param("min", float), slot.stage.param("max", float)
    factors = np.where(highs == lows, 0.0, (high - low) / (highs - lows))

    def compute(given: Vectors) -> Array:
        matrix = vectors.dense(given)
        found: Array = (matrix - lows) * factors + low
        found[(factors == 0) & ~np.isnan(matrix)] = (low + high) / 2
        return found

    return slot.made(VECTORS, compute, slot.source(VECTORS, width=len(lows)), width=len(lows), is_compressed=True)


def _normalizer(slot: Slot) -> Column:
    source, p = slot.source(VECTORS, width=slot.width), slot.stage.param("p", float)
    if not p >= 1:
        raise slot.stage.damaged("p is less than 1")

    def compute(given: Vectors) -> Vectors:
        if p == math.inf:
            norms = vectors.by_row(np.fmax, vectors.mapped(given, np.abs))
        else:
            norms = vectors.by_row(np.add, vectors.mapped(given, lambda values: np.abs(values) ** p)) ** (1 / p)
        norms[norms == 0] = 1
        divisors = norms[given.rows] if isinstance(given, Sparse) else norms[:, None]
        return vectors.mapped(given, lambda values: values / divisors)

    traits = {"width": source.width, "is_sparse": source.is_sparse, "is_compressed": source.is_compressed}
    return slot.made(VECTORS, compute, source, **traits)


def _pca(slot: Slot) -> Column:
    weights = np.ascontiguousarray(tables.learnt(slot.stage, pc=tables.Matrix)[0].array().T)
    source = slot.source(VECTORS, width=weights.shape[1])
    return slot.made(VECTORS, lambda given: vectors.products(given, weights), source, width=len(weights))


BUILDERS: Final[dict[str, Builder]] = {
    "Binarizer": _binarizer,
    "IDFModel": lambda slot: _scaler(slot, None, *tables.vectors(slot.stage, "idf")),
    "ImputerModel": _imputer,
    "MaxAbsScalerModel": lambda slot: _scaler(slot, None, _reciprocals(tables.vectors(slot.stage, "maxAbs")[0], 1.0)),
    "MinMaxScalerModel": _min_max,
    "Normalizer": _normalizer,
    "PCAModel": _pca,
    "RobustScalerModel": lambda slot: _standardizer(slot, "median", "range", "withCentering", "withScaling"),
    "StandardScalerModel": lambda slot: _standardizer(slot, "mean", "std", "withMean", "withStd"),
    "VectorAssembler": _assembler,
    "VectorSizeHint": _size_hint,
    "VectorSlicer": _slicer,
}
