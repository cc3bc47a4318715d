# Serves a folder that Spark ML has saved, with numpy alone (docs/integrations/spark-ml-and-jvm.md).
#
# Rule 1: a row on which Spark would fail, or which it would skip, gets a row error.
from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import (
    JSON,
    TEXT,
    InvalidArgument,
    Predictor,
    RowsRejected,
    Setup,
    TensorSpec,
    model_toml,
)
from idunno.plugins.runtimes.interface import Column as TypedColumn
from idunno.plugins.runtimes.interface.arrays import Array, new_categories, samples_of
from idunno.plugins.runtimes.sparkml import categories, numbers, predictors, tables, text, vectors
from idunno.plugins.runtimes.sparkml.columns import NUMBERS, STRINGS, VECTORS, WORDS, Column, Graph, in_order
from idunno.plugins.runtimes.sparkml.folder import Folder
from idunno.plugins.runtimes.sparkml.outputs import choose

BUILDERS: Final = categories.BUILDERS | numbers.BUILDERS | predictors.BUILDERS | text.BUILDERS
BLOCK_CELLS: Final = 1 << 21
"""Rows are computed in blocks, whose dense columns have this many values together."""
OUTPUT_WIDTH_MAX: Final = 4096
"""Of a vector that is returned with its zeros. A call has up to 4,096 rows."""


def load(setup: Setup) -> Predictor:
    stages, settings = Folder(setup.folder).stages, model_toml.of_folder(setup.folder)
    try:
        with np.errstate(all="ignore"):
            outputs = choose(Graph(stages, BUILDERS, settings), [one.name for one in settings.outputs if one.name])
    except RecursionError:
        raise InvalidArgument("the pipeline has too many stages that each take the one before: use fewer") from None
    pipeline = Pipeline(outputs.columns)
    return Predictor(
        pipeline,
        "arrays",
        list(map(_input_spec, pipeline.inputs)),
        outputs.labels,
        outputs=[_output_spec(name, column) for name, column in outputs.columns.items()],
        note=pipeline.note if any(one.known for one in pipeline.inputs) else None,
        note_takes_columns=True,
        samples=samples_of({one.name: one.known for one in pipeline.inputs if one.known}),
        independent="each stage of Spark ML works row by row",
        schema=[TypedColumn(one.name, one.type) for one in pipeline.inputs if one.name in settings.integers],
    )


def _input_spec(column: Column) -> TensorSpec:
    if column.form == STRINGS:
        truths = categories.BOOLEANS if column.holds_booleans else ()
        return TensorSpec(column.name, TEXT, (None,), 0, "text", truths=truths)
    if column.form == WORDS:
        return TensorSpec(column.name, TEXT, (None, None), 0, "text")
    return TensorSpec(column.name, "float64", (None, column.width) if column.form == VECTORS else (None,), 0)


def _output_spec(name: str, column: Column) -> TensorSpec:
    """Raises InvalidArgument."""
    if column.form == WORDS or (column.is_sparse and column.width > OUTPUT_WIDTH_MAX):
        return TensorSpec(name, JSON, (None,), 0)
    if column.form == VECTORS:
        if column.width > max(OUTPUT_WIDTH_MAX, sum(one.width for one in in_order([column]) if one.compute is None)):
            raise InvalidArgument(
                f"the output {name} has {column.width:,} values for each row, and is not sparse: name other outputs "
                f"in {model_toml.NAME}"
            )
        return TensorSpec(name, "float64", (None, column.width), 0)
    return TensorSpec(name, TEXT if column.form == STRINGS else "int64" if column.is_class else "float64", (None,), 0)


class Pipeline:
    """The function of the model. Raises InvalidArgument."""

    def __init__(self, outputs: Mapping[str, Column]) -> None:
        columns = in_order(list(outputs.values()))
        self.inputs = [one for one in columns if one.compute is None]
        self._outputs, self._steps = outputs, [(one, one.compute) for one in columns if one.compute is not None]
        cells = sum(one.width for one in columns if not one.is_sparse)
        if cells > tables.VALUES_MAX:
            raise InvalidArgument(
                f"the stages make {cells:,} values of each row: use fewer features, or do not centre them"
            )
        self._block_rows = max(1, BLOCK_CELLS // cells)

    def __call__(self, arrays: Mapping[str, Array]) -> Any:
        """Raises RowsRejected."""
        blocks, reasons = [], dict[int, str]()
        for first in range(0, len(arrays[self.inputs[0].name]), self._block_rows):
            try:
                blocks.append(self._run(arrays, slice(first, first + self._block_rows)))
            except RowsRejected as error:
                reasons |= {first + row: why for row, why in error.reasons.items()}
        if reasons:
            raise RowsRejected(reasons)
        found = blocks[0] if len(blocks) == 1 else list(map(_joined, zip(*blocks, strict=True)))
        return found[0] if len(found) == 1 else dict(zip(self._outputs, found, strict=True))

    def _run(self, arrays: Mapping[str, Array], rows: slice) -> list[Any]:
        values: dict[Column, Any] = {}
        for column in self.inputs:
            cells = arrays[column.name][rows]
            is_numeric = column.form in (NUMBERS, VECTORS)
            values[column] = cells.astype(float, copy=False) if is_numeric else cells.tolist()
        with np.errstate(all="ignore"):  # as in Java
            for column, compute in self._steps:
                values[column] = compute(*map(values.__getitem__, column.sources))
        return [_returned(values[column]) for column in self._outputs.values()]

    def note(self, arrays: Mapping[str, Array]) -> str:
        notes = []
        for column in self.inputs:
            if column.known and not column.known.issuperset(cells := arrays[column.name].tolist()):
                notes.append(
                    new_categories(column.name, [one for one in cells if one == one and one != ""], column.known)
                )
        return "; ".join(filter(None, notes))


def _returned(values: Any) -> Any:
    if isinstance(values, vectors.Sparse):
        return vectors.as_objects(values) if values.shape[1] > OUTPUT_WIDTH_MAX else vectors.dense(values)
    return values


def _joined(parts: Sequence[Any]) -> Any:
    return np.concatenate(parts) if isinstance(parts[0], np.ndarray) else [row for part in parts for row in part]
