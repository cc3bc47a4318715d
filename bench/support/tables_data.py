"""The table and the models that the benchmarks of tables share.

A row has an id, 20 floats and a category. `lr` is a pipeline of scaler, one-hot encoder and
logistic regression on the floats and the category. The other models are trees on the floats.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import joblib
import numpy as np
import pandas as pd

NUMBERS = [f"f{i}" for i in range(20)]
MODELS = {
    "xgb": "xgb.ubj",  # 100 trees of depth 6
    "xgb500": "xgb500.ubj",  # 500 trees of depth 8
    "lgb500": "lgb500.txt",  # 500 trees of 63 leaves
    "cat500": "cat500.cbm",
    "rf": "rf.joblib",  # 100 trees of depth 12
    "lr": "lr.joblib",
}
"""The file of each model."""


def table(rows: int, seed: int = 0) -> pd.DataFrame:
    rng = np.random.default_rng(seed)
    frame = pd.DataFrame(rng.standard_normal((rows, len(NUMBERS))).round(4), columns=NUMBERS)
    frame.insert(0, "id", [f"C{row:07}" for row in range(rows)])
    return frame.assign(plan=rng.choice(["basic", "pro", "team"], rows))


def training_set(rows: int = 20_000) -> tuple[pd.DataFrame, pd.Series]:
    """Features and labels. The noise in the labels makes the trees grow to their full depth."""
    frame = table(rows, seed=1).drop(columns="id")
    noise = np.random.default_rng(2).standard_normal(len(frame))
    return frame, (frame["f0"] + frame["f1"] * frame["f2"] + noise > 0).astype(int)


def make(folder: Path, name: str) -> Path:
    """Train one of MODELS, and return its file."""
    from sklearn.compose import ColumnTransformer
    from sklearn.ensemble import RandomForestClassifier
    from sklearn.linear_model import LogisticRegression
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import OneHotEncoder, StandardScaler
    from xgboost import XGBClassifier

    folder.mkdir(parents=True, exist_ok=True)
    path, (features, labels) = folder / MODELS[name], training_set(100_000 if name.endswith("500") else 20_000)
    numbers = features[NUMBERS]
    if name == "xgb":
        XGBClassifier(n_estimators=100, max_depth=6).fit(numbers, labels).save_model(path)
    elif name == "xgb500":
        XGBClassifier(n_estimators=500, max_depth=8, learning_rate=0.05).fit(numbers, labels).save_model(path)
    elif name == "lgb500":
        from lightgbm import LGBMClassifier

        model = LGBMClassifier(n_estimators=500, num_leaves=63, learning_rate=0.05, verbose=-1)
        model.fit(numbers, labels).booster_.save_model(path)
    elif name == "cat500":
        from catboost import CatBoostClassifier

        CatBoostClassifier(500, verbose=0, allow_writing_files=False).fit(numbers, labels).save_model(path)
    elif name == "rf":
        joblib.dump(
            RandomForestClassifier(100, max_depth=12, random_state=0).fit(numbers[:5_000], labels[:5_000]), path
        )
    else:
        columns = ColumnTransformer([("numbers", StandardScaler(), NUMBERS), ("plan", OneHotEncoder(), ["plan"])])
        joblib.dump(make_pipeline(columns, LogisticRegression()).fit(features, labels), path)
    return path


def positive(path: Path, rows: pd.DataFrame) -> Any:
    """The probability of class 1, by the model's own library."""
    from bench.peers.tables_script import predictor

    predict, names = predictor(path, threads=1)
    return predict(rows[names] if path.suffix == ".joblib" else rows[names].to_numpy())
