"""Trains the models and writes their table: make.py FOLDER ROWS."""

import json
import pathlib
import sys
from importlib.metadata import version

import joblib
import numpy as np
import pandas as pd
from catboost import CatBoostClassifier
from lightgbm import LGBMClassifier
from sklearn.compose import ColumnTransformer
from sklearn.ensemble import HistGradientBoostingClassifier, RandomForestClassifier, StackingClassifier
from sklearn.feature_extraction.text import TfidfVectorizer
from sklearn.impute import SimpleImputer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder, StandardScaler, TargetEncoder
from xgboost import XGBClassifier

STEPS = """from sklearn.base import BaseEstimator, TransformerMixin
class Ratios(TransformerMixin, BaseEstimator):
    def fit(self, X, y=None): return self
    def transform(self, X): return X.assign(ratio=X.f0 / (1 + X.spend))
"""
FUNCTION = """import joblib, pandas as pd
def load(folder): return joblib.load(folder / "weights.joblib")
def predict(model, batch: pd.DataFrame):
    batch = batch.assign(ratio=batch.f0 / (1 + batch.spend))
    return model.predict_proba(batch)[:, 1]
"""
out = pathlib.Path(sys.argv[1])
out.mkdir(parents=True, exist_ok=True)
(out / "steps.py").write_text(STEPS)
sys.path.insert(0, str(out))
from steps import Ratios  # noqa: E402 - it was written just now

random, n = np.random.default_rng(0), int(sys.argv[2])
numbers, texts = [f"f{i}" for i in range(14)], ["plan", "city"]
rows = pd.DataFrame(random.normal(size=(n, 14)).round(4), columns=numbers)
rows["spend"] = random.exponential(50, n).round(2)
rows["plan"] = random.choice(["basic", "pro", "team"], n)
rows["city"] = random.choice([f"c{i}" for i in range(20)], n)
rows["note"] = [
    " ".join(words) for words in np.array([f"w{i}" for i in range(5000)])[random.zipf(1.3, (n, 12)) % 5000].tolist()
]
full = rows[:20_000]
X = full.drop(columns="note")
y = (X.f0 + X.f1 * X.f2 + (X.plan == "pro") + np.log1p(X.spend) / 4 + random.normal(size=len(X)) > 1).astype(int)


def prepare(*more, encoder=None):
    scaled = make_pipeline(SimpleImputer(), StandardScaler())
    return ColumnTransformer(
        [
            ("n", scaled, numbers),
            ("c", encoder or OneHotEncoder(handle_unknown="ignore", sparse_output=False), texts),
            *more,
        ]
    )


def boosted(trees=500):
    return LGBMClassifier(n_estimators=trees, num_leaves=63, learning_rate=0.05, verbose=-1)


ratio = ("r", "passthrough", ["ratio"])
members = [("a", boosted(300)), ("b", RandomForestClassifier(60, max_depth=10, max_samples=0.3))]
models = {
    "log-step": make_pipeline(prepare(("l", FunctionTransformer(np.log1p), ["spend"])), boosted()).fit(X, y),
    "own-step": make_pipeline(
        Ratios(), prepare(ratio), XGBClassifier(n_estimators=500, max_depth=8, learning_rate=0.05)
    ).fit(X, y),
    "target-encoder": make_pipeline(
        prepare(encoder=TargetEncoder()), HistGradientBoostingClassifier(max_iter=300, early_stopping=False)
    ).fit(X, y),
    "text": make_pipeline(prepare(("t", TfidfVectorizer(), "note")), LogisticRegression()).fit(full, y),
    "categories": CatBoostClassifier(300, cat_features=texts, verbose=0, allow_writing_files=False).fit(X, y),
    "stack": make_pipeline(prepare(), StackingClassifier(members, cv=2)).fit(X, y),
    "function": make_pipeline(prepare(ratio), boosted()).fit(Ratios().transform(X), y),
}
pins = "".join(
    f"{name}=={version(name)}\n" for name in ["scikit-learn", "pandas", "lightgbm", "xgboost-cpu", "catboost"]
)
for name, model in models.items():
    (out / name).mkdir(exist_ok=True)
    joblib.dump(model, out / name / ("weights.joblib" if name == "function" else "model.joblib"))
    (out / name / "requirements.txt").write_text(pins)
(out / "steps.py").rename(out / "own-step/steps.py")
(out / "function/model.py").write_text(FUNCTION)
(out / "function/model.toml").write_text("batch = true\n")
(out / "row.json").write_text(json.dumps(rows.iloc[0].to_dict()))
rows.reset_index(names="id").to_parquet(out / "rows.parquet")
