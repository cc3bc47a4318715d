"""A statsmodels model that was fitted with a formula. Its pickle holds the training table."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import JSON, TensorSpec
from idunno.plugins.runtimes.interface.arrays import samples_of
from idunno.plugins.runtimes.tabular.columns import UNKNOWN, Name, TrainedColumn, categorical
from idunno.plugins.runtimes.tabular.predictor import TablePredictor
from idunno.plugins.runtimes.tabular.restore import Restorer

_TRANSFORMS: Final = [
    "C",
    "I",
    "Q",
    "Treatment",
    "Sum",
    "Diff",
    "Helmert",
    "Poly",
    "bs",
    "cc",
    "cr",
    "te",
    "poly",
    "center",
    "scale",
    "standardize",
]
"""Those of patsy and formulaic. They keep the statistics of the training."""


def of_formula(results: Any, call: Callable[[Any], Any]) -> TablePredictor | None:
    """None for any other model."""
    data = getattr(getattr(results, "model", None), "data", None)
    formula, table = getattr(data, "formula", None), getattr(data, "frame", None)
    if not isinstance(formula, str) or table is None:
        return None
    import pandas

    table, terms = pandas.DataFrame(table), formula.rpartition("~")[2]
    # A name before a parenthesis is a function, such as C. Q("a b") and `a b` quote a column.
    quoted = {"".join(found) for found in re.findall(r"""Q\(\s*(?:"(.*?)"|'(.*?)')|`(.*?)`""", terms)}
    code = re.sub(r"""(["'`]).*?\1""", "", terms)
    plain = re.findall(r"(?<![\w.])([^\W\d]\w*)\b(?!\s*(?:\(|=[^=]))", code)
    columns: dict[Name, TrainedColumn] = {name: _column(table[name]) for name in table if name in {*quoted, *plain}}
    spec = TensorSpec("table", JSON, (None,), 0, "columns", tuple(map(str, columns)))
    samples = samples_of({str(name): column.categories for name, column in columns.items()})
    restore = Restorer(columns, has_types=False)
    return TablePredictor(call, "frame", [spec], samples=samples, restore=restore, is_library=is_plain(code))


def is_plain(code: str) -> bool:
    """Whether a formula's terms use no function, attribute or subscript that may mix rows."""
    used = re.findall(r"[\w.]*\.\s*[^\W\d]\w*|[^\W\d]\w*(?=\s*\()|[\w)]\s*\[", code)
    of_numpy = (getattr(np, re.sub(r"^(np|numpy)\.", "", name), None) for name in used if name not in _TRANSFORMS)
    return all(isinstance(one, np.ufunc) and one.signature is None for one in of_numpy)


def _column(cells: Any) -> TrainedColumn:
    """The formula itself rejects a new category, unless it only computes with the strings."""
    values = cells.dropna().unique().tolist() if cells.dtype.kind == "O" else []
    is_categorical = bool(values) and all(isinstance(value, str | int) for value in values)
    return categorical(values, is_complete=False, takes_null=True) if is_categorical else UNKNOWN
