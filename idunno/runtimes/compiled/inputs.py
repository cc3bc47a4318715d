# Converts a signature's arrays to the matrix of a compiled model, and makes the rows for its check.
from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final

import numpy as np

from idunno.inputs.common.rows import Array
from idunno.models.signature import TEXT, TensorSpec
from idunno.runtimes.common.categories import Categories
from idunno.runtimes.compiled.parts import Feature, Unsupported

UNKNOWN: Final = -1.0
"""The code of a string that no step knows."""
_NUMBERS: Final = ("float64", "float32", "int64", "int32")
_ODD_STRINGS: Final = ("", "", "NA", "an unknown category")


class Inputs:
    """`categories`: how the library's path respells cells. Raises Unsupported."""

    def __init__(self, specs: Sequence[TensorSpec], categories: Categories | None) -> None:
        self._specs, self._categories = specs, categories or Categories({})
        self._features = [_features(spec) for spec in specs]
        self.features = [one for features in self._features for one in features]
        self._names = [spec.name for spec in specs]
        self._texts = [at for at, spec in enumerate(specs) if spec.type == TEXT]
        self._are_columns = all(not spec.row_shape for spec in specs)

    def matrix(self, arrays: Mapping[str, Array]) -> Array:
        parts = list(map(arrays.__getitem__, self._names))
        for at in self._texts:
            cells = parts[at].tolist()
            codes = {cell: self._code(at, cell) for cell in set(cells)}
            parts[at] = np.fromiter(map(codes.__getitem__, cells), float, len(cells))
        if self._are_columns:
            return np.array(parts, float).T
        return np.asarray(parts[0] if len(parts) == 1 else np.column_stack(parts), float)

    def _code(self, at: int, cell: str) -> float:
        spec, codes = self._specs[at], self._features[at][0].codes or {}
        word = self._categories.cell_as_trained(spec.name, cell if cell or spec.missing is not None else math.nan)
        return codes.get(word, UNKNOWN) if word == word else math.nan

    def probes(self, count: int) -> dict[str, Array]:
        """Rows of the values that the steps have asked for. Half of them have a few odd cells: a
        missing value, a zero, an unknown category."""
        random, arrays = np.random.default_rng(0), {}
        share = np.arange(count) % 2 * min(0.5, 1.5 / len(self.features))
        for spec, features in zip(self._specs, self._features, strict=True):
            columns = [_probe_column(spec, one, random.random(count) < share, random) for one in features]
            arrays[spec.name] = np.column_stack(columns) if spec.row_shape else columns[0]
        return arrays


def _features(spec: TensorSpec) -> list[Feature]:
    if spec.batch_axis == 0 and not spec.row_shape and spec.type in (TEXT, *_NUMBERS):
        return [Feature(spec.columns[0] if spec.columns else spec.name, {} if spec.type == TEXT else None)]
    if spec.batch_axis == 0 and spec.type in _NUMBERS and len(spec.row_shape) == 1 and spec.row_shape[0]:
        return [Feature(name) for name in spec.columns or [""] * spec.row_shape[0]]
    raise Unsupported("its inputs are not columns of numbers or strings with known types")


def _probe_column(spec: TensorSpec, feature: Feature, is_odd: Array, random: np.random.Generator) -> Array:
    count = len(is_odd)
    if spec.type == TEXT:
        words = np.array([one if isinstance(one, str) else "" for one in feature.probes] or [""], object)
        return np.where(is_odd, random.choice(np.array(_ODD_STRINGS, object), count), random.choice(words, count))
    usual = random.choice(np.array(feature.probes or [0.0], float), count)
    odd = np.choose(random.integers(4, size=count), (np.nan, np.nan, 0.0, usual + 0.5))
    values = np.where(is_odd, odd, usual)
    if spec.type.startswith("int"):
        values = np.nan_to_num(values + random.random(count)).clip(-(2**30), 2**30) // 1
    return values.astype(spec.type)
