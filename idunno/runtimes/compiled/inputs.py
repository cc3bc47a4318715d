# Converts a signature's arrays to the matrix of a compiled model, and makes the rows for its check.
from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

import numpy as np

from idunno.inputs.common.rows import Array
from idunno.inputs.tables.frames import Frame
from idunno.models.signature import TEXT, TensorSpec
from idunno.runtimes.common.categories import Categories, map_distinct
from idunno.runtimes.common.tables import number_column
from idunno.runtimes.compiled.parts import Declined, Feature, Unsupported

UNKNOWN: Final = -1.0
"""The code of a string that no step knows."""
_NUMBERS: Final = ("float64", "float32", "int64", "int32")
_ODD_STRINGS: Final = ("", "", "NA", "an unknown category")


class Inputs:
    """`categories`: how the library's path respells cells. Raises Unsupported."""

    def __init__(self, specs: Sequence[TensorSpec], categories: Categories) -> None:
        self._specs, self._categories = specs, categories
        self._features = [_features(spec) for spec in specs]
        self.features = [one for features in self._features for one in features]
        self._names = [spec.name for spec in specs]
        self._texts = [(at, partial(self._code, at)) for at, spec in enumerate(specs) if spec.type == TEXT]
        self._are_columns = all(not spec.row_shape for spec in specs)

    def matrix(self, arrays: Mapping[str, Array]) -> Array:
        """Raises Declined."""
        parts: list[Any] = list(map(arrays.__getitem__, self._names))
        for at, code in self._texts:
            parts[at] = np.array(map_distinct(code, parts[at].tolist()))
        if self._are_columns:
            return np.array(parts, float).T
        return np.asarray(parts[0] if len(parts) == 1 else np.column_stack(parts), float)

    def _code(self, at: int, cell: Any) -> float:
        spec, codes = self._specs[at], self._features[at][0].codes or {}
        word = self._categories.cell_as_trained(spec.name, math.nan if spec.missing is None and cell == "" else cell)
        if isinstance(word, str | None):
            return codes.get(word, UNKNOWN)
        return math.nan if word != word else math.inf  # infinity leaves a list, say, to the library

    def probes(self, count: int) -> dict[str, Array]:
        """Rows of the values that the steps have asked for. Half of them have a few odd cells: a
        missing value, a zero, an unknown category."""
        random, arrays = np.random.default_rng(0), {}
        share = np.arange(count) % 2 * min(0.5, 1.5 / len(self.features))
        for spec, features in zip(self._specs, self._features, strict=True):
            columns = [_probe_column(spec, one, random.random(count) < share, random) for one in features]
            arrays[spec.name] = np.column_stack(columns) if spec.row_shape else columns[0]
        return arrays


class FrameInputs(Inputs):
    """For a model whose one input, `table`, is a frame with the types of the caller's data. Other
    types than the model's steps expect are left to the library. `names`: the used columns."""

    def __init__(self, table: str, names: Sequence[str], categories: Categories) -> None:
        texts = {name for name, known in categories.known.items() if any(isinstance(one, str) for one in known)}
        specs = [
            TensorSpec(name, TEXT, (None,), 0, missing="") if name in texts else number_column(name) for name in names
        ]
        super().__init__(specs, categories)
        self._table, self._numbers = table, [one for one in self.features if one.codes is None]

    def matrix(self, arrays: Mapping[str, Any]) -> Array:
        frame = arrays[self._table]
        if not all(map(frame.columns.__contains__, self._names)) or not all(
            frame.columns[one.name].dtype in one.types for one in self._numbers
        ):
            raise Declined(np.ones(len(frame), bool))
        return super().matrix(frame.columns)

    def probes(self, count: int) -> dict[str, Any]:
        return {self._table: Frame(dict[str | int, Any](super().probes(count).items()), count)}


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
