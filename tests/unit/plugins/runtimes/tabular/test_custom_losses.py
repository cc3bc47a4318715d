"""Classifiers with a loss of the user's own: a raw score is never called a probability."""

# ruff: noqa: F811
from __future__ import annotations

import pickle

import numpy as np
import pytest
from msgspec.structs import replace

from idunno.models.signature import TensorSpec
from idunno.runner.load import load_model
from tests.support.python_models import Process, serve, write  # noqa: F401

pytestmark = pytest.mark.filterwarnings("ignore")
ROWS = np.random.default_rng(0).normal(size=(60, 2))
IS_HIGH = ROWS[:, 0] > 0


def logistic(targets, scores):
    positive = 1 / (1 + np.exp(-scores))
    return positive - targets, positive * (1 - positive)


class Logistic:
    def calc_ders_range(self, scores, targets, weights):
        return -np.column_stack(logistic(np.array(targets), np.array(scores)))


def catboost_file(folder, name, metric, target):
    import catboost

    settings = {"verbose": 0, "thread_count": 1, "allow_writing_files": False}
    model = getattr(catboost, name)(3, 0.5, 2, loss_function=Logistic(), eval_metric=metric, **settings)
    model.fit(ROWS, target).save_model(str(folder / "m.cbm"))
    return model


def as_stored_with(served, *names):
    """The outputs of a version whose stored signature has these."""
    stored = replace(served.signature, outputs=tuple(TensorSpec(name, "float64", (None,), 0) for name in names))
    return Process(load_model(stored.kind, str(served.work / "model"), 1, stored))(ROWS.tolist())[0]


def test_a_catboost_file_with_classes_is_a_classifier(tmp_path, serve):
    model = catboost_file(tmp_path, "CatBoostClassifier", "Logloss", np.where(IS_HIGH, "high", "low"))
    served = serve(tmp_path / "m.cbm")
    outputs = served(ROWS.tolist())
    assert served.signature.execution.startswith("compiled")
    assert [one["label"] for one in outputs] == model.predict(ROWS).tolist()
    assert np.array([one["probabilities"] for one in outputs]) == pytest.approx(model.predict_proba(ROWS))
    assert as_stored_with(served, "output") == pytest.approx(model.predict(ROWS, "RawFormulaVal"))


@pytest.mark.parametrize("metric", ["RMSE", "AUC"])
def test_a_catboost_regressor_of_zeros_and_ones_stays_one(tmp_path, serve, metric):
    model = catboost_file(tmp_path, "CatBoostRegressor", metric, IS_HIGH * 1)
    assert serve(tmp_path / "m.cbm")(ROWS.tolist()) == pytest.approx(model.predict(ROWS))


@pytest.mark.parametrize("is_pipeline", [False, True])
def test_lightgbms_raw_scores_are_named_so(tmp_path, serve, is_pipeline):
    from lightgbm import LGBMClassifier
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    model = LGBMClassifier(objective=logistic, n_estimators=2, n_jobs=1, verbose=-1)
    model = (make_pipeline(StandardScaler(), model) if is_pipeline else model).fit(ROWS, IS_HIGH)
    served, scores = serve(write(tmp_path / "given", {"m.pkl": pickle.dumps(model)})), model.predict(ROWS).tolist()
    assert served(ROWS.tolist()) == [{"raw_score": score} for score in scores]
    assert "raw scores" in served.signature.warnings[0]
    assert [one["label"] for one in as_stored_with(served, "label", "probabilities")] == scores
