# Programs that the generator is unlikely to write. Each yields its calls.
from __future__ import annotations

import gc
import pickle
import warnings
import weakref
from functools import partial
from unittest import mock

import numpy as np
import pandas as pd
import pytest
from sklearn.compose import make_column_transformer
from sklearn.ensemble import RandomForestClassifier
from sklearn.feature_selection import VarianceThreshold
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, MinMaxScaler, OneHotEncoder, StandardScaler

from idunno.plugins.runtimes.in_place.results import are_same, csr_hstack
from tests.unit.plugins.runtimes.in_place.observations import accelerated, described, difference, observed
from tests.unit.plugins.runtimes.in_place.random_models import RECIPES
from tests.unit.plugins.runtimes.in_place.random_programs import Program

X = np.random.default_rng(0).normal(size=(60, 3))
Y = (X[:, 0] > 0).astype(int)
FRAME = pd.DataFrame({"size": X[:, 0], "rooms": np.arange(60) % 5, "is_new": X[:, 1] > 0, "city": list("abc") * 20})
SCENARIOS = []
scenario = SCENARIOS.append


@scenario
def booleans_and_integers_pass_through_as_objects():
    model = make_column_transformer((OneHotEncoder(), ["city"]), remainder="passthrough").fit(FRAME)
    yield partial(model.transform, FRAME)


@scenario
def a_marker_of_missing_values_is_rounded_to_float32():
    rows = X.astype(np.float32)
    model = SimpleImputer(missing_values=-999.9).fit(rows)
    yield partial(model.transform, rows)
    rows[50, 0] = -999.9
    yield partial(model.transform, rows)


@scenario
def a_fraction_is_imputed_into_integers():
    model = make_pipeline(SimpleImputer(missing_values=-999, strategy="most_frequent"), StandardScaler()).fit(X)
    yield partial(model.transform, np.array([[1, 2, 3]]))
    yield partial(model.transform, np.array([[1, -999, 3]]))


@scenario
def the_columns_have_a_name_only_at_first():
    frame = FRAME[["size", "rooms"]]
    model = make_pipeline(VarianceThreshold().set_output(transform="pandas"), FunctionTransformer(np.abs)).fit(frame)
    yield partial(model.transform, frame.rename_axis(columns="feature"))
    yield partial(model.transform, frame)


@scenario
def an_object_overrides_a_method_that_another_one_calls():
    model = LogisticRegression().fit(X, Y)
    scores = model.decision_function
    model.decision_function = lambda rows: np.where(rows[:, 0] > 100, -9, scores(rows))
    yield partial(model.predict, X)
    yield partial(model.predict, X + 200)


@scenario
def the_class_of_a_step_is_patched():
    model = make_pipeline(MinMaxScaler(), StandardScaler()).fit(X)
    yield partial(model.transform, X)
    with mock.patch.object(StandardScaler, "transform", lambda self, rows: rows):
        yield partial(model.transform, X)


@scenario
def a_bound_method_is_pickled():
    model = make_pipeline(StandardScaler(), LogisticRegression()).fit(X, Y)
    yield partial(model.predict_proba, X)
    yield lambda: pickle.loads(pickle.dumps(model.predict_proba))(X=X)


@scenario
def a_class_is_patched_before_the_first_call():
    def clipped(self, rows, transform=StandardScaler.transform):
        return transform(self, rows).clip(max=1e6)

    model = make_pipeline(MinMaxScaler(), StandardScaler()).fit(X)
    with mock.patch.object(StandardScaler, "transform", clipped):
        yield partial(model.transform, X)
        yield partial(model.transform, X * 1e9)


@scenario
def a_custom_branch_has_only_zeros_at_first():
    own = FunctionTransformer(lambda rows: rows.clip(lower=0))
    branches = (OneHotEncoder(), ["city"]), (own, ["size"])
    model = make_column_transformer(*branches, sparse_threshold=1).fit(FRAME)
    for size in (-1.0, 2.0, np.nan, np.inf):
        yield partial(model.transform, FRAME.assign(size=size))


