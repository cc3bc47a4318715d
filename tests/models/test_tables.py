# Generated tables go through every input format, as requests and as jobs. Each result is compared
# with the model's own library on the whole table.
from __future__ import annotations

import importlib
import sys

import joblib
import numpy as np
import pandas as pd
import pytest
from sklearn.compose import make_column_transformer
from sklearn.ensemble import RandomForestClassifier
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder, StandardScaler
from xgboost import XGBClassifier

import idunno

JOB_ROWS, REQUEST_ROWS = 12_000, 60
"""The job's text files have several parts, so that pyarrow reads them."""
FEATURES = ["spend", "visits", "active", "plan", "zip", "signup"]
DAY_FIRST = "%d/%m/%Y"
STEPS = """
def with_month(frame):
    return frame.assign(signup=frame["signup"].dt.month + frame["signup"].dt.day / 32, active=frame["active"] * 1)
"""
ROLLING = """
import pandas as pd

def predict(batch: pd.DataFrame):
    mean = batch.groupby("zip")["spend"].transform("mean")
    return (batch["visits"].rolling(3, min_periods=1).max() + mean + batch["signup"].dt.day).fillna(-1)
"""


def table(rows, seed):
    """Only the last rows lack a number of visits, and show that the day comes first."""
    rng = np.random.default_rng(seed)
    frame = pd.DataFrame(
        {
            "id": 2**60 + rng.permutation(rows),
            "spend": np.where(rng.random(rows) < 0.05, np.nan, rng.lognormal(3, 1, rows).round(2)),
            "visits": pd.array([*rng.integers(0, 50, rows - 1), None], "Int64"),
            "active": rng.random(rows) < 0.5,
            "plan": rng.choice(["basic", "pro, yearly", 'the "max"', None], rows),
            "zip": rng.choice(["01067", "10115", "80331"], rows),
            "signup": pd.to_datetime(
                {"year": 2025, "month": rng.integers(1, 13, rows), "day": rng.integers(1, 13, rows)}
            ),
            "remark": rng.choice(["", "two\nlines", "Müller"], rows),
        }
    )
    frame.loc[rows - 2, "signup"] = pd.Timestamp("2025-11-25")
    return frame[rng.permutation(frame.columns)]


def as_trained(frame):
    return frame[FEATURES].astype({"visits": float})


def _encoded(last):
    numbers = make_pipeline(SimpleImputer(), StandardScaler())
    return make_column_transformer((numbers, ["spend", "visits", "active", *last]), (OneHotEncoder(), ["plan", "zip"]))


@pytest.fixture(scope="module")
def libraries(cluster, tmp_path_factory):
    """The deployed models. Each name has the function that gives the library's output."""
    root, train = tmp_path_factory.mktemp("models"), as_trained(table(600, 0))
    labels = np.where(train.spend.fillna(0) * train.signup.dt.month > train.visits.fillna(0) * 5, "stay", "churn")
    for name in ("dated", "rolling"):
        (root / name).mkdir()
        (root / name / "model.toml").write_text('dates = ["signup"]')
    (root / "dated/date_steps.py").write_text(STEPS)
    (root / "rolling/model.py").write_text(ROLLING)
    sys.path.insert(0, str(root / "dated"))
    steps, rolling = importlib.import_module("date_steps"), {}
    sys.path.pop(0)
    exec(ROLLING, rolling)

    def boosted_columns(frame):
        known = {name: pd.CategoricalDtype(sorted(train[name].dropna().unique())) for name in ("plan", "zip")}
        return frame.drop(columns="signup").astype(known)

    forest = make_pipeline(_encoded([]), RandomForestClassifier(10, random_state=0)).fit(
        train.drop(columns="signup"), labels
    )
    boosted = XGBClassifier(n_estimators=10, enable_categorical=True).fit(boosted_columns(train), labels == "stay")
    dated = make_pipeline(FunctionTransformer(steps.with_month), _encoded(["signup"]), LogisticRegression())
    joblib.dump(forest, root / "forest.joblib")
    boosted.save_model(root / "boosted.ubj")
    joblib.dump(dated.fit(train, labels), root / "dated/model.joblib")
    with idunno.connect(cluster.directory, timeout_s=300) as client:
        for path in ("forest.joblib", "boosted.ubj", "dated", "rolling"):
            client.deploy(path.partition(".")[0], root / path)
        yield (
            client,
            {
                "forest": lambda frame: forest.predict_proba(frame.drop(columns="signup"))[:, 1],
                "boosted": lambda frame: boosted.predict_proba(boosted_columns(frame))[:, 1],
                "dated": lambda frame: dated.predict_proba(frame)[:, 1],
                "rolling": rolling["predict"],
            },
        )
        for name in ("forest", "boosted", "dated", "rolling"):
            client.undeploy(name)


WRITERS = {
    "csv": lambda frame, path: frame.to_csv(path, index=False),
    "day-first.csv": lambda frame, path: frame.to_csv(path, date_format=DAY_FIRST, lineterminator="\r\n"),
    "german.csv": lambda frame, path: frame.to_csv(path, index=False, sep=";", decimal=",", date_format="%d.%m.%Y"),
    "csv.gz": lambda frame, path: frame.to_csv(path, index=False, sep="\t"),
    "jsonl": lambda frame, path: frame.to_json(path, orient="records", lines=True, date_format="iso"),
    "json": lambda frame, path: frame.to_json(path, orient="split", date_format="iso"),
    "parquet": lambda frame, path: frame.to_parquet(path, row_group_size=5000),
    "feather": lambda frame, path: frame.to_feather(path, chunksize=5000),
    "xlsx": lambda frame, path: frame.astype({"id": str}).to_excel(path, index=False),  # a sheet has only floats
    "frame": None,
}


@pytest.mark.parametrize("format_", WRITERS)
def test_each_format_gives_the_output_of_the_library(libraries, tmp_path, format_):
    client, outputs = libraries
    for rows in (REQUEST_ROWS, JOB_ROWS):
        data = frame = table(rows, list(WRITERS).index(format_) + 1)
        if WRITERS[format_] is not None:
            WRITERS[format_](frame, data := tmp_path / f"{rows}.{format_}")
        for name, library in outputs.items():
            if rows == REQUEST_ROWS:
                found = client.predict(name, data).to_pandas()
            else:
                found = client.infer(name, data, keep="id", batch_size=0 if name == "rolling" else 1700).to_pandas()
                assert found["id"].astype(str).tolist() == frame["id"].astype(str).tolist()
            assert "error" not in found, found["error"].dropna().iloc[0]
            np.testing.assert_allclose(found.iloc[:, -1], library(as_trained(frame)), rtol=2e-6, err_msg=name)
