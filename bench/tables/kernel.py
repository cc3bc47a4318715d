"""Tree models in idunno, in their own libraries, and in oneDAL, YDF and lleaves.

    python -m bench tables kernel [--keep DIR] [--models NAME ...] [--rows 65536] [--rounds 5]

It measures CPU time on one thread, from columns to probabilities. lleaves compiles for some
minutes, unless DIR has its code from an earlier run. It needs:

    pip install -e . catboost lightgbm pandas scikit-learn xgboost-cpu \\
        scikit-learn-intelex treelite ydf lleaves 'llvmlite<0.45'

idunno runs as in a model process, on the arrays of its signature; a classifier also gives labels.
Each other contestant gets a finished matrix, in the type, order and configuration that is fastest
for it at each batch size. All take turns in each round, and the median round counts.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import statistics
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1", MKL_NUM_THREADS="1")  # read on import

import joblib
import numpy as np
import pandas as pd

from bench.peers import tables_script
from bench.support import tables_data
from idunno.inputs.tensors.feeds import Group
from idunno.runner.load import load_model
from idunno.runtimes.trees import library

KINDS = {".ubj": "xgboost", ".txt": "lightgbm", ".cbm": "catboost", ".joblib": "sklearn"}
MODELS = ("xgb500", "lgb500", "rf", "cat500")
SMALL_SIZES = (1, 16)
TURN_S = 0.1
"""A contestant repeats its call for at least this long."""
TRIAL_ROWS = 8_192
"""The most rows on which a contestant's options are compared."""
MEAN_DIFFERENCE_MAX = 1e-4
"""Rounded inputs or thresholds send a few rows to another leaf. A larger mean is another model."""


class Unsupported(Exception):
    """A peer cannot load the model."""


class Option(NamedTuple):
    """One way to call a contestant."""

    description: str
    prepare: Callable[[pd.DataFrame], Any]
    """Makes its input, which is not timed."""
    predict: Callable[[Any], np.ndarray]
    """Returns the probability of class 1."""


class Result(NamedTuple):
    call_s: float
    difference: float
    description: str


def matrix(rows: pd.DataFrame, dtype: str, order: str) -> np.ndarray:
    return np.array(rows, dtype, order=order)


def layouts(predict: Callable[[Any], Any], note: str = "", dtypes=("float32", "float64")) -> list[Option]:
    return [
        Option(f"{dtype} by {axis}{note}", partial(matrix, dtype=dtype, order=order), predict)
        for dtype in dtypes
        for order, axis in (("C", "rows"), ("F", "columns"))
    ]


def with_idunno(path: Path, variant: str = "") -> list[Option]:
    os.environ["IDUNNO_KERNEL"] = variant
    model = load_model(KINDS[path.suffix], str(path.parent), threads=1)
    inputs, context = model.signature.inputs, model.context()

    def prepare(rows: pd.DataFrame) -> Group:
        arrays = {spec.name: matrix(rows[list(spec.columns) or spec.name], spec.type, "C") for spec in inputs}
        return Group(range(len(rows)), arrays, {})

    def predict(rows: Group) -> np.ndarray:
        columns = model.run(rows, context).columns
        if "probabilities" in columns:
            return columns["probabilities"][:, 1]
        (positive,) = columns.values()  # of a booster that was saved without its classes
        return positive

    return [Option(f"{inputs[0].type} by {'rows' if len(inputs) == 1 else 'columns'}", prepare, predict)]


def with_library(path: Path) -> list[Option]:
    return layouts(tables_script.predictor(path, threads=1)[0])


def with_onedal(path: Path) -> list[Option]:
    import catboost
    import daal4py
    import lightgbm
    import treelite
    import xgboost

    daal4py.daalinit(1)
    load = {
        ".ubj": lambda: xgboost.Booster(model_file=path),
        ".txt": lambda: lightgbm.Booster(model_file=path),
        ".cbm": lambda: catboost.CatBoostClassifier().load_model(path),
        ".joblib": lambda: treelite.sklearn.import_model(joblib.load(path)),
    }
    model = daal4py.mb.convert_model(load[path.suffix]())
    # A forest becomes a regression on the probability.
    return layouts(model.predict if model.is_regressor_ else lambda rows: model.predict_proba(rows)[:, 1])


def with_ydf(path: Path) -> list[Option]:
    if path.suffix != ".joblib":
        raise Unsupported("it imports only models of scikit-learn and TensorFlow")
    import ydf

    ydf.verbose(0)
    # Its importer lets the trees vote, so they move into a forest that averages them.
    learner = ydf.RandomForestLearner(label="label", num_trees=0, winner_take_all=False)
    converted = learner.train({"label": ["0", "1"], "features": np.zeros((2, len(tables_data.NUMBERS)))})
    for tree in ydf.from_sklearn(joblib.load(path)).iter_trees():
        impute_zero(tree.root)
        converted.add_tree(tree)
    options = []
    for engine in converted.list_compatible_engines():
        model = ydf.deserialize_model(converted.serialize())
        model.force_engine(engine)
        options += layouts(lambda rows, model=model: model.predict({"features": rows}, num_threads=1), f", {engine}")
    return options


def impute_zero(node: Any) -> None:
    """YDF's fastest engine takes only trees in which missing values go where the mean does."""
    if not node.is_leaf:
        node.condition.missing = bool(node.condition.threshold <= 0)
        impute_zero(node.pos_child)
        impute_zero(node.neg_child)


