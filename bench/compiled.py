"""The CPU time of a model's compiled form and of its library, by batch size, in one process.

    OMP_NUM_THREADS=1 OPENBLAS_NUM_THREADS=1 python bench/compiled.py

The models are those of tables_data.py, and LightGBM with its defaults. Both ways start from the
signature's arrays, and end with the label and the probabilities.
"""

from __future__ import annotations

import tempfile
import time
import timeit
from collections.abc import Callable
from functools import partial
from pathlib import Path

import joblib
import tables_data
from lightgbm import LGBMClassifier

from idunno.inputs.common.rows import Origin
from idunno.models.kinds.interface import Setup
from idunno.runner.adapters.batches import batch_of
from idunno.runtimes.boosters.load import load_xgboost
from idunno.runtimes.sklearn.load import load
from idunno.runtimes.tabular.predictor import TablePredictor

SIZES = (1, 16, 65_536)


def call_s(call: Callable[[], object]) -> float:
    number = max(1, int(0.05 / timeit.timeit(call, number=1)))
    return min(timeit.repeat(call, timer=time.process_time, number=number, repeat=3)) / number


def compiled(predictor: TablePredictor, arrays: object) -> object:
    return predictor.fast(predictor.restore(predictor.inputs, arrays, Origin()))


def by_library(predictor: TablePredictor, arrays: object) -> object:
    restored = predictor.restore(predictor.inputs, arrays, Origin())
    return predictor.predict(batch_of(predictor.form, predictor.inputs, restored))


def main(folder: Path) -> None:
    files = [tables_data.make(folder, name).name for name in ("xgb", "rf", "lr")]
    features, labels = tables_data.training_set()
    joblib.dump(LGBMClassifier(verbose=-1).fit(features[tables_data.NUMBERS], labels), folder / "lgbm.joblib")
    rows = tables_data.table(max(SIZES))
    print("microseconds a row, compiled / library, in batches of", *SIZES)
    for name in (*files, "lgbm.joblib"):
        predictor, cells = (load_xgboost if name.endswith(".ubj") else load)(Setup(folder, folder / name)), []
        for size in SIZES:
            arrays = {
                one.name: rows[list(one.columns) or one.name][:size].to_numpy().copy() for one in predictor.inputs
            }
            times_s = [call_s(partial(call, predictor, arrays)) for call in (compiled, by_library)]
            cells.append(" / ".join(f"{one / size * 1e6:.1f}" for one in times_s))
        print(name, *cells, sep=" | ")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary))
