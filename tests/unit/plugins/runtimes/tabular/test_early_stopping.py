# A model that was trained with early stopping has more trees than its best iteration. Whether they
# count depends on the class that loads it, so each case is compared with its library.
# ruff: noqa: F811
from __future__ import annotations

import json
import pickle

import numpy as np
import pytest

from tests.support.python_models import serve, write  # noqa: F401

_random = np.random.default_rng(0)
ROWS = _random.normal(size=(200, 3)).astype("float32")
TARGET = (ROWS[:, 0] + _random.normal(size=200) > 0).astype(int)
TRAINING, VALIDATION = (ROWS[:100], TARGET[:100]), (ROWS[100:], TARGET[100:])


def mlserver_folder(folder, runtime):
    return write(folder, {"model-settings.json": json.dumps({"name": "m", "implementation": runtime})})


def assert_same(ours, theirs):
    np.testing.assert_allclose(np.reshape(ours, np.shape(theirs)), theirs, rtol=1e-6)


@pytest.mark.parametrize("booster", ["gbtree", "dart", "gblinear"])
@pytest.mark.parametrize("estimator", ["XGBRanker", "XGBRegressor", "XGBClassifier"])
@pytest.mark.sampled
def test_an_estimator_of_xgboost_stops_at_its_best_iteration(tmp_path, serve, estimator, booster):
    import xgboost

    model = getattr(xgboost, estimator)(booster=booster, early_stopping_rounds=5, n_jobs=1)
    groups = {"group": [10] * 10, "eval_group": [[10] * 10]} if estimator == "XGBRanker" else {}
    model.fit(*TRAINING, eval_set=[VALIDATION], verbose=False, **groups)
    assert booster == "gblinear" or model.best_iteration + 1 < model.get_booster().num_boosted_rounds()
    api = "predict_proba" if estimator == "XGBClassifier" else "predict"
    expected = getattr(model, api)(ROWS)
    folder = mlserver_folder(tmp_path / "mlserver", "mlserver_xgboost.XGBoostModel")
    for path in (tmp_path / "m.json", tmp_path / "m.ubj", folder / "model.json"):
        model.save_model(path)
    (tmp_path / "m.pkl").write_bytes(pickle.dumps(model))
    for name in ("m.json", "m.ubj", "m.pkl"):
        found = serve(tmp_path / name)(ROWS.tolist())
        assert_same([one["probabilities"] for one in found] if api == "predict_proba" else found, expected)
    assert_same([one[api] for one in serve(folder)(ROWS.tolist())], expected)


@pytest.mark.parametrize(
    "parameters",
    [
        {},
        {"booster": "dart"},
        {"booster": "gblinear"},
        {"objective": "rank:ndcg"},
        {"objective": "binary:logistic"},
        {"objective": "multi:softprob", "num_class": 3},
    ],
    ids=str,
)
@pytest.mark.sampled
def test_a_booster_of_xgboost_uses_all_trees_except_in_mlserver(tmp_path, serve, parameters):
    import xgboost

    watched = [(xgboost.DMatrix(*VALIDATION), "validation")]
    booster = xgboost.train(
        parameters, xgboost.DMatrix(*TRAINING), 100, evals=watched, early_stopping_rounds=5, verbose_eval=False
    )
    folder = mlserver_folder(tmp_path / "mlserver", "mlserver_xgboost.XGBoostModel")
    booster.save_model(folder / "model.json")
    (tmp_path / "m.pkl").write_bytes(pickle.dumps(booster))
    all_trees = booster.predict(xgboost.DMatrix(ROWS))
    for path in (folder / "model.json", tmp_path / "m.pkl"):
        assert_same(serve(path)(ROWS.tolist()), all_trees)

    regressor = xgboost.XGBRegressor()  # as in mlserver_xgboost/xgboost.py
    regressor.load_model(folder / "model.json")
    assert parameters.get("booster") == "gblinear" or not np.allclose(regressor.predict(ROWS), all_trees)
    assert_same([one["predict"] for one in serve(folder)(ROWS.tolist())], regressor.predict(ROWS))


@pytest.mark.slow
def test_lightgbm_stops_at_its_best_iteration(tmp_path, serve):
    import lightgbm

    early = {"callbacks": [lightgbm.early_stopping(5, verbose=False)]}
    parameters = {"verbose": -1, "n_jobs": 1, "min_child_samples": 2}
    booster = lightgbm.train(
        parameters,
        lightgbm.Dataset(*TRAINING),
        valid_sets=[lightgbm.Dataset(*VALIDATION)],
        keep_training_booster=True,
        **early,
    )
    assert not np.allclose(booster.predict(ROWS), booster.predict(ROWS, num_iteration=-1))
    groups = {"group": [10] * 10, "eval_group": [[10] * 10]}
    ranker = lightgbm.LGBMRanker(**parameters).fit(*TRAINING, eval_set=[VALIDATION], **groups, **early)
    for name, model in (("booster", booster), ("ranker", ranker)):
        folder = mlserver_folder(tmp_path / name, "mlserver_lightgbm.LightGBMModel")
        getattr(model, "booster_", model).save_model(folder / "model.bst")
        (tmp_path / f"{name}.pkl").write_bytes(pickle.dumps(model))
        for path in (folder / "model.bst", tmp_path / f"{name}.pkl"):
            assert_same(serve(path)(ROWS.tolist()), model.predict(ROWS))
        assert_same([one["predict"] for one in serve(folder)(ROWS.tolist())], model.predict(ROWS))
