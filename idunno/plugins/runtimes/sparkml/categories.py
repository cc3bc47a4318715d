# The stages that turn values into the numbers of categories, and back.
from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface.arrays import Array, number
from idunno.plugins.runtimes.sparkml import tables, vectors
from idunno.plugins.runtimes.sparkml.columns import (
    NUMBERS,
    STRINGS,
    VECTORS,
    Builder,
    Column,
    Graph,
    Slot,
    reading,
    shown,
)
from idunno.plugins.runtimes.sparkml.vectors import DENSE_WIDTH_MAX, Vectors

UNKNOWN: Final = "__unknown"
"""Spark's label for the extra index of handleInvalid = keep."""
BOOLEANS: Final = ("false", "true")
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,14}")
_DOUBLE: Final = re.compile(r"-?(0|[1-9][0-9]*)\.[0-9]+(E-?[0-9]+)?|NaN|-?Infinity")


def _labels(graph: Graph, index: int, position: int) -> list[str]:
    stage = graph.stages[index]

    def read() -> list[list[str]]:
        if stage.release < (3, 0):
            return tables.learnt(stage, labels=list[str])
        return list(tables.learnt(stage, labelsArray=list[list[str]])[0])

    with reading(stage):
        return graph.once(index, read)[position]


def labels_of(graph: Graph, name: str, before: int) -> list[str]:
    """The labels of a column that a StringIndexer makes; else []. The column is not built."""
    index, position = graph.maker(name, before) or (-1, 0)
    if index < 0 or graph.stages[index].kind != "StringIndexerModel":
        return []
    return _labels(graph, index, position) + [UNKNOWN] * graph.stages[index].keeps_invalid()


def _are_numbers(labels: Sequence[str]) -> bool:
    """Whether they are spelled as Spark spells the values of a numeric column."""
    is_spelled = any(all(map(pattern.fullmatch, labels)) for pattern in (_INTEGER, _DOUBLE))
    return is_spelled and 0 < len(labels) == len(set(map(float, labels)))


def _may_be_float32(labels: Sequence[str]) -> bool:
    """Whether each is the shortest spelling of a 32-bit float, or its exact value. In other
    columns, a new id must not get the label that rounds to it."""
    if not all(map(_DOUBLE.fullmatch, labels)):
        return False
    given = np.array(labels, float)
    rounded = given.astype(np.float32)
    return bool(((rounded.astype(str).astype(float) == given) | (rounded == given) | np.isnan(given)).all())


class _Lookup:
    """Gives the code of each number, and -1 for an unknown one."""

    def __init__(self, codes: Mapping[float, int]) -> None:
        keys = sorted(key for key in codes if key == key)
        self._keys, self._codes = np.array([*keys, math.nan]), np.array([*(codes[key] for key in keys), -1], float)
        self._missing = next((code for key, code in codes.items() if key != key), -1)

    def __call__(self, values: Array) -> Array:
        places = self._keys.searchsorted(values)
        found: Array = np.where(self._keys[places] == values, self._codes[places], -1.0)
        return found if self._missing < 0 else np.where(np.isnan(values), self._missing, found)


def _string_indexer(slot: Slot) -> Column:
    labels, keeps = _labels(slot.graph, slot.index, slot.position), slot.stage.keeps_invalid()
    source = slot.source(NUMBERS, STRINGS) if _are_numbers(labels) else slot.source(STRINGS, NUMBERS)
    keys: Sequence[Any] = labels
    if source.form == NUMBERS:
        keys = list(map(number, labels))
        if len(set(keys) - {None}) != len(labels):
            raise slot.stage.unsupported(f"strings as the labels of the numbers in {source.name}", "declare it as text")
    codes = {key: code for code, key in enumerate(keys)}
    if source.form == NUMBERS and _may_be_float32(labels):
        codes = dict(zip(np.array(keys, np.float32).tolist(), range(len(keys)), strict=True)) | codes
    if keeps:
        source.known.update(keys)
    source.holds_booleans = bool(labels) and set(labels) <= set(BOOLEANS)
    lookup = _Lookup(codes) if source.form == NUMBERS else None

    def compute(cells: Any) -> Array:
        found = lookup(cells) if lookup else np.array([codes.get(cell, -1) for cell in cells], float)
        if keeps:
            return np.where(found < 0, len(labels), found)
        slot.reject(found < 0, lambda row: f"{shown(source.name, cells[row])}: not a known category")
        return found

    return slot.made(NUMBERS, compute, source, labels=labels + [UNKNOWN] * keeps)


