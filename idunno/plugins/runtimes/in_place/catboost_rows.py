"""Passes a few rows to CatBoost as an array, for the models that the tree kernel cannot run.

CatBoost reads a small DataFrame five times as slowly.
"""

from __future__ import annotations

import weakref
from typing import Any

import numpy as np

from idunno.plugins.runtimes.compiled.parts import Unsupported
from idunno.plugins.runtimes.in_place.arguments import NUMBERS, Table, rows_of
from idunno.plugins.runtimes.in_place.forms import Library
from idunno.plugins.runtimes.in_place.programs import Program
from idunno.plugins.runtimes.tabular.boosters import CATBOOST_BLOCK_ROWS


def of_categories(library: Library, model: Any, rows: Table) -> Program:
    """For a model with categorical features. Raises Unsupported."""
    places, reference = set(model.get_cat_feature_indices()), weakref.ref(model)
    if rows.names != model.feature_names_:
        raise Unsupported("its inputs are not the columns that it was trained with")
    if not {one.dtype for at, one in enumerate(rows.columns) if at not in places} <= NUMBERS:
        raise Unsupported("it got columns that are neither categories nor plain numbers")

    def compute(rows: Table) -> Any:
        if rows.count > CATBOOST_BLOCK_ROWS:
            raise Unsupported("CatBoost has no compiled form with categorical features")
        cells = [_categories(one) if at in places else one.astype(np.float32) for at, one in enumerate(rows.columns)]
        return library(reference(), np.array(cells, object).T, thread_count=1)

    return Program(compute, lambda rows: rows_of(rows.sample()), "by its library, without the overhead of a DataFrame")


def _categories(column: Any) -> list[Any]:
    """Raises Unsupported for other types, whose hash or error depends on their container."""
    cells: list[Any] = column.tolist()
    if column.dtype.kind not in "iuO" or not set(map(type, (*cells, *getattr(column, "categories", ())))) <= {str, int}:
        raise Unsupported("it got categories that are not strings or integers")
    return cells
