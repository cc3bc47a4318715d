"""What can be learnt about the steps of a pipeline that are not scikit-learn's own."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface.arrays import number
from idunno.plugins.runtimes.tabular.columns import Name, TrainedColumn, is_missing
from idunno.plugins.runtimes.tabular.estimators import library_of

PROBED_ROWS: Final = 20


def categories_of(step: Any) -> dict[str, list[Any]]:
    """By column, for the encoders of category-encoders and feature-engine."""
    found: Any = None
    if library_of(step) == "feature_engine":
        found = getattr(step, "encoder_dict_", None)
    elif library_of(step) == "category_encoders":
        found = getattr(getattr(step, "ordinal_encoder", None) or step, "mapping", None)
        found = {one["col"]: one["mapping"] for one in found} if isinstance(found, list) else found
    listed = {
        name: some.index.tolist() if hasattr(some, "iloc") else list(some) for name, some in (found or {}).items()
    }
    return {str(name): [one for one in some if not is_missing(one)] for name, some in listed.items()}


def unchanged_by(steps: Sequence[Any], names: Sequence[Name | None], behind: Mapping[Name, TrainedColumn]) -> set[Name]:
    """The columns with categories such as "1.10" that these steps leave as they are, so that they
    were text in the input. A step may also make such categories of numbers. `names`: of the columns
    that the first step gets."""
    known = {name: [one for one in column.categories if not is_missing(one)] for name, column in behind.items()}
    values = {name: [number(one) for one in known.get(name, ()) if isinstance(one, str)] for name in names if name}
    doubtful = [name for name, some in values.items() if any(value is not None for value in some)]
    rows = {name: _repeated(known.get(name) or [1.0]) for name in values}
    made = _transformed(steps, rows) if doubtful else {}
    found = set()
    for name in (name for name in doubtful if made.get(name) == rows[name]):
        numbers = [value for value in values[name] if value is not None and value == value]
        of_numbers = _transformed(steps, rows | {name: _repeated(numbers)}).get(name, ()) if numbers else ()
        if not any(isinstance(cell, str) for cell in of_numbers):
            found.add(name)
    return found


def _repeated(cells: Sequence[Any]) -> list[Any]:
    return list(np.resize(np.array(cells, object), PROBED_ROWS))


def _transformed(steps: Sequence[Any], columns: Mapping[Name, list[Any]]) -> dict[Name, list[Any]]:
    """Empty if the steps need other cells, or return neither a DataFrame nor a list of dicts."""
    import pandas

    try:
        with warnings.catch_warnings(action="ignore"):
            table = pandas.DataFrame(columns)
            for step in steps:
                table = step.transform(table)
            table = pandas.DataFrame(table) if isinstance(table, list) else table
            return {name: cells.tolist() for name, cells in table.items()}
    except Exception:  # noqa: BLE001 - the model's own code; its columns then keep the input's types
        return {}
