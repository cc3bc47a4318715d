"""A generator of programs that use and change a model. The same seed gives the same program."""

from __future__ import annotations

import copy
import pickle
import warnings
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from random import Random

import numpy as np
import pandas as pd
import sklearn
from scipy import sparse
from sklearn.base import clone

from tests.unit.plugins.runtimes.in_place.observations import described, observed, outcome
from tests.unit.plugins.runtimes.in_place.random_edits import edits_of, library_of, parts_of
from tests.unit.plugins.runtimes.in_place.random_inputs import FLAWS, Style
from tests.unit.plugins.runtimes.in_place.random_models import RECIPES

METHODS = ("predict", "predict_proba", "decision_function", "score_samples", "transform", "inplace_predict")
ARGUMENTS = {
    "xgboost": [{"output_margin": True}, {"iteration_range": (0, 1)}, {"validate_features": False}, {"missing": 1.0}],
    "lightgbm": [{"raw_score": True}, {"num_iteration": 1}, {"pred_leaf": True}, {"validate_features": True}],
    "catboost": [{"ntree_end": 1}, {"prediction_type": "RawFormulaVal"}],
    "sklearn": [{"copy": False}],
}
CONFIGURATIONS = [{"transform_output": "pandas"}, {"assume_finite": True}, {"sparse_interface": "sparray"}]
COPIES = {"copy": copy.copy, "deepcopy": copy.deepcopy, "pickle": lambda model: pickle.loads(pickle.dumps(model))}
TRAINING_ROWS = 60


def _overwrite(value) -> None:
    """Inputs and results are the caller's to change."""
    if sparse.issparse(value) and value.format == "csr":
        for array in (value.data, value.indices, value.indptr):
            _overwrite(array)
    elif isinstance(value, np.ndarray) and value.flags.writeable:
        value[...] = 0
    elif isinstance(value, pd.DataFrame) and value.size:
        value.iloc[0, 0] = value.iloc[-1, 0]
        value.columns.name = "changed"
        value["added"] = 1


def _answer(function, rows) -> dict:
    result = function(rows)
    seen = {"output": described(result), "is the input": result is rows}
    _overwrite(result)
    seen["input"] = described(rows)
    for array in (seen["input"], seen["input"].get("array", {}), seen["input"].get("data", {})):
        array.pop("writeable", None)  # CatBoost leaves some inputs read-only, which nobody relies on
    _overwrite(rows)
    return seen


def _through_dmatrix(predict, variant, rows):
    from xgboost import DMatrix

    matrix = DMatrix(rows, enable_categorical=True, missing=1.0 if variant == "missing" else None)
    if variant == "margin":
        matrix.set_base_margin(np.ones_like(predict(matrix, output_margin=True)))
    elif variant == "renamed":
        matrix.feature_names = None
    elif variant == "overwritten":
        _overwrite(rows)
    return predict(matrix)


