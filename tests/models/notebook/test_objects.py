"""Fitted objects of each library in a real cluster, and the guide to notebooks."""

from __future__ import annotations

import os
import subprocess
import sys

import catboost
import lightgbm
import numpy as np
import pandas as pd
import polars as pl
import pytest
import sklearn
import xgboost
from sklearn.base import BaseEstimator, TransformerMixin
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.impute import SimpleImputer
from sklearn.isotonic import IsotonicRegression
from sklearn.linear_model import Ridge
from sklearn.model_selection import GridSearchCV
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer

import idunno
from tests.models.reader import blocks

RANDOM = np.random.default_rng(0)
TABLE = pd.DataFrame(
    {
        "pay": RANDOM.choice([0.1, 2.7, 9.3, np.nan], 200).astype("float32"),
        "plan": pd.Categorical(RANDOM.choice(["01", "b", None], 200), ["b", "01"]),
        "tier": pd.Categorical(RANDOM.integers(1, 4, 200)),
    }
)
DATED = TABLE.assign(when=pd.date_range("2025-01-01", periods=200, freq="31h", tz="Europe/Berlin"))
Y = ((TABLE.pay > 1) ^ (TABLE.plan == "01") ^ (TABLE.tier == 2)).to_numpy(float)
WIDE = RANDOM.normal(size=(200, 700))


class Hours(TransformerMixin, BaseEstimator):
    def fit(self, table, target):
        return self

    def transform(self, table):
        return table.assign(when=table.when.dt.hour)


CASES = {
    "search": (GridSearchCV(Ridge(), {"alpha": [1, 2]}), WIDE),
    "column": (IsotonicRegression(), WIDE[:, 0]),
    "xgboost": (make_pipeline(Hours(), xgboost.XGBRegressor(enable_categorical=True)), DATED),
    "lightgbm": (lightgbm.LGBMRegressor(verbose=-1), TABLE),
    "catboost": (
        catboost.CatBoostRegressor(9, cat_features=["tier"], allow_writing_files=False),
        TABLE[["pay", "tier"]],
    ),
    "dummies": (make_pipeline(FunctionTransformer(pd.get_dummies), SimpleImputer(), Ridge()), TABLE),
    "texts": (make_pipeline(TfidfVectorizer(analyzer=lambda text: text[::2]), Ridge()), [f"a {y}" for y in Y]),
    "polars": (
        make_pipeline(FunctionTransformer(lambda table: table.select(pl.col("when").dt.hour())), Ridge()),
        pl.from_pandas(DATED[["plan", "when"]]),
    ),
}


@pytest.fixture(scope="module")
def temporary():
    with idunno.local_cluster() as cluster:
        yield cluster


@pytest.mark.parametrize("name", CASES)
def test_jobs_equal_the_object(temporary, name, tmp_path):
    model, rows = CASES[name]
    expected = model.fit(rows, Y).predict(rows)
    temporary.deploy(name, model, example=rows)
    if isinstance(rows, pd.DataFrame):
        rows.to_csv(rows := tmp_path / "rows.csv", index=False)
    assert [row["output"] for row in temporary.infer(name, rows).results()] == pytest.approx(expected, abs=1e-5)
    temporary.undeploy(name)


def test_native_boosters_replace_each_other(temporary):
    matrix = xgboost.DMatrix(TABLE, Y, enable_categorical=True)
    for model, rows in ((xgboost.train({}, matrix), matrix), (lightgbm.train({}, lightgbm.Dataset(TABLE, Y)), TABLE)):
        temporary.deploy("native", model, example=TABLE)
        assert temporary.predict("native", TABLE).outputs == pytest.approx(model.predict(rows), abs=1e-5)


def test_the_callers_configuration_applies(temporary):
    rows = TABLE[["pay"]]
    with sklearn.config_context(transform_output="pandas"):
        model = make_pipeline(SimpleImputer(), FunctionTransformer(lambda table: table[["pay"]]), Ridge()).fit(rows, Y)
        temporary.deploy("configured", model, example=rows)
        assert temporary.predict("configured", rows).outputs == pytest.approx(model.predict(rows))


def test_other_answers_fail_the_deploy(temporary):
    model = make_pipeline(FunctionTransformer(lambda rows: rows + os.getpid()), Ridge()).fit(WIDE[:, :2], Y)
    with pytest.raises(idunno.ModelFailed, match=r"for row 0 of the example, predict gives .* in the cluster"):
        temporary.deploy("moody", model, example=WIDE[:, :2])
    assert temporary.model("moody").state == "failed"


def test_the_guide_runs_under_pytest(tmp_path):
    (tmp_path / "test_guide.py").write_text("\n".join(blocks("guides/trained-models.md", "From a notebook")))
    subprocess.run([sys.executable, "-m", "pytest", "test_guide.py"], cwd=tmp_path, timeout=300, check=True)
