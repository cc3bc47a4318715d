"""Files of XGBoost 1.x, imitated by the attributes that those releases wrote."""

from __future__ import annotations

import json

import numpy as np
import pytest

import idunno

ROWS = np.random.default_rng(0).normal(size=(90, 2))
MARKED = np.where(ROWS > 0.8, -999.0, ROWS)
TINY = {"n_estimators": 3, "max_depth": 2, "n_jobs": 1}


@pytest.fixture(params=["true", "false"], ids=["kernel", "library"])
def load_with(request, tmp_path):
    def load(model, recorded, api=""):
        booster = model.get_booster().copy()
        booster.set_attr(scikit_learn=json.dumps(recorded))
        booster.save_model(tmp_path / "m.json")
        (tmp_path / "m.toml").write_text(f"accelerate = {request.param}")
        loaded = idunno.load(tmp_path / "m.json", api=api)
        assert loaded.signature.execution.startswith("compiled") == (request.param == "true")
        return loaded

    return load


@pytest.mark.parametrize("saver", [{"_estimator_type": "regressor"}, {"type": "XGBRanker"}])
@pytest.mark.sampled
def test_the_recorded_missing_value_applies(load_with, saver):
    from xgboost import XGBRegressor

    model = XGBRegressor(missing=-999, **TINY).fit(MARKED, ROWS[:, 0])
    assert load_with(model, saver | {"missing": -999}).predict(MARKED) == pytest.approx(model.predict(MARKED))


@pytest.mark.parametrize("classes", [[1, 2, 3], ["no", "yes"]])
@pytest.mark.sampled
def test_a_classifier_has_its_recorded_labels(load_with, classes):
    from xgboost import XGBClassifier

    model = XGBClassifier(**TINY).fit(ROWS, np.digitize(ROWS[:, 0], [0, 1][: len(classes) - 1]))
    recorded = {"type": "XGBClassifier", "missing": None, "classes_": classes, "_le": {"classes_": classes}}
    expected = [classes[at] for at in model.predict(ROWS)]
    loaded = load_with(model, recorded)
    assert loaded.signature.labels == tuple(map(str, classes))
    assert loaded.predict(ROWS)["label"].tolist() == expected
    assert load_with(model, recorded, "predict").predict(ROWS).tolist() == expected


def test_a_forest_keeps_all_trees_of_its_only_round(load_with):
    from xgboost import XGBRegressor

    model = XGBRegressor(**TINY).fit(ROWS, ROWS[:, 0])
    expected = model.predict(ROWS)
    model.get_booster().set_attr(best_iteration="0", best_ntree_limit="3")
    assert load_with(model, {"type": "XGBRFRegressor", "n_estimators": 3}).predict(ROWS) == pytest.approx(expected)
