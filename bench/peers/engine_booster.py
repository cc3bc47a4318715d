"""For bench/connectors/engines.py: a booster inside the engine, as a skilled user writes it.

Executors import this module, so each process loads the booster once. It gets a matrix, and no
DataFrame or DMatrix. The result has the columns of idunno's predictor.
"""

from __future__ import annotations

from functools import cache

import numpy as np

from bench.peers.tables_script import predictor

load = cache(predictor)


class Library:
    def __init__(self, path, *, is_constant=False):
        self.path, self.is_constant, self.__name__ = path, is_constant, "library"

    def without_model(self):
        return Library(self.path, is_constant=True)

    def __call__(self, part):
        is_arrow = hasattr(part, "column_names")
        positive = np.zeros(len(part)) if self.is_constant else self._predict(part, is_arrow)
        outputs = {"output": positive}
        if self.path.suffix == ".ubj":
            outputs = {"label": (positive > 0.5).astype(int), "probability_0": 1 - positive, "probability_1": positive}
        columns = {"id": part["id"], **outputs}
        return type(part).from_pydict(columns) if is_arrow else type(part)(columns)

    def _predict(self, part, is_arrow):
        predict, names = load(self.path, 1)
        rows = np.column_stack([part[name].to_numpy() for name in names]) if is_arrow else part[names].to_numpy()
        return predict(rows).astype(float, copy=False)
