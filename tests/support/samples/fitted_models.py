"""Draws a table, and fits a booster or forest on it, bare or inside a wrapper."""

from __future__ import annotations

import json
import math
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

ROWS = 240
BOOSTERS = ("xgboost", "lightgbm", "catboost", "histogram")
FORESTS = ("forest", "extra trees", "gradient boosting")
WRAPPERS = (
    *("bare", "file", "encoded", "passthrough", "calibrated", "search", "voting", "stacking", "one versus rest"),
    *("mlflow", "mlflow signature"),
)
NUMBERS = ("float32", "float64", "count", "flag")
CATEGORIES = ("word", "code", "large id", "small id", "unordered", "ordered", "ordered number")
_ROUND_IDS = ("encoded", "voting", "stacking", "mlflow signature")
"""Beside a null, scikit-learn and MLflow themselves make floats of integers."""
_VALUES = {
    "word": ["gold", "silver", "NA", ""],
    "code": ["1.1", "1.10", "2", "007"],
    "large id": [2**53 + n for n in range(4)],
    "small id": [30, 10, 20],
    "unordered": ["Oslo", "Lima", "Pune"],
    "ordered": ["small", "medium", "large"],
    "ordered number": [100, 200, 400],
}


@dataclass
class Case:
    path: Path
    table: Any
    """In the types of the training."""
    model: Any
    outputs: Any
    """The library's outputs for a table, as idunno names them."""
    shows_float32: bool


def draw_table(random, estimator, wrapper):
    """Also returns a score that depends on all columns."""
    import pandas as pd

    kinds = [*random.choice(NUMBERS, 3, replace=False), *random.choice(CATEGORIES, 4, replace=False)]
    table, score = pd.DataFrame(), np.zeros(ROWS)
    for kind in map(str, random.permutation(kinds)):
        is_null = random.random(ROWS) < random.choice([0, 0.15])
        if kind in NUMBERS:
            steps = random.integers(0, {"count": 3, "flag": 2}.get(kind, 40), ROWS)
            score += steps / steps.max() * 2
            if kind.startswith("float"):
                table[kind] = np.where(is_null, np.nan, steps / 10).astype(kind)
            else:
                table[kind] = steps.astype(bool if kind == "flag" else int)
            continue
        values = _VALUES[kind]
        is_null |= (kind == "word") & (random.random(ROWS) < 0.15)  # so that "" is never alone
        codes = np.where(is_null & (estimator != "catboost"), -1, random.integers(0, len(values), ROWS))
        if kind == "large id" and (estimator not in ("xgboost", "lightgbm") or wrapper in _ROUND_IDS):
            codes = np.abs(codes)
        score += random.permutation(5)[codes] / 2
        table[kind] = pd.Categorical.from_codes(codes, values, ordered=kind.startswith("ordered"))
        if kind in ("word", "code", "large id") and estimator not in ("xgboost", "lightgbm"):
            table[kind] = table[kind].astype(int if kind == "large id" else object)
    return table, score + random.normal(size=ROWS) / 4


def estimator_of(name, categories, *, is_classifier):
    task = "Classifier" if is_classifier else "Regressor"
    if name == "xgboost":
        import xgboost

        return getattr(xgboost, f"XGB{task}")(n_estimators=8, enable_categorical=True, n_jobs=1)
    if name == "lightgbm":
        import lightgbm

        small = {"min_child_samples": 3, "min_data_per_group": 3, "cat_smooth": 1}
        return getattr(lightgbm, f"LGBM{task}")(n_estimators=8, n_jobs=1, verbose=-1, **small)
    if name == "catboost":
        import catboost

        quiet = {"verbose": 0, "thread_count": 1, "allow_writing_files": False}
        return getattr(catboost, f"CatBoost{task}")(12, cat_features=tuple(categories) or None, **quiet)
    from sklearn import ensemble

    if name == "histogram":
        settings = {"categorical_features": categories or None, "max_iter": 8, "min_samples_leaf": 3}
        return getattr(ensemble, f"HistGradientBoosting{task}")(**settings)
    prefix = {"forest": "RandomForest", "extra trees": "ExtraTrees", "gradient boosting": "GradientBoosting"}[name]
    return getattr(ensemble, prefix + task)(n_estimators=5, max_depth=6, random_state=0)