def _index_to_string(slot: Slot) -> Column:
    source = slot.source(NUMBERS)
    labels = np.array(slot.stage.param("labels", list[str] | None) or source.labels, object)
    if not len(labels):
        raise slot.stage.unsupported(f"no labels for {source.name}", "set its labels")

    def compute(cells: Array) -> Array:
        slot.reject(~((cells > -1) & (cells < len(labels))), lambda row: f"{shown(source.name, cells[row])}: no label")
        found: Array = labels.take(cells.astype(int))
        return found

    return slot.made(STRINGS, compute, source)


def _one_hot(slot: Slot) -> Column:
    source, keeps = slot.source(NUMBERS), slot.stage.choice("handleInvalid", "error", "keep") == "keep"
    size = slot.graph.once(slot.index, lambda: tables.learnt(slot.stage, categorySizes=list[tables.Size]))[0][
        slot.position
    ]
    width = max(0, size + keeps - slot.stage.param("dropLast", bool))

    def compute(cells: Array) -> Vectors:
        is_known = (cells >= 0) & (cells < size)
        if not keeps:
            slot.reject(~is_known, lambda row: f"{shown(source.name, cells[row])}: not a known category")
        columns = np.where(is_known, cells, size).astype(int)
        (rows,) = (columns < width).nonzero()
        return vectors.of_cells(rows, columns[rows], np.ones(len(rows)), (len(cells), width))

    return slot.made(VECTORS, compute, source, width=width, is_sparse=width > DENSE_WIDTH_MAX)


def _bucketizer(slot: Slot) -> Column:
    stage, source = slot.stage, slot.source(NUMBERS)
    each = stage.param("splitsArray", list[list[float]] | None) or [stage.param("splits", list[float])]
    splits, keeps = np.array(each[slot.position]), stage.keeps_invalid()
    if len(splits) < 3 or not (splits[1:] > splits[:-1]).all():
        raise stage.damaged("its splits do not ascend")
    has_zero = any(one == 0 and math.copysign(1, one) > 0 for one in splits[:-1])

    def compute(cells: Array) -> Array:
        found, is_missing = splits[:-1].searchsorted(cells, "right") - 1.0, np.isnan(cells)
        if has_zero:  # in Java's order, -0.0 is less than 0.0
            found -= (cells == 0) & np.signbit(cells)
        is_outside = (found < 0) | (cells > splits[-1]) | (is_missing & (not keeps))
        slot.reject(is_outside, lambda row: f"{shown(source.name, cells[row])}: in no bucket")
        return np.where(is_missing, len(splits) - 1, found)

    return slot.made(NUMBERS, compute, source)


def _vector_indexer(slot: Slot) -> Column:
    width, maps = tables.learnt(
        slot.stage, numFeatures=tables.Size, categoryMaps=list[tuple[tables.Size, list[tuple[float, int]]]]
    )
    source, keeps = slot.source(VECTORS, width=width), slot.stage.keeps_invalid()
    lookups = [(range(width)[at], _Lookup(dict(pairs)), len(pairs)) for at, pairs in maps]
    overhead = 2.0 if slot.stage.release >= (4, 1) else 1.5  # of a sparse vector, in the sizes of a value

    def compute(given: Vectors) -> Array:
        matrix = vectors.dense(given)
        # Spark leaves the zeros of a sparse vector alone, even where zero is no category.
        is_sparse = (
            1.5 * np.count_nonzero(matrix, axis=1) + overhead < width if source.is_compressed else source.is_sparse
        )
        found = matrix.copy()
        is_new = np.zeros(matrix.shape, bool)
        for at, lookup, size in lookups:
            codes = np.where(is_sparse & (matrix[:, at] == 0), 0, lookup(matrix[:, at]))
            found[:, at], is_new[:, at] = np.where(codes < 0, size, codes), codes < 0

        def why(row: int) -> str:
            at = int(is_new[row].argmax())
            return f"{shown(f'{source.name}[{at}]', matrix[row, at])}: not a known category"

        if not keeps:
            slot.reject(is_new.any(axis=1), why)
        return found

    return slot.made(VECTORS, compute, source, width=width)


BUILDERS: Final[dict[str, Builder]] = {
    "Bucketizer": _bucketizer,
    "IndexToString": _index_to_string,
    "OneHotEncoderModel": _one_hot,
    "StringIndexerModel": _string_indexer,
    "VectorIndexerModel": _vector_indexer,
}