@scenario
def a_large_batch_has_missing_and_unknown_strings():
    model = OneHotEncoder(handle_unknown="ignore").fit(pd.DataFrame({"city": ["a", "b", None]}))
    for dtype in (None, object, "string", "category"):
        yield partial(model.transform, pd.DataFrame({"city": ["a", "b"] * 600 + [None, "z"]}, dtype=dtype))


@pytest.mark.parametrize("calls", SCENARIOS)
@pytest.mark.sampled
def test_a_program_cannot_tell_that_it_is_accelerated(calls):
    def trace():
        return [observed(lambda call=call: described(call())) for call in calls()]

    expected = trace()
    with accelerated() as accelerator:
        found = difference(expected, trace())
    assert not found, found
    assert any(part.compiled_calls for part in accelerator.usage.parts()) == ("overrides" not in calls.__name__)


def compiled_calls(function, inputs) -> int:
    """Also compares each call with the library's."""

    def trace():
        return [observed(lambda rows=rows: described(function(rows))) for rows in inputs]

    expected = trace()
    with accelerated() as accelerator:
        found = difference(expected, trace())
    assert not found, found
    return sum(part.compiled_calls for part in accelerator.usage.parts())


def test_a_deprecation_at_every_call_is_repeated_by_the_form(monkeypatch):
    def deprecated(*arguments):
        warnings.warn("it will be removed", FutureWarning, stacklevel=2)

    model = StandardScaler().fit(X)
    monkeypatch.setattr("sklearn.preprocessing._data.check_is_fitted", deprecated)
    assert observed(partial(model.transform, X))["warnings"]
    assert compiled_calls(model.transform, [X, X]) == 2


def test_trees_take_an_array_of_objects_that_are_numbers():
    rows = FRAME[["size", "rooms", "is_new"]].to_numpy()
    model = RandomForestClassifier(2, random_state=0).fit(rows, Y)
    odd = [np.vstack([rows, np.array([value, 1, True], object)]) for value in (None, "1.5", "a", 10**400, np.inf)]
    assert compiled_calls(model.predict_proba, [rows, rows[:1], *odd]) >= 2


@pytest.mark.parametrize("classes", [2, 3])
def test_catboost_with_categories_gets_a_few_rows_as_an_array(classes):
    from catboost import CatBoostClassifier

    model = CatBoostClassifier(20, cat_features=["rooms", "city"], verbose=0, allow_writing_files=False, thread_count=1)
    model.fit(FRAME, (FRAME.rooms + Y + (FRAME.city == "a")) % classes)
    usual = [FRAME, FRAME[:1], FRAME.assign(size=np.nan, city="new"), FRAME.assign(size=2**60 + 2**36 + 1)]
    usual += [FRAME.astype({"city": kind, "rooms": kind}) for kind in (object, "category")]
    cities = [pd.Series(["a"] * 59 + [cell], dtype=object) for cell in (None, np.nan, 1.0, True, b"a", ["a"])]
    cities.append(pd.Categorical(["a"] * 60, ["a", 1.5]))
    odd = [usual[4].assign(city=cells) for cells in cities]
    odd += [FRAME.assign(size=1e300), FRAME.assign(size="1"), FRAME.iloc[:, ::-1], pd.concat([FRAME] * 3)]
    for method in ("predict", "predict_proba"):
        assert compiled_calls(lambda rows, method=method: getattr(model, method)(rows), usual + odd) == len(usual)


@pytest.mark.parametrize("dtype", [np.int64, np.float32, np.float64])
def test_single_sparse_rows_are_joined_as_by_scipy(dtype):
    from scipy import sparse

    for row in np.maximum(X, 0):
        parts = [sparse.csr_matrix(row), sparse.csr_matrix((1, 4)), sparse.csr_matrix((9 * row).astype(dtype))]
        assert are_same(csr_hstack(parts), sparse.hstack(parts))


@pytest.mark.slow
@pytest.mark.parametrize("recipe", RECIPES)
def test_a_form_does_not_keep_its_model_alive(recipe):
    with accelerated() as accelerator:
        seeds = iter(range(30))
        while not any(part.compiled_calls for part in accelerator.usage.parts()):
            program = Program(recipe, next(seeds))
            program.run(rounds=0)
        model = weakref.ref(program.model)
        del program
        gc.collect()
        assert model() is None