def draw(folder: Path, estimator: str, wrapper: str, seed: int) -> Case:
    import joblib
    from sklearn import ensemble, preprocessing
    from sklearn.calibration import CalibratedClassifierCV
    from sklearn.compose import make_column_transformer
    from sklearn.impute import SimpleImputer
    from sklearn.linear_model import LogisticRegression, Ridge
    from sklearn.model_selection import GridSearchCV
    from sklearn.multiclass import OneVsRestClassifier
    from sklearn.pipeline import make_pipeline

    random = np.random.default_rng([seed, (BOOSTERS + FORESTS).index(estimator), WRAPPERS.index(wrapper)])
    table, score = draw_table(random, estimator, wrapper)
    is_classifier = wrapper in ("calibrated", "one versus rest") or bool(random.integers(2))
    target = np.digitize(score, np.quantile(score, [0.4, 0.7][: random.integers(1, 3)])) if is_classifier else score
    categories = [name for name in table if name in CATEGORIES]
    floats = [name for name in table if name.startswith("float")]
    others = [name for name in table if name in ("count", "flag")]
    scaler = str(random.choice(["StandardScaler", "MinMaxScaler", "RobustScaler"]))

    def scaled(*, imputes):
        fill = [SimpleImputer(strategy="median")] if imputes else []
        return [(make_pipeline(*fill, getattr(preprocessing, scaler)()), [name]) for name in floats]

    def encoded(last):
        words = preprocessing.OneHotEncoder(handle_unknown="ignore", sparse_output=False)
        parts = [*scaled(imputes=True), (words, categories), ("passthrough", others)]
        return make_pipeline(make_column_transformer(*parts), last)

    is_encoded = wrapper == "encoded" or estimator in FORESTS
    model = estimator_of(estimator, [] if is_encoded else categories, is_classifier=is_classifier)
    if is_encoded:
        model = encoded(model)
    elif wrapper == "passthrough":
        first = make_column_transformer(
            *scaled(imputes=False), remainder="passthrough", verbose_feature_names_out=False
        )
        model = make_pipeline(first.set_output(transform="pandas"), model)
    task = "Classifier" if is_classifier else "Regressor"
    members = [("trees", model), ("other", encoded(LogisticRegression() if is_classifier else Ridge()))]
    model = {
        "calibrated": lambda: CalibratedClassifierCV(model, cv=2),
        "search": lambda: GridSearchCV(model, {}, cv=2),
        "voting": lambda: getattr(ensemble, f"Voting{task}")(members, **({"voting": "soft"} if is_classifier else {})),
        "stacking": lambda: getattr(ensemble, f"Stacking{task}")(members, cv=2),
        "one versus rest": lambda: OneVsRestClassifier(model),
    }.get(wrapper, lambda: model)()
    model.fit(table, target)

    outputs, path = model.predict_proba if is_classifier else model.predict, folder / "model.joblib"
    if wrapper == "file":
        path = folder / {"xgboost": "model.ubj", "lightgbm": "model.txt", "catboost": "model.cbm"}[estimator]
        getattr(model, "booster_", model).save_model(path)
        outputs = model.booster_.predict if estimator == "lightgbm" else outputs
    elif wrapper.startswith("mlflow"):
        path, outputs = folder / "model", model.predict
        _save_for_mlflow(model, estimator, path, table if wrapper == "mlflow signature" else None)
    else:
        joblib.dump(model, path)
    hides_float32 = scaler == "StandardScaler" if wrapper == "passthrough" else estimator == "histogram"
    is_declared = is_encoded or wrapper in ("voting", "stacking", "mlflow signature")
    return Case(path, table, model, outputs, is_declared or not hides_float32)


def _save_for_mlflow(model, estimator, path, table):
    import mlflow
    from mlflow.types import ColSpec, Schema

    def spec(name):
        cells = table[name].dropna().tolist()
        kind = {str: "string", int: "long", bool: "boolean", float: "float" if name == "float32" else "double"}
        held = float if type(cells[0]) is int and len(cells) < len(table) else type(cells[0])
        return ColSpec(kind[held], name, required=len(cells) == len(table) or held is float)

    signature = False if table is None else mlflow.models.ModelSignature(Schema(list(map(spec, table))))
    flavor = getattr(mlflow, estimator if estimator in ("xgboost", "lightgbm", "catboost") else "sklearn")
    pickled = {"serialization_format": "cloudpickle"} if flavor in (mlflow.sklearn, mlflow.lightgbm) else {}
    flavor.save_model(model, path, signature=signature, pip_requirements=["mlflow"], **pickled)


def records_of(table) -> list[dict]:
    """As people write them: 0.1 for a float32, exact integers, and null."""

    def cell(value, kind):
        if isinstance(value, float):
            return None if math.isnan(value) else float(str(np.float32(value))) if kind == "float32" else value
        return value

    columns = {name: [cell(value, name) for value in table[name].tolist()] for name in table}
    return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]


def files_of(table) -> dict[str, bytes]:
    """The table by format."""
    import pyarrow
    import pyarrow.parquet

    records, parquet = records_of(table), pyarrow.BufferOutputStream()
    # As Spark or Polars write it: pandas would read integers with nulls as floats.
    pyarrow.parquet.write_table(pyarrow.Table.from_pandas(table).replace_schema_metadata(), parquet)
    lines = [list(table), *(["" if cell is None else str(cell) for cell in row.values()] for row in records)]
    return {
        "csv": "".join(",".join(cells) + "\n" for cells in lines).encode(),
        "json": json.dumps(records).encode(),
        "jsonl": "\n".join(map(json.dumps, records)).encode(),
        "parquet": parquet.getvalue().to_pybytes(),
    }
