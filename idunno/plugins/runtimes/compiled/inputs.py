"""Converts restored rows to the matrix of a compiled model, and makes the rows for its check."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.compiled.parts import Feature, Unsupported
from idunno.plugins.runtimes.interface import JSON, TEXT, TensorSpec
from idunno.plugins.runtimes.interface.arrays import Array, map_distinct
from idunno.plugins.runtimes.interface.loading import Frame
from idunno.plugins.runtimes.tabular.columns import Use
from idunno.plugins.runtimes.tabular.restore import Restorer

Types: TypeAlias = tuple[np.dtype[Any], ...]
"""The type of each column if some are float32 or narrower; else empty, and all is float64."""
UNKNOWN: Final = -1.0
"""The code of a category that no step knows."""
_NUMBERS: Final = ("float64", "float32", "int64", "int32")
_NARROW: Final = frozenset(map(np.dtype, ("float32", "float16")))
_WIDE: Final = frozenset(map(np.dtype, ("float64", "float32", "int64")))
"""For smaller integers, NumPy's functions compute with less precision, or overflow."""
_NOT_COLUMNS: Final = "its inputs are not columns of numbers or strings with known types"


class Layout:
    """The columns of a model's rows, which are a matrix or a Frame. Raises Unsupported."""

    def __init__(self, specs: Sequence[TensorSpec], restore: Restorer | None) -> None:
        trained = {} if restore is None else restore.columns
        self.input, first = specs[0].name, specs[0]
        self.is_matrix = len(specs) == 1 and first.type in _NUMBERS and len(first.row_shape) == 1
        if any(spec.batch_axis != 0 for spec in specs) or not (first.row_shape[0] if self.is_matrix else trained):
            raise Unsupported(_NOT_COLUMNS)
        if self.is_matrix:
            self.names = list(first.columns) or [""] * (first.row_shape[0] or 0)
            declared = [first.type] * len(self.names)
        elif first.type == JSON and first.columns:
            self.names = [name for name in first.columns if name in trained and trained[name].use]
            declared = [
                "float64" if Use.NUMBER in trained[name].use or not trained[name].needs_cells else TEXT
                for name in self.names
            ]
        elif all(spec.type in (TEXT, *_NUMBERS) and not spec.row_shape for spec in specs):
            self.names = [spec.columns[0] if spec.columns else spec.name for spec in specs]
            declared = [spec.type for spec in specs]
        else:
            raise Unsupported(_NOT_COLUMNS)
        if first.type == JSON and any(Use.UNKNOWN in column.use for column in trained.values()):
            raise Unsupported(_NOT_COLUMNS)
        categories, narrow = ({}, set()) if restore is None else (restore.categories, restore.float32)
        self.nulls = {name: categories[name].null for name in self.names if name in categories}
        self._typed = [name for name, column in trained.items() if Use.FUNCTION in column.use and name in self.names]
        self.usual = [
            np.dtype(object if type_ == TEXT else "float32" if type_ == "float64" and {name, at} & narrow else type_)
            for at, (name, type_) in enumerate(zip(self.names, declared, strict=True))
        ]
        """The types that rows from JSON have."""
        self.usual_types: Types = () if _NARROW.isdisjoint(self.usual) else tuple(self.usual)

    def types_of(self, rows: Any) -> Types | None:
        """None: the library must get these rows."""
        if not isinstance(rows, Frame):
            return (rows.dtype,) * len(self.names) if rows.dtype in _NARROW else ()
        if not all(map(rows.columns.__contains__, self.names)):
            return None
        if any(rows.columns[name].dtype not in _WIDE for name in self._typed):
            return None
        types = [
            usual if usual.hasobject else rows.columns[name].dtype
            for name, usual in zip(self.names, self.usual, strict=True)
        ]
        if not all(
            kind is usual or (isinstance(kind, np.dtype) and kind.kind in "biuf")
            for kind, usual in zip(types, self.usual, strict=True)
        ):
            return None
        return () if _NARROW.isdisjoint(types) else tuple(types)


class Inputs:
    """For rows of these types."""

    def __init__(self, layout: Layout, types: Types) -> None:
        self._layout = layout
        self._types = types or [np.dtype(float) if kind in _NARROW else kind for kind in layout.usual]
        self.features = [
            Feature(name, {} if kind.hasobject else None, dtype=kind)
            for name, kind in zip(layout.names, self._types, strict=True)
        ]
        self._coders = [
            (at, partial(_code, one.codes)) for at, one in enumerate(self.features) if one.codes is not None
        ]

    def matrix(self, arrays: Mapping[str, Any]) -> Array:
        rows = arrays[self._layout.input]
        if not isinstance(rows, Frame):
            return np.asarray(rows, np.float32 if rows.dtype == np.float32 else float)
        parts: list[Any] = list(map(rows.columns.__getitem__, self._layout.names))
        for at, code in self._coders:
            parts[at] = np.array(map_distinct(code, parts[at].tolist()))
        return np.array(parts, float).T

    def probes(self, count: int) -> dict[str, Any]:
        layout = self._layout
        columns = probe_columns(self.features, count, layout.nulls)
        if layout.is_matrix and (len(set(self._types)) == 1 or not all(layout.names)):
            return {layout.input: np.column_stack(columns)}
        return {layout.input: Frame(dict(zip(layout.names, columns, strict=True)), count)}


def _code(codes: Mapping[Any, float], cell: Any) -> float:
    if isinstance(cell, str | int | None):
        return codes.get(cell, UNKNOWN)
    return math.nan if cell != cell else math.inf  # infinity leaves a list, say, to the library


def probe_columns(features: Sequence[Feature], count: int, nulls: Mapping[str, Any]) -> list[Array]:
    """Rows of the values that the steps have asked for. Half of them have a few odd cells: a
    missing value, a zero, an unknown category."""
    random, share = np.random.default_rng(0), np.arange(count) % 2 * min(0.5, 1.5 / len(features))
    return [_probe_column(one, nulls.get(one.name, math.nan), random.random(count) < share, random) for one in features]


def _probe_column(feature: Feature, null: Any, is_odd: Array, random: np.random.Generator) -> Array:
    count = len(is_odd)
    if feature.codes is not None:
        known = np.array(feature.probes or [null], object)
        odd = [null, null, *(["", "an unknown category"] if any(isinstance(one, str) for one in known) else [-1])]
        return np.where(is_odd, random.choice(np.array(odd, object), count), random.choice(known, count))
    usual = random.choice(np.array(feature.probes or [0.0], float), count)
    values = np.where(is_odd, np.choose(random.integers(4, size=count), (np.nan, np.nan, 0.0, usual + 0.5)), usual)
    if feature.dtype.kind != "f":
        low, high = (0, 1) if feature.dtype.kind == "b" else (np.iinfo(feature.dtype).min, np.iinfo(feature.dtype).max)
        values = np.nan_to_num(values + random.random(count)).clip(max(low, -(2**30)), min(high, 2**30)) // 1
    return values.astype(feature.dtype)
