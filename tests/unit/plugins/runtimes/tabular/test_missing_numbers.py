"""A number as `missing` in model.toml, and XGBoost models that were trained on a sparse matrix."""

from __future__ import annotations

import pickle

import numpy as np
import pytest

import idunno
from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.features.notebook.client.fitted import FittedObject
from idunno.models import model_toml
from idunno.models.kinds.files import ENTRY
from idunno.runner.load import load_model
from tests.support.python_models import write

_random = np.random.default_rng(0)
FLAGS = (_random.random((200, 4)) < 0.3) * 1.0
TABLES = {
    "flags": FLAGS,
    "counts": FLAGS * _random.integers(1, 5, FLAGS.shape),
    "weights": FLAGS * _random.random(FLAGS.shape),
}
TARGET = (FLAGS + TABLES["weights"]) @ [1, -2, 3, 4]


def sparse(rows):
    from scipy.sparse import csr_matrix

    return csr_matrix(rows)


def fitted(rows, **settings):
    from xgboost import XGBRegressor

    return XGBRegressor(n_estimators=5, n_jobs=1, **settings).fit(rows, TARGET)


def load(folder, model, toml="", form="pickle"):
    write(folder, {"m.toml": toml, "m.pkl": pickle.dumps(model)})
    if form != "pickle":
        (model if form == "file" else model.get_booster()).save_model(folder / "m.json")
    return idunno.load(folder / ("m.pkl" if form == "pickle" else "m.json"))


def refused():
    return pytest.raises(ModelFailed, match="`missing = 0`")


@pytest.mark.parametrize("accelerate", ["true", "false"])
@pytest.mark.parametrize(("form", "missing"), [("pickle", 0), ("file", 0), ("booster", 0), ("file", -999.9)])
@pytest.mark.sampled
def test_the_number_and_null_are_missing_values(tmp_path, form, missing, accelerate):
    rows = np.where(FLAGS, 1.0, missing)
    model = fitted(rows, missing=missing) if missing else fitted(sparse(rows))
    expected = pytest.approx(model.predict(sparse(FLAGS)), abs=1e-5)
    loaded = load(tmp_path, model, f"missing = {missing}\naccelerate = {accelerate}", form)
    assert loaded.signature.execution.startswith("compiled") == (accelerate == "true")
    assert loaded.predict(rows) == expected
    assert loaded.predict(np.where(FLAGS, 1, np.nan)) == expected
    outputs = loaded.predict(rows.tolist(), {"contributions": True})
    assert [one["base_value"] + sum(one["contributions"].values()) for one in outputs] == expected
    assert model_toml.read(model_toml.write(loaded.signature).encode()).missing_number == missing


def test_in_an_ensemble_only_xgboost_takes_zero_for_missing(tmp_path):
    from sklearn.ensemble import VotingRegressor
    from sklearn.linear_model import Ridge

    model = VotingRegressor([("trees", fitted(FLAGS)), ("line", Ridge())]).fit(sparse(FLAGS), TARGET)
    with refused():
        load(tmp_path, model)
    assert load(tmp_path, model, "missing = 0").predict(FLAGS) == pytest.approx(model.predict(sparse(FLAGS)))


@pytest.mark.parametrize("method", ["hist", "exact"])
@pytest.mark.parametrize("table", TABLES)
@pytest.mark.sampled
def test_only_sparse_training_is_refused(tmp_path, table, method):
    with refused():
        load(tmp_path, fitted(sparse(TABLES[table]), tree_method=method), form="file")
    assert not load(tmp_path, fitted(TABLES[table], tree_method=method), form="file").signature.warnings


@pytest.mark.parametrize("table", TABLES)
@pytest.mark.sampled
def test_some_missing_values_are_not_taken_for_a_sparse_matrix(tmp_path, table):
    random = np.random.default_rng(1)
    rows = np.column_stack([TABLES[table], random.normal(TARGET, 2), random.random(len(TARGET))])
    with refused():
        load(tmp_path, fitted(sparse(rows)), "accelerate = false")
    rows[random.random(rows.shape) < 0.1] = np.nan
    assert not load(tmp_path, fitted(rows), "accelerate = false").signature.warnings


@pytest.mark.slow
def test_a_setting_or_an_encoder_in_the_model_ends_the_refusal(tmp_path):
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import KBinsDiscretizer, OneHotEncoder

    model = fitted(sparse(FLAGS))
    assert not load(tmp_path, model, "missing = nan").signature.warnings
    for encoder in (OneHotEncoder(), KBinsDiscretizer(strategy="uniform")):
        assert not load(tmp_path, make_pipeline(encoder, model).fit(FLAGS, TARGET)).signature.warnings


def test_a_stored_version_loads_without_the_setting(tmp_path):
    model = fitted(sparse(FLAGS))
    stored = load(tmp_path, model, "missing = nan\naccelerate = false", "file").signature
    write(tmp_path, {ENTRY: '{"entry": "m.json", "api": ""}'})
    assert load_model("xgboost", str(tmp_path), 1, stored).signature.inputs == stored.inputs


@pytest.mark.slow
def test_the_example_of_an_object_says_how_it_was_trained(tmp_path):
    def deployed(example):
        FittedObject(fitted(sparse(FLAGS)), example, "", {}).save(tmp_path)
        return idunno.load(tmp_path)

    with pytest.raises(ModelFailed, match="csr_matrix"):
        deployed(FLAGS)
    deployed(np.where(FLAGS, 1, np.nan))
    assert deployed(sparse(FLAGS)).predict(FLAGS) == pytest.approx(fitted(sparse(FLAGS)).predict(sparse(FLAGS)))


def test_a_sparse_input_is_taken_only_if_zero_is_missing(tmp_path):
    model = fitted(rows := sparse(FLAGS))
    with pytest.raises(InvalidArgument, match="missing = 0"):
        load(tmp_path, model, "missing = nan").predict(rows)
    loaded = load(tmp_path, model, "missing = 0")
    assert loaded.predict(rows.tocoo()) == pytest.approx(model.predict(rows))
    with pytest.raises(InvalidArgument, match="cells"):
        loaded.predict(sparse((1000, 10**6)))


def test_a_number_that_cannot_apply_is_refused(tmp_path):
    from lightgbm import LGBMRegressor

    for model in (fitted(FLAGS, missing=-999), LGBMRegressor(n_estimators=1, n_jobs=1, verbose=-1).fit(FLAGS, TARGET)):
        with pytest.raises(InvalidArgument, match=r"model\.toml: missing"):
            load(tmp_path, model, "missing = 0")
    for toml in ('missing = "0"', "missing = true", '[[inputs]]\nname = "input"\nmissing = 0'):
        with pytest.raises(InvalidArgument, match="missing"):
            load(tmp_path, fitted(FLAGS), toml)
