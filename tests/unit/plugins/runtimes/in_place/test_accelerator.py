"""When objects are compiled, and in which processes."""

import pickle
import subprocess
import sys
from functools import partial

import numpy as np
import pytest
from msgspec import structs

from idunno.plugins.runtimes.compiled import guard, hooks, race
from idunno.plugins.runtimes.in_place import accelerator, records
from idunno.plugins.runtimes.in_place.accelerator import RELOADED, SLOWER, Accelerator
from idunno.plugins.runtimes.in_place.records import CALLS_MIN
from idunno.runner.load import load_model
from idunno.sandbox.child.after_import import after_import
from tests.support.python_models import serve  # noqa: F401
from tests.support.samples.compiled_models import NUMBERS, WORDS, deploy, make, training  # noqa: F401
from tests.unit.plugins.runtimes.in_place.observations import accelerated, described, observed

# ruff: noqa: F811
ROWS = np.random.default_rng(0).normal(size=(60, 3))


@pytest.fixture
def start(monkeypatch):
    """Turns acceleration on, and returns the list that gets an item for each mismatch."""
    after_import(hooks.patches())
    monkeypatch.setattr(hooks, "accelerator", None)
    monkeypatch.setattr(records, "WORK_S", 0)

    def started(**settings):
        mismatches = []
        hooks.accelerator = Accelerator(lambda: mismatches.append(1), lambda parts: None, **settings)
        return mismatches

    return started


def parts():
    return {part.name: part for part in hooks.accelerator.usage.parts()}


def compiled():
    return {name.partition(".")[0] for name, part in parts().items() if part.compiled_calls}


def tree():
    return make("DecisionTreeRegressor").fit(ROWS, ROWS[:, 0])


@pytest.mark.parametrize(("work_s", "expected"), [(0, 10 - CALLS_MIN), (3600, 0)])
def test_an_object_is_compiled_after_enough_calls_and_work(start, monkeypatch, work_s, expected):
    monkeypatch.setattr(records, "WORK_S", work_s)
    model, _ = tree(), start()
    for _ in range(10):
        model.predict(ROWS)
    assert parts()["DecisionTreeRegressor.predict"].compiled_calls == expected


def test_a_model_that_is_loaded_for_each_call_is_never_compiled_and_gets_a_note(start):
    saved, _ = pickle.dumps(tree()), start()
    for _ in range(20):
        pickle.loads(saved).predict(ROWS)
    assert (compiled(), parts()["DecisionTreeRegressor.predict"].why_not) == (set(), RELOADED)


def test_compiling_stops_for_objects_that_end_before_they_repay_it(start):
    saved, _ = pickle.dumps(tree()), start()
    for model in map(pickle.loads, [saved] * 60):
        for _ in range(CALLS_MIN + 1):
            model.predict(ROWS)
    assert 1 <= parts()["DecisionTreeRegressor.predict"].compiled_calls < 30


def test_edited_tree_nodes_are_found_by_the_next_comparison(start, monkeypatch):
    monkeypatch.setattr(guard, "TIME_SHARE", np.inf)
    model, mismatches = tree(), start(eager=True)
    model.predict(ROWS)
    model.tree_.value[:] = 7
    assert set(model.predict(ROWS.repeat(10, axis=0))) == set(model.predict(ROWS[:1])) == {7}
    assert len(mismatches) == 1


@pytest.mark.parametrize("limit", ["OBJECTS_MAX", "FORMS_MAX"])
def test_beyond_a_limit_the_library_runs(start, monkeypatch, limit):
    monkeypatch.setattr(accelerator, limit, 1)
    models, _ = [tree(), tree()], start(eager=True)
    for model in models:
        for rows in (ROWS, ROWS[:1]):
            assert model.predict(rows).tolist() == rows[:, 0].tolist()
    assert parts()["DecisionTreeRegressor.predict"].compiled_calls == 2


def test_the_branches_beside_a_text_are_compiled_with_the_linear_model_behind_them(start):
    from sklearn.compose import make_column_transformer
    from sklearn.feature_extraction.text import TfidfVectorizer
    from sklearn.pipeline import make_pipeline

    table, values = training("two")
    branches = (make("StandardScaler"), NUMBERS), (TfidfVectorizer(), "city"), (make("OneHotEncoder"), WORDS)
    model = make_pipeline(make_column_transformer(*branches, sparse_threshold=1), make("LogisticRegression"))
    expected = model.fit(table, values).predict_proba(table)
    start(eager=True)
    assert all(model.predict_proba(table).tobytes() == expected.tobytes() for _ in range(3))
    assert compiled() - {"Pipeline"} == {"ColumnTransformer", "TfidfVectorizer", "LogisticRegression"}


@pytest.mark.parametrize("name", ["LGBMRegressor", "XGBRegressor"])
@pytest.mark.sampled
def test_a_wrapped_booster_of_a_model_file_is_compiled_with_its_categories(start, deploy, name):
    from sklearn.compose import TransformedTargetRegressor

    table, values = training("positive")
    typed = table.astype(dict.fromkeys(WORDS, "category"))
    booster = make(name, **({"enable_categorical": True} if name == "XGBRegressor" else {}))
    model = TransformedTargetRegressor(booster, func=np.log, inverse_func=np.exp).fit(typed, values)
    served, expected = deploy(model), model.predict(typed)
    start(eager=True)
    np.testing.assert_array_equal(np.array(served(table.to_dict("records")), expected.dtype), expected)
    assert compiled() == {name}


