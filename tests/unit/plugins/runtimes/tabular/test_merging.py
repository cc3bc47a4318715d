# Which models of real libraries may merge requests.
# ruff: noqa: F811
from __future__ import annotations

from types import SimpleNamespace

import joblib
import numpy as np
import pandas
import pytest
from msgspec.structs import replace
from sklearn.base import clone
from sklearn.calibration import CalibratedClassifierCV
from sklearn.compose import TransformedTargetRegressor, make_column_transformer
from sklearn.decomposition import KernelPCA
from sklearn.ensemble import (
    GradientBoostingRegressor,
    HistGradientBoostingClassifier,
    RandomForestClassifier,
    StackingClassifier,
)
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression, Ridge
from sklearn.model_selection import GridSearchCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder, StandardScaler
from sklearn.svm import SVC

from idunno.plugins.runtimes.tabular import row_wise
from idunno.plugins.runtimes.tabular.formulas import of_formula
from idunno.runner.batching.batched_model import BatchedModel
from tests.support.python_models import Process, serve  # noqa: F401

RNG = np.random.default_rng(0)
X, Y = RNG.normal(size=(60, 3)), np.arange(60) % 2


class Own(StandardScaler):
    pass


def models():
    from lightgbm import LGBMClassifier
    from xgboost import XGBClassifier

    return [
        (True, make_pipeline(make_column_transformer((SimpleImputer(), [0]), remainder="passthrough"), Ridge())),
        (True, GridSearchCV(make_pipeline(StandardScaler(), XGBClassifier(n_estimators=2)), {}, cv=2)),
        (True, StackingClassifier([("a", LGBMClassifier(verbose=-1)), ("b", HistGradientBoostingClassifier())], cv=2)),
        (True, CalibratedClassifierCV(SVC(), cv=2)),
        (True, GradientBoostingRegressor(n_estimators=2)),
        (True, RandomForestClassifier(2)),
        (True, make_pipeline(FunctionTransformer(np.tanh), Ridge())),
        (False, make_pipeline(FunctionTransformer(np.flipud), Ridge())),
        (False, make_pipeline(make_column_transformer((make_pipeline(Own()), [0])), Ridge())),
        (False, CalibratedClassifierCV(make_pipeline(Own(), SVC()), cv=2)),
        (True, TransformedTargetRegressor(Ridge(), func=np.log1p, inverse_func=np.expm1)),
        (False, TransformedTargetRegressor(Ridge(), func=np.flipud, inverse_func=np.flipud)),
        (False, SVC(kernel=np.inner)),
    ]


@pytest.mark.parametrize(("merged", "model"), models())
@pytest.mark.sampled
def test_only_listed_classes_are_merged(merged, model):
    assert bool(row_wise.why_independent(clone(model).fit(X, Y))) is merged


@pytest.mark.parametrize(
    ("step", "whole"),
    [
        (StandardScaler(), False),
        (KernelPCA(2), False),
        (Own(), True),
        (FunctionTransformer(pandas.DataFrame.abs), True),
    ],
)
def test_only_a_step_of_its_owner_gives_a_pipeline_one_call_for_a_job(tmp_path, serve, step, whole):
    table = pandas.DataFrame(X, columns=list("abc"))
    joblib.dump(make_pipeline(step, Ridge()).fit(table, Y), path := tmp_path / "m.joblib")
    served = serve(path)
    of_earlier_release = replace(served.signature, whole=True, batched=True, merged=step.__class__ is StandardScaler)
    for policy in (served.signature.batching, BatchedModel(served.child.model().inner, of_earlier_release).policy):
        assert (policy.whole, policy.is_batched) == (whole, not whole)


@pytest.mark.parametrize(
    ("terms", "is_plain"),
    [
        ("x", True),
        ("C(a, Treatment(1)) * np.log(x) + I(x ** 2.5) + center(z)", True),
        ("own(x)", False),
        ("I(x - x.mean())", False),
        ("I((x + 1).rank())", False),
        ("I(x - np.mean(x))", False),
        ("I(x / x.size)", False),
        ("I(x[::-1])", False),
    ],
)
def test_a_formula_is_a_library_model_unless_it_calls_other_code(terms, is_plain):
    results = SimpleNamespace(model=SimpleNamespace(data=SimpleNamespace(formula=f"y ~ {terms}", frame={"x": [1.0]})))
    assert of_formula(results, len).is_library is is_plain


@pytest.mark.slow
def test_every_listed_class_exists():
    import catboost
    import lightgbm
    import xgboost
    from sklearn import calibration
    from sklearn.experimental import enable_halving_search_cv  # noqa: F401
    from sklearn.utils import all_estimators

    removed = ["PassiveAggressiveClassifier", "PassiveAggressiveRegressor"]  # by 1.10, but models pin older releases
    names = {
        "sklearn": [*dict(all_estimators()), *dir(calibration), *removed],
        "xgboost": dir(xgboost),
        "lightgbm": dir(lightgbm),
        "catboost": dir(catboost),
    }
    assert [name for library, name in row_wise._LISTED if name not in names[library]] == []


@pytest.mark.parametrize("packed", ["joblib", "mlflow"])
@pytest.mark.slow
def test_merged_requests_with_missing_values_get_the_librarys_answers(tmp_path, serve, packed):
    table = pandas.DataFrame({"plan": ["a", "b", None] * 20, "x": X[:, 0]})
    steps = make_column_transformer((OneHotEncoder(), ["plan"]), (SimpleImputer(), ["x"]))
    model = make_pipeline(steps, LogisticRegression()).fit(table, X[:, 0] > 0)
    if packed == "mlflow":
        import mlflow.sklearn

        mlflow.sklearn.save_model(
            model, path := tmp_path / "m", pip_requirements=[], serialization_format="cloudpickle"
        )
    else:
        joblib.dump(model, path := tmp_path / "m.joblib")
    served = serve(path)
    assert (served.signature.batched, served.signature.merged) == (True, True)
    table.loc[::4, "x"] = np.nan
    rows = table.astype(object).where(table.notna(), None).to_dict("records")
    found = [output for (output,) in Process(served.child.model())(*rows)]
    assert [one if packed == "mlflow" else one["label"] for one in found] == model.predict(table).tolist()


def test_probabilities_of_several_targets_belong_to_their_rows(tmp_path, serve):
    model = RandomForestClassifier(3, random_state=0).fit(X, X > 0)
    joblib.dump(model, tmp_path / "m.joblib")
    found = Process(serve(tmp_path / "m.joblib", api="predict_proba").child.model())(*X[:3].tolist())
    assert np.allclose(np.concatenate(found), np.stack(model.predict_proba(X[:3]), axis=1))
