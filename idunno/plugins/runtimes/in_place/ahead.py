"""Finds the boosters of a table model that has just loaded, so that their trees are read at once.

Reading them is most of the time of a compilation, and needs no rows (decision 98).
"""

from __future__ import annotations

import gc
import sys
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled import boosters
from idunno.plugins.runtimes.in_place.arguments import Matrix, rows_of

BOOSTERS_MAX: Final = 2
"""Code that holds more of them may well call only some."""


def loaded_boosters() -> list[Any]:
    """The fitted estimators of XGBoost and LightGBM in this process, if they are few."""
    classes = set()
    for kind in boosters.XGBOOST | boosters.LIGHTGBM:
        library, name = kind.split(".")
        if library in sys.modules and name != "Booster":  # which most often belongs to an estimator
            classes.add(id(getattr(sys.modules[library], name, None)))
    objects = gc.get_objects() if classes else []
    fitted = [one for one in objects if id(type(one)) in classes and vars(one).get("_Booster") is not None]
    return fitted if len(fitted) <= BOOSTERS_MAX else []


def dense_row(model: Any) -> Matrix:
    """The most usual kind of input."""
    rows = rows_of(np.zeros((1, model.n_features_in_)))
    assert isinstance(rows, Matrix)
    return rows
