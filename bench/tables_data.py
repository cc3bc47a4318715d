"""The table and the three models that the benchmarks of tables share.

    python bench/tables_data.py FOLDER [ROWS]

A row has an id, 20 floats and a category. The models are XGBoost and a random forest on the
floats, and a pipeline of scaler, one-hot encoder and logistic regression on the floats and the
category. They do not depend on ROWS.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pandas as pd
from sklearn.compose import ColumnTransformer
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder, StandardScaler
from xgboost import XGBClassifier

NUMBERS = [f"f{i}" for i in range(20)]
MODELS = {"xgb": "xgb.ubj", "rf": "rf.joblib", "lr": "lr.joblib"}
"""The file of each model."""


def table(rows: int, seed: int = 0) -> pd.DataFrame:
    rng = np.random.default_rng(seed)
    frame = pd.DataFrame(rng.standard_normal((rows, len(NUMBERS))).round(4), columns=NUMBERS)
    frame.insert(0, "id", [f"C{row:07}" for row in range(rows)])
    return frame.assign(plan=rng.choice(["basic", "pro", "team"], rows))


def training_set() -> tuple[pd.DataFrame, pd.Series]:
    """Features and labels. The noise in the labels makes the trees grow to their full depth."""
    frame = table(20_000, seed=1).drop(columns="id")
    noise = np.random.default_rng(2).standard_normal(len(frame))
    return frame, (frame["f0"] + frame["f1"] * frame["f2"] + noise > 0).astype(int)


def make(folder: Path, rows: int) -> None:
    """Write the files of MODELS, and `rows` rows as t.csv and t.parquet, unless that is 0."""
    folder.mkdir(parents=True, exist_ok=True)
    features, labels = training_set()
    XGBClassifier(n_estimators=100, max_depth=6).fit(features[NUMBERS], labels).save_model(folder / MODELS["xgb"])
    forest = RandomForestClassifier(100, max_depth=12, random_state=0)
    joblib.dump(forest.fit(features[NUMBERS][:5_000], labels[:5_000]), folder / MODELS["rf"])
    columns = ColumnTransformer([("numbers", StandardScaler(), NUMBERS), ("plan", OneHotEncoder(), ["plan"])])
    joblib.dump(make_pipeline(columns, LogisticRegression()).fit(features, labels), folder / MODELS["lr"])
    if rows:
        frame = table(rows)
        frame.to_csv(folder / "t.csv", index=False)
        frame.to_parquet(folder / "t.parquet")


def load(path: Path) -> Any:
    """A model as its own library loads it."""
    if path.suffix != ".ubj":
        return joblib.load(path)
    model = XGBClassifier()
    model.load_model(path)
    return model


if __name__ == "__main__":
    make(Path(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 500_000)
