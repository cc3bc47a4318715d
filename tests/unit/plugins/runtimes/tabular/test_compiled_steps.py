# Target encoders, selectors, NumPy functions and isolation forests, in whole compiled models.
# ruff: noqa: F811
import numpy as np
import pytest

from tests.support.python_models import serve  # noqa: F401
from tests.support.samples.compiled_models import (
    NUMBERS,
    WORDS,
    arrays_of,
    deploy,  # noqa: F401
    hold,
    make,
    methods,
    training,
    with_gaps,
)

pytestmark = pytest.mark.filterwarnings("ignore")


def pipeline(branches, *steps):
    from sklearn.compose import make_column_transformer
    from sklearn.pipeline import make_pipeline

    return make_pipeline(make_column_transformer(*branches, remainder="passthrough", sparse_threshold=1), *steps)


@pytest.mark.parametrize("target", ["two", "three", "value"])
@pytest.mark.sampled
def test_a_target_encoder(deploy, target):
    table, values = training(target, missing=True)
    last = make("LGBMRegressor" if target == "value" else "LGBMClassifier")
    model = pipeline([(make("TargetEncoder"), [*WORDS, "d"])], last).fit(table, values)
    hold(deploy(model), methods(model), table, table.assign(city="new", d=99.0), accepted=2)


@pytest.mark.parametrize("is_sparse", [False, True])
@pytest.mark.parametrize("name", ["SelectKBest", "VarianceThreshold", "SelectFromModel", "RFE"])
@pytest.mark.sampled
def test_a_selector(deploy, name, is_sparse):
    table, values = training("two")
    selector = make(name, **({"estimator": make("Ridge")} if name in ("SelectFromModel", "RFE") else {}))
    model = pipeline([(make("OneHotEncoder", sparse_output=is_sparse), WORDS)], selector, make("XGBClassifier"))
    hold(deploy(model.fit(table, values)), methods(model), table, with_gaps(table, NUMBERS))


@pytest.mark.parametrize("function", [np.log1p, np.log, np.sqrt, np.square])
@pytest.mark.sampled
def test_a_numpy_function_is_compiled_and_its_requests_share_a_call(deploy, function):
    table, values = training("value")
    table["c"] = table.c.abs() + 1
    branches = [(make("FunctionTransformer", func=function), ["c"]), (make("OrdinalEncoder"), WORDS)]
    served = deploy(model := pipeline(branches, make("LGBMRegressor")).fit(table, values))
    others = with_gaps(table, ["c"]), table.astype({"c": int}), table.astype({"c": "float32"})
    hold(served, model.predict, table, *others, accepted=4)
    assert served.signature.merged
    predictor = served.child.model().inner.predictor
    assert predictor.fast(arrays_of(predictor, served.signature, table.astype({"c": "int16"}))) is None


def test_a_function_of_several_rows_is_neither_compiled_nor_shared(deploy):
    table, values = training("value")
    model = pipeline([(make("FunctionTransformer", func=np.cumsum), ["c"])], make("Ridge"))
    signature = deploy(model.fit(table[NUMBERS], values)).signature
    assert signature.execution.startswith("by its library")
    assert not signature.merged


@pytest.mark.parametrize("api", ["predict", "decision_function", "score_samples"])
@pytest.mark.parametrize("settings", [{}, {"max_features": 2, "contamination": 0.2}], ids=str)
@pytest.mark.sampled
def test_an_isolation_forest(deploy, api, settings):
    table = training("two")[0][NUMBERS]
    model = make("IsolationForest", **settings).fit(table)
    hold(deploy(model, api=api), getattr(model, api), table, with_gaps(table, NUMBERS))


@pytest.mark.parametrize("zero_as_missing", [False, True])
def test_lightgbm_keeps_tiny_values_of_sparse_rows(deploy, zero_as_missing):
    table = training("value")[0]
    last = make("LGBMRegressor", zero_as_missing=zero_as_missing)
    model = pipeline([(make("OneHotEncoder"), WORDS)], last).fit(table, table.d)
    tiny = float(np.float32(1e-35)) * np.array([-2, -1, -0.5, 0, 0.5, 1, 2, np.nan])
    hold(deploy(model), model.predict, table.assign(d=np.resize(tiny, len(table))))