@pytest.mark.slow
def test_an_estimator_inside_a_pyfunc_is_compiled(start, serve, tmp_path):
    pyfunc, model = pytest.importorskip("mlflow.pyfunc"), tree()

    class Doubled(pyfunc.PythonModel):
        def predict(self, context, model_input, params=None):
            return 2 * model.predict(np.asarray(model_input))

    pyfunc.save_model(tmp_path / "saved", python_model=Doubled(), input_example=ROWS, pip_requirements=[])
    served, _ = serve(tmp_path / "saved"), start(eager=True)
    assert served(ROWS.tolist()) == (2 * ROWS[:, 0]).tolist()
    assert compiled() == {"DecisionTreeRegressor"}


@pytest.mark.parametrize(("count", "keywords", "expected"), [(1, {}, 1), (200, {}, -1), (1, {"thread_count": 2}, 2)])
def test_catboost_runs_a_few_rows_on_one_thread_by_default(start, monkeypatch, count, keywords, expected):
    from catboost import CatBoostRegressor

    model, _ = CatBoostRegressor(), start()
    monkeypatch.setattr(model, "_predict", lambda rows, kind, first, last, threads, *more: threads)
    assert model.predict([[1.5, "a"]] * count, **keywords) == expected


@pytest.mark.slow
def test_only_new_versions_that_allow_it_are_compiled_in_place(start, deploy):
    def load(folder, signature=None, **settings):
        hooks.accelerator = None
        loaded = load_model("sklearn", folder, 1, signature, on_parts=lambda parts: None, **settings)
        assert loaded.signature.in_place == (hooks.accelerator is not None)
        return loaded.signature

    model = make("BaggingRegressor", n_estimators=2).fit(ROWS, ROWS[:, 0])
    new = load(folder := str(deploy(model).work / "model"))
    assert new.in_place
    assert load(folder, new).in_place
    assert not load(folder, structs.replace(new, in_place=False)).in_place
    assert not load(folder, prove=False).in_place
    assert not load(str(deploy(model, "accelerate = false").work / "model")).in_place


@pytest.mark.slow
def test_no_class_is_changed_in_a_callers_process(tmp_path):
    (tmp_path / "m.pkl").write_bytes(pickle.dumps(make("BaggingRegressor").fit(ROWS, ROWS[:, 0])))
    program = """
import idunno, sys
from sklearn.tree import DecisionTreeRegressor as Tree
before = Tree.predict
idunno.load("m.pkl").predict([[1, 2, 3]])
sys.exit(Tree.predict is not before)
"""
    assert subprocess.run([sys.executable, "-c", program], cwd=tmp_path, timeout=120).returncode == 0


@pytest.mark.parametrize("eager", [False, True])
def test_an_object_that_is_fitted_for_each_call_is_compiled_once(start, monkeypatch, eager):
    monkeypatch.setattr(records, "WORK_PER_LOSS", 1e9)
    monkeypatch.setattr(records.Record, "repay", lambda *_: None)
    model, _ = tree(), start(eager=eager)
    for _ in range(20):
        model.fit(ROWS, ROWS[:, 0]).predict(ROWS)
    assert parts()["DecisionTreeRegressor.predict"].compiled_calls == 1


def test_an_object_that_lasts_is_compiled_beside_reloaded_ones_of_its_class(start):
    model, _ = tree(), start()
    for number in range(40):
        pickle.loads(pickle.dumps(model)).predict(ROWS)
        if number > records.SHORT_LIVES:
            model.predict(ROWS)
    assert compiled() == {"DecisionTreeRegressor"}


def test_the_library_keeps_the_size_of_batch_that_it_wins_without_a_look_at_the_object(start, monkeypatch):
    looks, model, _ = [], tree(), start(eager=True)
    monkeypatch.setattr(accelerator.Snapshot, "is_current", lambda *_: looks.append(1) or True)
    monkeypatch.setattr(race, "now", lambda: race.Timing(len(looks), len(looks)))  # only a look takes time
    for _ in range(100):
        assert model.predict(ROWS[:1]) == ROWS[0, 0]
    part = parts()["DecisionTreeRegressor.predict"]
    compiled_calls, looked = part.compiled_calls, len(looks)
    model.predict(ROWS[:1])
    assert (part.why_not, part.compiled_calls, len(looks)) == (SLOWER, compiled_calls, looked)
    model.predict(ROWS)
    assert part.compiled_calls == compiled_calls + 1


def test_a_forest_with_threads_stays_compiled_so_that_its_bits_do_not_vary(start):
    # scikit-learn's threads race for the warning filters. If a fit leaves none, every call warns.
    model, _ = make("RandomForestRegressor").fit(ROWS, ROWS[:, 0]).set_params(n_jobs=2), start(eager=True)
    assert len({model.predict(ROWS).tobytes() for _ in range(100)}) == 1
    assert parts()["RandomForestRegressor.predict"].compiled_calls == 100


@pytest.mark.parametrize("fitted_as", [str, object])
def test_a_label_encoder_gives_the_results_and_errors_of_its_library(fitted_as):
    import pandas as pd

    typed = [partial(pd.Series, dtype=one) for one in (object, "string")]

    def program():
        model = make("LabelEncoder").fit(np.array(["no", "yes", "maybe"], fitted_as))
        for _ in range(2):
            for labels in (["yes"], ["no", "maybe"], ["maybe not"], ["new"], [None], [1], [], [["no"]]):
                for container in (list, np.array, pd.Series, pd.DataFrame, *typed):
                    seen = observed(partial(model.transform, container(labels)))
                    yield seen | {"result": described(seen["result"])}
            model.classes_ = np.append(model.classes_, "new")

    expected = list(program())
    with accelerated():
        assert list(program()) == expected
        assert compiled() == {"LabelEncoder"}
