"""What a skilled user writes instead of a job: Polars, and the library's fastest call on all cores.

python bench/peers/tables_script.py MODEL_FILE INPUT OUTPUT
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

NUMBERS = [f"f{i}" for i in range(20)]


def predictor(path: Path, threads: int) -> tuple[Callable[[Any], Any], list[str]]:
    """A function from rows to the probability of class 1, and its columns. It takes a DataFrame for
    a model of scikit-learn, and else an array. Only the model's own library is imported."""
    if path.suffix == ".ubj":
        import xgboost

        booster = xgboost.Booster({"nthread": threads}, model_file=path)
        return lambda rows: booster.inplace_predict(rows, validate_features=False), NUMBERS
    if path.suffix == ".txt":
        import lightgbm

        trees = lightgbm.Booster(model_file=path)
        return lambda rows: trees.predict(rows, num_threads=threads), NUMBERS
    if path.suffix == ".cbm":
        import catboost

        classifier = catboost.CatBoostClassifier().load_model(path)
        return lambda rows: classifier.predict_proba(rows, thread_count=threads)[:, 1], NUMBERS
    import joblib

    model = joblib.load(path)
    model.n_jobs = threads
    return lambda rows: model.predict_proba(rows)[:, 1], list(model.feature_names_in_)


def main(model: Path, source: Path, target: Path) -> None:
    import polars as pl

    predict, names = predictor(model, os.cpu_count() or 1)
    table = (pl.read_csv if source.suffix == ".csv" else pl.read_parquet)(source, columns=["id", *names])
    rows = table.select(names)
    positive = predict(rows.to_pandas() if model.suffix == ".joblib" else rows.to_numpy())
    scored = pl.DataFrame(
        {"id": table["id"], "label": (positive > 0.5).astype(int), "p0": 1 - positive, "p1": positive}
    )
    (scored.write_csv if target.suffix == ".csv" else scored.write_parquet)(target)


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