def with_lleaves(path: Path) -> list[Option]:
    if path.suffix != ".txt":
        raise Unsupported("it compiles only models of LightGBM")
    import lleaves

    digest, options = hashlib.sha256(path.read_bytes()).hexdigest()[:16], []
    for dtype in ("float32", "float64"):
        for block in (16, 34):  # trees whose code shares the instruction cache; 34 is its default
            model, cache = lleaves.Model(str(path)), path.parents[1] / f"lleaves-{digest}-{dtype}-{block}.o"
            model.compile(cache, fblocksize=block, fcodemodel="small", use_fp64=dtype == "float64")
            options += layouts(partial(model.predict, n_jobs=1), f", blocks of {block} trees", [dtype])
    return options


def contestants() -> dict[str, Callable[[Path], list[Option]]]:
    try:
        variants = library.load().variants().decode().split()
    except library.Missing as missing:
        print(missing)
        variants = []
    return {
        "idunno": with_idunno,
        **{variant: partial(with_idunno, variant=variant) for variant in variants},
        "library": with_library,
        "oneDAL": with_onedal,
        "YDF": with_ydf,
        "lleaves": with_lleaves,
    }


def call_s(option: Option, prepared: Any, turn_s: float = TURN_S) -> float:
    began_s, calls, taken_s = time.process_time(), 0, 0.0
    while taken_s < turn_s:
        repeats = max(1, calls // 2)  # reading the clock takes as long as a small call
        for _ in range(repeats):
            option.predict(prepared)
        calls += repeats
        taken_s = time.process_time() - began_s
    return taken_s / calls


def fastest(options: list[Option], rows: pd.DataFrame) -> Option:
    if len(options) == 1:
        return options[0]

    def trial_s(option: Option) -> float:
        prepared = option.prepare(rows[:TRIAL_ROWS])
        return min(call_s(option, prepared, TURN_S / 5) for _ in range(3))

    return min(options, key=trial_s)


def compare(
    loaded: dict[str, list[Option]], rows: pd.DataFrame, expected: np.ndarray, rounds: int
) -> dict[str, Result]:
    chosen = {name: fastest(options, rows) for name, options in loaded.items()}
    inputs = {name: option.prepare(rows) for name, option in chosen.items()}
    differences = {name: np.abs(option.predict(inputs[name]) - expected) for name, option in chosen.items()}
    if wrong := [name for name, values in differences.items() if not values.mean() <= MEAN_DIFFERENCE_MAX]:
        sys.exit(f"the outputs of {', '.join(wrong)} are not those of the library")
    times_s = [{name: call_s(option, inputs[name]) for name, option in chosen.items()} for _ in range(rounds)]
    return {
        name: Result(statistics.median(turns[name] for turns in times_s), differences[name].max(), option.description)
        for name, option in chosen.items()
    }


def print_table(
    title: str, names: list[str], lines: dict[str, dict[str, Result]], cell: Callable[[Result, Result], str]
) -> None:
    """`cell` takes a contestant's result, and idunno's."""
    print(f"\n{title}\n\n| model | {' | '.join(names)} |\n|{' --- |' * (len(names) + 1)}")
    for label, results in lines.items():
        cells = (cell(results[name], results["idunno"]) if name in results else "-" for name in names)
        print(f"| {label} | {' | '.join(cells)} |")


def main(folder: Path, models: list[str], size: int, rounds: int) -> None:
    warnings.filterwarnings("ignore", "X does not have valid feature names")
    warnings.filterwarnings("ignore", "Attempting to convert classification model")
    rows, loaders = tables_data.table(size)[tables_data.NUMBERS], contestants()
    large, small, absent = {}, {}, []
    for model in models:
        path = folder / model / tables_data.MODELS[model]
        if not path.exists():
            tables_data.make(path.parent, model)
        loaded = {}
        for name, load in loaders.items():
            try:
                loaded[name] = load(path)
            except (Unsupported, ModuleNotFoundError) as error:
                absent.append(f"- {name} does not run {model}: {error}")
        expected = tables_data.positive(path, rows)
        large[model] = compare(loaded, rows, expected, rounds)
        for count in SMALL_SIZES:
            small[f"{model}, {count}"] = compare(loaded, rows[:count], expected[:count], rounds)

    names = list(loaders)
    print_table(
        f"Rows/s in calls of {size:,} rows (how many times as fast idunno is)",
        names,
        large,
        lambda result, ours: f"{size / result.call_s:,.0f} ({result.call_s / ours.call_s:.2f})",
    )
    print("", *absent, sep="\n")
    print_table(
        "Microseconds for a call of so many rows (how many times as fast idunno is)",
        names,
        small,
        lambda result, ours: f"{result.call_s * 1e6:,.0f} ({result.call_s / ours.call_s:.2f})",
    )
    print_table(
        "The largest difference from the library on float64, and the input, in the large calls",
        names,
        large,
        lambda result, _: f"{result.difference:.1g}; {result.description}",
    )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--models", nargs="+", choices=(*MODELS, "xgb"), default=MODELS)
    parser.add_argument("--rows", type=int, default=65_536)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--keep", type=Path, help="a folder for the models and the code of lleaves, for later runs")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        main((arguments.keep or Path(temporary)).absolute(), arguments.models, arguments.rows, arguments.rounds)
