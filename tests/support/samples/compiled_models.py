"""Tables and estimators for the tests of compiled models, and the comparison with a library."""

from __future__ import annotations

from importlib import import_module

import numpy as np
import pytest

from idunno.inputs.common.rows import Origin
from idunno.inputs.tables.frames import Frame, values_of
from idunno.runner.adapters.batches import batch_of
from tests.support.python_models import write

NUMBERS, WORDS = ["a", "b", "c", "d"], ["plan", "city"]
COUNT = 400


def make(name, **settings):
    """An estimator or a transformer by its class name."""
    modules = (
        "linear_model ensemble tree svm preprocessing impute discriminant_analysis decomposition feature_selection"
    )
    for module in (*(f"sklearn.{one}" for one in modules.split()), "xgboost", "lightgbm", "catboost"):
        if hasattr(import_module(module), name):
            made = getattr(import_module(module), name)(**settings)
            if module == "catboost":
                return made.set_params(iterations=12, verbose=0, thread_count=1, allow_writing_files=False)
            usual = {"random_state": 0, "n_estimators": 12, "verbose": -1 if module == "lightgbm" else 0}
            usual |= {"max_iter": 12} if name.startswith("Hist") else {}
            usual |= {"Cs": 3, "cv": 2} if name == "LogisticRegressionCV" else {}
            usual |= {"n_jobs": 1} if module in ("xgboost", "lightgbm") else {}
            known = made.get_params().keys() | ({"verbose"} if module == "lightgbm" else set())
            return made.set_params(**{key: usual[key] for key in usual.keys() & known - settings.keys()})
    raise AssertionError(name)


def training(target, *, missing=False):
    """A table with columns on very different scales, and its target."""
    import pandas as pd

    random = np.random.default_rng(0)
    table = pd.DataFrame(random.normal(size=(COUNT, 4)) * [1, 0.01, 30, 1] + [0, 0, 100, 0], columns=NUMBERS)
    table["d"] = table["d"].round()
    table["plan"] = random.choice(["basic", "pro", "team", "rare"], COUNT, p=[0.5, 0.3, 0.19, 0.01])
    table["city"] = random.choice([f"city {n}" for n in range(12)], COUNT)
    score = table.a + table.b * 100 * table.d + (table.plan == "pro") + table.city.str[-1].isin(list("147")) * 2
    if missing:
        table = table.mask(random.random(table.shape) < 0.1)
        score += table.c.isna() * 2
    score = score.to_numpy() + random.normal(size=COUNT) / 2
    targets = {
        "two": (score > 0.5).astype(int),
        "three": np.digitize(score, [0, 1.5]),
        "words": np.array(["low", "mid", "high"])[np.digitize(score, [0, 1.5])],
        "value": score,
        "positive": np.exp(score / 3),
        "values": np.column_stack((score, -(score**2))),
    }
    return table, targets[target]


def arrays_of(predictor, signature, table):
    def array(spec):
        if spec.type == "json":
            return Frame({name: values_of(column) for name, column in table.items()}, len(table))
        if spec.type == "text":
            return table[spec.name].to_numpy(object)
        return (table[list(spec.columns or NUMBERS)] if spec.row_shape else table[spec.name]).to_numpy(spec.type)

    arrays = {spec.name: array(spec) for spec in signature.inputs}
    types = Origin(types=tuple(kind.name for kind in table.dtypes))
    return predictor.restore(signature.inputs, arrays, types) if signature.training else arrays


def named(result):
    return result if isinstance(result, dict) else {"": result}


def methods(model):
    if hasattr(model, "predict_proba"):
        return lambda table: {"label": model.predict(table).reshape(-1), "probabilities": model.predict_proba(table)}
    return model.predict


def hold(served, by_library, *tables, accepted=1):
    """The fast path equals the library on each table, or declines one that the library rejects.
    It takes at least the first `accepted` tables."""
    assert served.signature.execution.startswith("compiled"), served.signature.execution
    predictor = served.child.model().inner.predictor
    for number, table in enumerate(tables):
        arrays = arrays_of(predictor, served.signature, table)
        ours = predictor.fast(arrays)
        if ours is None:
            assert number >= accepted
            with pytest.raises(Exception):  # noqa: B017 - each library has its own
                predictor.predict(batch_of(predictor.form, served.signature.inputs, arrays))
            continue
        ours, theirs = named(ours), named(by_library(table))
        assert list(ours) == list(theirs)
        for name, expected in theirs.items():
            assert (ours[name].dtype, ours[name].shape) == (expected.dtype, expected.shape)
            if expected.dtype.kind == "f":
                np.testing.assert_allclose(ours[name], expected, rtol=1e-6 if expected.itemsize == 4 else 1e-9)
            else:
                np.testing.assert_array_equal(ours[name], expected)
        for size in (1, 3, 16):  # no bit depends on the batch
            for first in range(0, min(len(table), 60 * size), size):
                part = named(predictor.fast({name: one[first : first + size] for name, one in arrays.items()}))
                assert all(np.array_equal(part[name], ours[name][first : first + size]) for name in ours)


def with_gaps(table, columns):
    gaps = np.random.default_rng(1).random(table.shape) < 0.3
    return table.mask(gaps & table.columns.isin(columns))


@pytest.fixture
def deploy(tmp_path, serve):
    def deployed(model, toml="", api=""):
        import joblib

        folder = write(tmp_path / "given", {"model.toml": toml})
        joblib.dump(model, folder / "m.joblib")
        return serve(folder, api=api)

    return deployed
