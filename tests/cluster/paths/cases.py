"""The tables of the path matrix, their models, and the outputs that these give without idunno."""

from __future__ import annotations

import runpy
from dataclasses import dataclass
from datetime import date, datetime
from math import inf, nan
from pathlib import Path

import numpy as np
import pandas as pd
import pyarrow as pa

KEPT = "Label"
"""The key of each table. It differs only by case from an output of the classifier."""
KEYS = [2**53 + 1 + row for row in range(6)]


@dataclass(frozen=True)
class Case:
    """A model, its input, and its outputs for the rows that are not in `bad_rows`."""

    name: str
    model: Path
    rows: pd.DataFrame
    expected: pa.Table
    bad_rows: tuple[int, ...] = ()

    @property
    def keyed_rows(self):
        return self.rows.assign(**{KEPT: KEYS})


def trees(folder):
    """A LightGBM classifier that tells infinity from a missing value, and has categories."""
    import joblib
    import lightgbm

    rows = pd.DataFrame(
        {
            "ratio": [inf, -inf, nan, 0.5, 2.5, nan],
            "small": np.array([0.1, 0.7, 0.1, nan, 0.3, 0.3], np.float32),
            "plan": pd.Categorical(["pro", "free", None, "team", "pro", "free"], ["team", "pro", "free"]),
        }
    )
    random = np.random.default_rng(0)
    training = pd.DataFrame({name: column.array.take(random.integers(6, size=400)) for name, column in rows.items()})
    risk = 0.4 * (training.ratio.abs() > 2) + 0.3 * (training.small > 0.2) + 0.3 * (training.plan == "pro")
    model = lightgbm.LGBMClassifier(n_estimators=10, n_jobs=1, verbose=-1)
    model.fit(training, np.where(random.random(400) < risk, "yes", "no"))
    joblib.dump(model, folder / "trees.joblib")
    no, yes = model.predict_proba(rows).T
    expected = pa.table({"label": model.predict(rows), "probability_no": no, "probability_yes": yes})
    return Case("trees", folder / "trees.joblib", rows, expected)


def of_code(folder, name, outputs, rows, bad_rows=()):
    """The case of a Python model whose output columns are the expression `outputs`."""
    path = folder / f"{name}.py"
    path.write_text(f"import pandas as pd\ndef predict(batch: pd.DataFrame):\n    return pd.DataFrame({outputs})\n")
    path.with_suffix(".toml").write_text("batch = true\n")
    rows = pd.DataFrame(rows)
    expected = runpy.run_path(str(path))["predict"](rows.drop(index=list(bad_rows)))
    return Case(name, path, rows, pa.Table.from_pandas(expected, preserve_index=False), bad_rows)


def numbers(folder):
    """Numbers that JSON or a float would change, as inputs and as outputs."""
    rows = {
        "x": [inf, -inf, nan, 0.1, 1e300, 2.0],
        "small": np.array([0.1, 0.7, 3e38, nan, 1e-30, 2], np.float32),
        "large": [2**53 + 1, 2**63 - 1, -(2**62) - 1, 0, 7, -1],
    }
    outputs = """{
        "twice": batch.x.astype(float) * 2,
        "is_positive": batch.x.astype(float) > 0,
        "half": batch.small.astype("float32") / 2,
        "previous": batch.large - 1,
    }"""
    return of_code(folder, "numbers", outputs, rows)


def texts(folder):
    """Dates, times, and strings that look like other types, each with a missing value."""
    rows = {
        "day": [date(2024, 2, 29), date(1969, 12, 31), None, date(2000, 1, 1), date(2038, 1, 20), date(2024, 3, 1)],
        "time": [None, *(datetime(2024, 3, 31, hour, 30, 0, 250) for hour in range(5))],
        "code": ["007", "1e3", "NaN", None, "true", 'é, "b"'],
    }
    outputs = """{
        "month": pd.to_datetime(batch.day).dt.strftime("%Y/%m"),
        "clock": pd.to_datetime(batch.time).dt.strftime("%H:%M %f"),
        "same": batch.code,
    }"""
    return of_code(folder, "texts", outputs, rows)


def clashes(folder):
    """Rows on which the model raises, and outputs with the names of idunno's own columns."""
    outputs = """{
        "Error": [8 / x for x in batch.x.tolist()],
        "QUERY": batch.x + 1,
        "Model_Version": batch.x + 2,
        "score": batch.x + 3,
        "Score": batch.x + 4,
    }"""
    return of_code(folder, "clashes", outputs, {"x": [1, 0, 2, 4, 16, 0]}, bad_rows=(1, 5))


def dtypes(folder):
    """A model that works only with its columns' own types, which a JSON message does not have."""
    times = pd.Series([None, *(datetime(2024, 3, 31, hour) for hour in range(5))])
    rows = {
        "small": np.arange(6, dtype=np.float32),
        "large": pd.array([None, *KEYS[1:]], "Int64"),
        "time": times,
        "zoned": times.dt.tz_localize("UTC").dt.tz_convert("Europe/Berlin"),
        "plan": pd.Categorical(["pro", "free", None, "team", "pro", "free"], ["team", "pro", "free"]),
    }
    outputs = """{
        "third": batch.small / 3,
        "previous": batch.large - 1,
        "hour": batch.time.dt.strftime("%H"),
        "local_hour": batch.zoned.dt.strftime("%H"),
        "code": batch.plan.cat.codes.astype("int64"),
    }"""
    return of_code(folder, "dtypes", outputs, rows)


CASES = {make.__name__: make for make in (trees, numbers, texts, clashes, dtypes)}
