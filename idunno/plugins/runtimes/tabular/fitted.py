"""What the client asks about a fitted object that its owner deploys."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

import numpy as np

from idunno.plugins.runtimes.tabular.boosters import LightGBM, as_in_lightgbm
from idunno.plugins.runtimes.tabular.estimators import class_of, lists_targets
from idunno.plugins.runtimes.tabular.walk import Walk, steps_of


def output_of(model: Any, method: str, rows: Any) -> Any:
    """The result of the model's own method, with an item for each row."""
    if class_of(model) == "xgboost.Booster":
        rows = sys.modules["xgboost"].DMatrix(rows, enable_categorical=True)
    result = getattr(model, method)(rows)
    return np.hstack(result) if lists_targets(model, method) else result


def transformed(model: Any, rows: Any) -> Any:
    """The rows as the model's last step gets them."""
    for step in steps_of(model, exact=True)[:-1]:
        rows = step.transform(rows)
    return rows


def are_lightgbm_categories(model: Any, names: Sequence[str]) -> bool:
    """Whether the model has LightGBM boosters, and these columns fit the categoricals of each."""
    fits = [
        len(booster.pairing.lists) == len(names) and set(map(as_in_lightgbm, names)) <= set(booster.names)
        for booster in Walk(model).boosters.values()
        if isinstance(booster, LightGBM)
    ]
    return bool(fits) and all(fits)
