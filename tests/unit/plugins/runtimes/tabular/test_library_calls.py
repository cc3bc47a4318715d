"""A model that stays with its library gets few and cheap calls."""

# ruff: noqa: F811
from __future__ import annotations

from unittest.mock import patch

import numpy as np
import pytest

from idunno.plugins.runtimes.tabular.boosters import CatBoost
from idunno.plugins.runtimes.tabular.categories import Categories
from idunno.plugins.runtimes.tabular.columns import categorical
from idunno.plugins.runtimes.tabular.estimators import predict_of
from idunno.runner.jobs import threads
from tests.support.python_models import serve  # noqa: F401

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
ROWS = np.random.default_rng(0).normal(size=(90, 3))


@pytest.mark.parametrize("classes", [["no", "yes"], [7, 3, 5]])
def test_a_classifier_runs_once_for_label_and_probabilities(classes):
    from sklearn import calibration, ensemble, linear_model, model_selection, neighbors, tree

    linear = linear_model.LogisticRegression()
    for model in (
        linear,
        linear_model.LogisticRegressionCV(Cs=[1.0], cv=2),
        calibration.CalibratedClassifierCV(linear, cv=2),
        neighbors.KNeighborsClassifier(1),
        ensemble.BaggingClassifier(linear, 2, random_state=0),
        ensemble.GradientBoostingClassifier(n_estimators=3),
        ensemble.HistGradientBoostingClassifier(max_iter=3),
        ensemble.VotingClassifier([("a", linear)], voting="soft"),
        ensemble.StackingClassifier([("a", linear)], cv=2),
        ensemble.StackingClassifier([("a", linear)], tree.DecisionTreeClassifier(), cv=2),
        model_selection.GridSearchCV(linear, {"C": [1]}, cv=2),
    ):
        model.fit(ROWS, np.take(classes, ROWS[:, : len(classes)].argmax(axis=1)))
        with patch.object(type(model), "predict", None):
            found = predict_of(model, "")(ROWS)
        np.testing.assert_array_equal(found["label"], model.predict(ROWS), strict=True)
        np.testing.assert_array_equal(found["probabilities"], model.predict_proba(ROWS), strict=True)


def test_the_library_decides_between_equal_probabilities():
    from sklearn.linear_model import LogisticRegression

    model = LogisticRegression(fit_intercept=False).fit([[-1], [1]], ["no", "yes"])
    found = predict_of(model, "")([[1e-30], [-1e-30], [3]])
    assert found["probabilities"][0].tolist() == [0.5, 0.5]
    assert found["label"].tolist() == ["yes", "no", "yes"]


def test_catboost_gets_a_few_rows_with_categories_as_an_array():
    import catboost
    import pandas as pd

    table = pd.DataFrame({"x": ROWS[:, 0], "plan": pd.Series(["a", "b", "1"] * 30, dtype=object)})
    table.loc[::7, "x"] = np.nan
    model = catboost.CatBoostRegressor(10, cat_features=["plan"], verbose=0, allow_writing_files=False, thread_count=1)
    expected = model.fit(table, ROWS[:, 0] + (table.plan == "1")).predict(table)
    with patch.object(model, "predict", wraps=model.predict) as library:
        CatBoost(model).adapt(1)
        for count in (1, len(table)):
            np.testing.assert_array_equal(model.predict(table[:count]), expected[:count], strict=True)
            assert isinstance(library.call_args.args[0], np.ndarray)


def test_a_column_is_rebuilt_only_if_a_cell_changes():
    restore, cells = Categories("plan", categorical(["a", "1"])).restore, np.array(["a", "1", "new"], object)
    assert restore(cells, is_text=False) is cells
    for cell, meant in ((" a", "a"), (1, "1"), ([1], [1])):
        cells[2] = cell
        assert restore(cells, is_text=False).tolist() == ["a", "1", meant]


def test_a_job_gives_quick_code_larger_frames_than_a_request_has(tmp_path, serve):
    code = "import pandas as pd\ndef predict(batch: pd.DataFrame):\n    return batch.x\n"
    (tmp_path / "model.py").write_text(code)
    served = serve(tmp_path / "model.py")
    assert served([{"x": 1}, {"x": 2}]) == [1, 2]
    model = served.child.model()
    assert model.chunk_rows(model.policy) == 16_384


@pytest.mark.parametrize(("limit", "expected"), [(0, 3), (1, 1), (8, 3)])
def test_a_task_can_only_lower_the_threads_and_only_while_it_runs(limit, expected):
    import sklearn.ensemble  # noqa: F401
    from threadpoolctl import ThreadpoolController

    pools = ThreadpoolController().select(user_api="openmp")
    with pools.limit(limits=3):
        with threads.at_most(limit):
            assert {pool["num_threads"] for pool in pools.info()} == {expected}
        assert {pool["num_threads"] for pool in pools.info()} == {3}
