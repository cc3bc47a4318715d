"""The peer of engines.py: a booster inside the engine, as a skilled user writes it.

Executors import this module, so each process loads the booster once. It gets a matrix, and no
DataFrame or DMatrix. The result has the columns of idunno's predictor.
"""

from __future__ import annotations

from functools import cache

import numpy as np

from bench.tables_script import predictor

load = cache(predictor)


class Library:
    def __init__(self, path):
        self.path, self.__name__ = path, "library"

    def __call__(self, part):
        predict, names = load(self.path, 1)
        is_arrow = hasattr(part, "column_names")
        positive = predict(
            np.column_stack([part[name].to_numpy() for name in names]) if is_arrow else part[names].to_numpy()
        )
        positive = positive.astype(float, copy=False)
        outputs = {"output": positive}
        if self.path.suffix == ".ubj":
            outputs = {"label": (positive > 0.5).astype(int), "probability_0": 1 - positive, "probability_1": positive}
        columns = {"id": part["id"], **outputs}
        return type(part).from_pydict(columns) if is_arrow else type(part)(columns)