class Program:
    def __init__(self, recipe: str, seed: int) -> None:
        self.rng = Random(f"{recipe} {seed}")
        self.recipe = RECIPES[recipe]
        self.task = self.rng.choice(["regression", "binary", "multiclass"])
        self.trace = []

    def run(self, rounds: int) -> list[tuple[str, dict]]:
        """Each statement, and what it observed."""
        rng = self.rng
        np.random.seed(rng.getrandbits(32))  # for every `fit`
        with warnings.catch_warnings(action="ignore"):  # of making inputs
            self.create()
            self.restyle()
            for _ in range(rounds):
                rng.choice([self.call, self.call, self.call, self.call_in_threads])()
                self.call()
                self.call(rng.choice(["an odd value", "an odd value", "a missing value"]))
                rng.choice([partial(self.call, rng.choice([*FLAWS]))] * 2 + [self.call_unusually])()
                rng.choice([self.edit] * 4 + [self.restyle] * 3 + [self.refit, self.duplicate])()
            self.call()
        self.do("look at the attributes", lambda: [sorted(vars(part)) for part in parts_of(self.model)])
        self.do("draw a random number", np.random.random)
        return self.trace

    def do(self, statement, action, on_warning="always") -> bool:
        seen = observed(action, on_warning)
        self.trace.append((statement, seen))
        return not seen["raised"]

    def change(self, statement, action) -> bool:
        return self.do(statement, lambda: type(action()).__name__)

    def training(self):
        rng = self.rng
        rows = self.trained.draw(rng, rng.choice([None, None, None, "a missing value"]), TRAINING_ROWS)
        if self.task == "regression":
            return rows, np.array([rng.uniform(1, 9) for _ in range(TRAINING_ROWS)])
        return rows, np.array(rng.choices(self.labels[: 2 if self.task == "binary" else 3], k=TRAINING_ROWS))

    def create(self) -> None:
        for _ in range(20):  # the libraries reject some combinations
            self.trained = Style.of_training(self.rng, self.recipe.schema)
            self.labels = self.rng.choice([[0, 1, 2], [0, 1, 2], ["no", "yes", "perhaps"]])
            if self.change(f"fit for {self.task} on {self.trained}", self.fit_new):
                return
        raise AssertionError(self.trace[-1])

    def fit_new(self) -> None:
        self.model = self.recipe.build(self.rng, self.task)
        self.model.fit(*self.training())
        if self.recipe.is_native and library_of(self.model) == "xgboost":
            self.model = self.model.get_booster()
        elif self.recipe.is_native:
            from lightgbm import Dataset, train

            self.model = train(self.model.booster_.params, Dataset(*self.training()), 4, keep_training_booster=True)

    def restyle(self) -> None:
        methods = [method for method in METHODS if hasattr(self.model, method)]
        self.do("list the methods", lambda: methods)
        self.style, self.method = self.trained.varied(self.rng), self.rng.choice(methods or METHODS)

    def prepare(self, flaw=None, style=None, **arguments):
        def function(rows, **more):
            return getattr(self.model, self.method)(rows, **arguments | more)

        if self.recipe.is_native and (library_of(self.model), self.method) == ("xgboost", "predict"):
            variant = self.rng.choice([None, None, None, "missing", "margin", "renamed", "overwritten"])
            function = partial(_through_dmatrix, function, variant)
        return partial(_answer, function, (style or self.style).draw(self.rng, flaw))

    def call(self, flaw=None) -> None:
        self.do(f"{self.method} of {self.style} with {flaw or 'no flaw'}", self.prepare(flaw))

    def call_unusually(self) -> None:
        rng = self.rng
        arguments, configuration = rng.choice(ARGUMENTS[library_of(self.model)]), rng.choice(CONFIGURATIONS)
        self.do(f"{self.method} with {arguments}", self.prepare(**arguments))
        self.do(f"{self.method} while warnings are errors", self.prepare(), "error")
        other = replace(self.style, container=self.trained.varied(rng).container)
        self.do(f"{self.method} of {other}", self.prepare(style=other))
        if configuration.keys() <= sklearn.get_config().keys():
            with sklearn.config_context(**configuration):
                self.do(f"{self.method} under {configuration}", self.prepare())

    def call_in_threads(self) -> None:
        calls = [self.prepare() for _ in range(3)]
        with ThreadPoolExecutor(len(calls)) as pool:
            self.do(f"{self.method} of {self.style} in threads", lambda: list(pool.map(outcome, calls)), "ignore")
        del self.trace[-1][1]["warnings"]  # the libraries' own `catch_warnings` is not thread-safe

    def edit(self) -> None:
        part = self.rng.choice(parts_of(self.model))
        name, edit = self.rng.choice(list(edits_of(part, self.training).items()))
        self.change(f"{type(part).__name__}: {name}", edit)

    def refit(self) -> None:
        if self.recipe.is_native:
            return self.edit()
        part = self.rng.choice([self.model, self.model[0]]) if hasattr(self.model, "steps") else self.model
        method = self.rng.choice([name for name in ("fit", "partial_fit") if hasattr(part, name)])
        if not self.change(f"{type(part).__name__}.{method}", lambda: getattr(part, method)(*self.training())):
            self.create()  # a half-fitted model can crash its library
        return None

    def duplicate(self) -> None:
        """Change a copy, and go on with it or with the original."""
        models = [self.model]
        name, make = self.rng.choice([*COPIES.items(), ("clone", lambda model: clone(model).fit(*self.training()))])
        self.do(name, lambda: models.append(make(self.model)))
        self.model = models[-1]
        self.call()
        self.edit()
        self.call()
        self.model = self.rng.choice(models)
