"""One row to many kinds of table models, against the same model with `accelerate = false`.

    python -m bench tables one_row [--only WORD ...] [--seconds 0.6] [--pairs 4] [--rows 1]
                                   [--cpu | --node PORT]

The models are chosen to be hard on acceleration: tiny, wide, not compiled, loaded or fitted again
for each request, or given rows that their compiled form declines. Each is a model file, or is
called by a model.py.

Each side is a fork of this process that loads the model as a worker does, and answers JSON requests
with the runner's code. There is no gateway, whose time both sides would share, so ratios are
further from 1 than on a node. Both sides warm up for 0.8 s, in which the model is compiled. Then
they take turns of 5 ms on one core. The ratio is that of their total times, so it includes
comparisons, timed rounds and any further compiling. Processes differ by a few percent, so a ratio
within 20 % of 1 is the median of several pairs, which start in alternating order. Responses must
be equal. In the control both sides have `accelerate = false`, so it shows the noise.

--cpu measures CPU time instead, for a busy machine. --node deploys both sides on a real node, which
takes 10 s for each pair, and sends the requests over one HTTP connection. Without it, all models
take about two minutes. It needs scikit-learn, pandas, XGBoost, LightGBM and CatBoost.
"""

from __future__ import annotations

import argparse
import gc
import http.client
import itertools
import json
import multiprocessing
import os
import pickle
import re
import statistics
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NamedTuple

os.environ.update(OMP_NUM_THREADS="1", OPENBLAS_NUM_THREADS="1")  # before the imports: threads do not survive a fork

import catboost
import lightgbm
import numpy as np
import pandas as pd
import xgboost
from sklearn import compose, decomposition, ensemble, linear_model, naive_bayes, neighbors, preprocessing, svm, tree
from sklearn.feature_extraction import DictVectorizer
from sklearn.pipeline import make_pipeline

from bench.support.online_load import HttpCluster
from idunno.ipc.inference import BodyRequest
from idunno.models.kinds import find_model
from idunno.runner.load import load_model
from idunno.runner.main import GC_THRESHOLD
from idunno.runner.requests import BatchRunner

WARM_UP_S = 0.8
TURN_S = 0.005
ANSWER_S = 120
CLOSE = 1.2
BODIES = 16
CONTROL = "control"
DEPLOYS = itertools.count(1)
MODEL_PY = """
import pathlib, pickle
import numpy as np, pandas as pd, xgboost
def read(): return pickle.loads(pathlib.Path(__file__).with_name("model.pkl").read_bytes())
def array(batch): return np.array([list(row.values()) for row in batch])
model, train = read(), np.random.default_rng(0).normal(size=(20, 4))
def predict(batch: list[dict]):
    assert all(batch), "LightGBM would print an error for the empty row of a deploy"
    return {}
"""
ARRAY = "model.predict(array(batch))"
FRAME = "model.predict(pd.DataFrame(batch))"


class Case(NamedTuple):
    name: str
    model: Any
    table: pd.DataFrame
    call: str = ""
    """What the model.py returns. "": the model is deployed as a file."""


def table_of(width: int) -> pd.DataFrame:
    return pd.DataFrame(np.random.default_rng(0).normal(size=(200, width)).round(3)).add_prefix("x")


def scaled_again(rows: Any) -> Any:
    """A step that fits a scaler in each call."""
    return preprocessing.MaxAbsScaler().fit(np.eye(4)).transform(np.asarray(rows))


def cases() -> Iterator[Case]:
    small, wide = table_of(4), table_of(1_000)
    x, y = small.to_numpy(), (small.x0 + small.x1 > 0).to_numpy(int)

    def booster(rows: Any) -> Any:
        return lightgbm.train({"objective": "binary", "verbose": -1}, lightgbm.Dataset(rows, y), 3)

    linear, stump = linear_model.LinearRegression().fit(x, y), tree.DecisionTreeRegressor(max_depth=2).fit(x, y)
    forest = ensemble.RandomForestClassifier(30, random_state=0).fit(x, y)
    cat = catboost.CatBoostRegressor(3, verbose=0, thread_count=1, allow_writing_files=False).fit(x, y)
    scaled_svc = make_pipeline(preprocessing.StandardScaler(), decomposition.PCA(2), svm.SVC()).fit(x, y)
    yield Case(CONTROL, linear, small, ARRAY)
    for name, model, table, call in (
        ("linear", linear, small, ARRAY),
        ("tiny tree", stump, small, ARRAY),
        ("tiny LightGBM", booster(x), small, ARRAY),
        ("tiny CatBoost", cat, small, ARRAY),
        ("tiny XGBoost", xgboost.train({}, xgboost.DMatrix(x, y), 3), small, "model.inplace_predict(array(batch))"),
        ("wide LightGBM", booster(wide.to_numpy()), wide, ARRAY),
        ("wide frame, LightGBM", booster(wide), wide, FRAME),
        ("wide frame, logistic", linear_model.LogisticRegression().fit(wide, y), wide, FRAME),
        ("naive Bayes", naive_bayes.GaussianNB().fit(x, y), small, ARRAY),
    ):
        yield Case(f"{name}, file", model, table)
        yield Case(name, model, table, call)
    yield Case("forest", forest, small, ARRAY)
    yield Case("AdaBoost", ensemble.AdaBoostClassifier(n_estimators=10).fit(x, y), small, ARRAY)
    yield Case("SVC", svm.SVC().fit(x, y), small, ARRAY)
    yield Case("neighbours", neighbors.KNeighborsClassifier().fit(x, y), small, ARRAY)
    yield Case("scaler, PCA and SVC, file", scaled_svc, small)
    columns = compose.make_column_transformer((preprocessing.Normalizer(), [0, 1]), remainder="passthrough")
    yield Case("columns without a form", make_pipeline(columns, svm.SVC()).fit(small, y), small, FRAME)
    yield Case("dicts", DictVectorizer(sparse=False).fit(small.to_dict("records")), small, "model.transform(batch)")
    matrix = "model.predict(xgboost.DMatrix(array(batch)))"
    yield Case("DMatrix", xgboost.train({}, xgboost.DMatrix(x, y), 3), small, matrix)
    yield Case("declined values", linear, small, "model.predict(array(batch) * 1e50)")
    yield Case("unsupported type", stump, small, "model.predict(array(batch).astype('float16'))")
    yield Case("other arguments", booster(x), small, "model.predict(array(batch), raw_score=True)")
    for name, model in (("linear", linear), ("pipeline", scaled_svc), ("forest", forest), ("LightGBM", booster(x))):
        yield Case(f"reloaded {name}", model, small, "read().predict(array(batch))")
    for name, model in (("linear", linear), ("forest", ensemble.RandomForestRegressor(3, random_state=0))):
        yield Case(f"refitted {name}", model, small, "model.fit(train, train[:, 0]).predict(array(batch))")
    refitting = make_pipeline(preprocessing.FunctionTransformer(scaled_again), svm.SVC()).fit(x, y)
    yield Case("refitted step, file", refitting, small)


def write_model(case: Case, folder: Path, accelerate: bool) -> None:
    (folder / "model.pkl").write_bytes(pickle.dumps(case.model))
    (folder / "model.toml").write_text(f"accelerate = {json.dumps(accelerate)}\n")
    (folder / "requirements.txt").touch()
    if case.call:
        (folder / "model.py").write_text(MODEL_PY.format(case.call))


def kind_of(folder: Path) -> str:
    """The model's kind. It adds the files that a deploy would."""
    found = find_model(folder, "", None)
    for file in found.files:
        if file.path is None:
            (folder / file.name).write_bytes(file.content)
    return found.runtime


def turn(
    answer: Callable[[bytes], bytes], bodies: Iterator[bytes], seconds: float, clock: Callable[[], float]
) -> tuple[int, float]:
    """Send requests for so long. Returns their number and their time."""
    count, began_s = 0, clock()
    while (took_s := clock() - began_s) < seconds:
        answer(next(bodies))
        count += 1
    return count, took_s


def numbers_in(responses: list[bytes]) -> list[float]:
    return [float(number) for number in re.findall(rb"-?\d+(?:\.\d+)?(?:e[-+]?\d+)?", b" ".join(responses))]


def serve(kind: str, folder: Path, bodies: list[bytes], by_cpu: bool, parent: Connection) -> None:
    """Answer each duration with a turn's requests and time, and the final 0 with some responses."""
    model = load_model(kind, str(folder), 1, on_parts=lambda parts: None)
    runner, clock = BatchRunner(lambda: model), time.process_time if by_cpu else time.perf_counter

    def answer(body: bytes) -> bytes:
        request = BodyRequest(0, "json", [len(body)], tensors=False, left_s=ANSWER_S)
        response, parts = runner.run(request, memoryview(body), time.monotonic())
        assert not response.refused, response.refused
        return b"".join(parts)

    endless = itertools.cycle(bodies)
    while seconds := parent.recv():
        parent.send(turn(answer, endless, seconds, clock))
    parent.send(list(map(answer, bodies[:4])))


class Side:
    """A process with the model."""

    def __init__(self, kind: str, folder: Path, bodies: list[bytes], by_cpu: bool) -> None:
        self._pipe, end = multiprocessing.Pipe()
        arguments = kind, folder, bodies, by_cpu, end
        self._process = multiprocessing.get_context("fork").Process(target=serve, args=arguments, daemon=True)
        self._process.start()
        end.close()
        self._pipe.send(WARM_UP_S)
        self.requests, self.seconds = 0, 0.0

    def await_warm_up(self) -> None:
        self._answer()
        os.sched_setaffinity(self._process.pid or 0, [max(os.sched_getaffinity(0))])

    def _ask(self, seconds: float) -> Any:
        self._pipe.send(seconds)
        return self._answer()

    def _answer(self) -> Any:
        if not self._pipe.poll(ANSWER_S):
            raise TimeoutError("a model's process does not answer")
        return self._pipe.recv()

    def take_turn(self) -> None:
        requests, seconds = self._ask(TURN_S)
        self.requests += requests
        self.seconds += seconds

    def finish(self) -> list[bytes]:
        """End the process. Returns some responses."""
        responses: list[bytes] = self._ask(0)
        self._process.join(ANSWER_S)
        return responses


class Deployed:
    """The model on a node, with the methods of a Side."""

    def __init__(self, cluster: HttpCluster, name: str, folder: Path, bodies: list[bytes]) -> None:
        cluster.command("deploy", name, str(folder), timeout_s=ANSWER_S)
        self._cluster, self._name, self._bodies, self._endless = cluster, name, bodies, itertools.cycle(bodies)
        self._connection = http.client.HTTPConnection(cluster.address("n1"), timeout=ANSWER_S)
        self.requests, self.seconds = 0, 0.0

    def _answer(self, body: bytes) -> bytes:
        self._connection.request("POST", f"/models/{self._name}", body, {"Content-Type": "application/json"})
        response = self._connection.getresponse()
        assert response.status == 200, response.read()
        return response.read()

    def await_warm_up(self) -> None:
        turn(self._answer, self._endless, WARM_UP_S, time.perf_counter)

    def take_turn(self) -> None:
        requests, seconds = turn(self._answer, self._endless, 10 * TURN_S, time.perf_counter)
        self.requests += requests
        self.seconds += seconds

    def finish(self) -> list[bytes]:
        outputs = [json.loads(self._answer(body))["outputs"] for body in self._bodies[:4]]
        self._connection.close()
        self._cluster.command("undeploy", self._name, "--yes")
        return [json.dumps(outputs).encode()]


def bodies_of(case: Case, rows: int) -> list[bytes]:
    is_named = case.call or "frame" in case.name
    tables = (case.table.sample(rows, replace=True, random_state=seed) for seed in range(BODIES))
    return [table.to_json(orient="records" if is_named else "values").encode() for table in tables]


def measure(
    case: Case, root: Path, cluster: HttpCluster | None, options: argparse.Namespace
) -> Iterator[tuple[float, float]]:
    """For each pair, the seconds of a request with and without acceleration."""
    folders, bodies = [Path(tempfile.mkdtemp(dir=root)) for _ in range(2)], bodies_of(case, options.rows)
    write_model(case, folders[0], accelerate=case.name != CONTROL)
    write_model(case, folders[1], accelerate=False)
    kinds = {} if cluster else {folder: kind_of(folder) for folder in folders}

    def start(folder: Path) -> Side | Deployed:
        if cluster is None:
            return Side(kinds[folder], folder, bodies, options.cpu)
        return Deployed(cluster, f"model-{next(DEPLOYS)}", folder, bodies)

    for pair in range(options.pairs):
        step = -1 if pair % 2 else 1
        ours, plain = [start(folder) for folder in folders[::step]][::step]
        ours.await_warm_up()
        plain.await_warm_up()
        while ours.seconds + plain.seconds < options.seconds:
            for side in (ours, plain)[::step]:
                side.take_turn()
        np.testing.assert_allclose(numbers_in(ours.finish()), numbers_in(plain.finish()), rtol=1e-6)
        ours_s, plain_s = ours.seconds / ours.requests, plain.seconds / plain.requests
        yield ours_s, plain_s
        if not pair and not 1 / CLOSE < plain_s / ours_s < CLOSE:
            return


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", default=[""], metavar="WORD", help="the models with one in their name")
    parser.add_argument("--seconds", type=float, default=0.6, help="of each pair's turns")
    parser.add_argument("--pairs", type=int, default=4, help="an even number, so that each side starts first as often")
    parser.add_argument("--rows", type=int, default=1, help="in each request")
    parser.add_argument("--cpu", action="store_true")
    parser.add_argument("--node", type=int, metavar="PORT", help="the first of two")
    options = parser.parse_args()
    warnings.simplefilter("ignore")
    for module in ("in_place.accelerator", "sklearn.load"):  # once, and not in each fork
        import_module(f"idunno.plugins.runtimes.{module}")
    chosen = [case for case in cases() if any(word in case.name for word in options.only)]
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD)
    print("| Model | idunno | `accelerate = false` | Ratio |\n" + "| --- " * 4 + "|", flush=True)
    medians = {}
    with (
        tempfile.TemporaryDirectory() as root,
        HttpCluster(1, options.node) if options.node else nullcontext() as cluster,
    ):
        for case in chosen:
            pairs = list(measure(case, Path(root), cluster, options))
            ours_us, plain_us = (1e6 * statistics.median(side) for side in zip(*pairs, strict=True))
            ratios = [plain_s / ours_s for ours_s, plain_s in pairs]
            medians[case.name] = statistics.median(ratios)
            print(f"| {case.name} | {ours_us:,.0f} µs | {plain_us:,.0f} µs | {medians[case.name]:.3f} |", flush=True)
    worst = min(medians, key=medians.__getitem__)
    print(f"median {statistics.median(medians.values()):.2f}, worst {medians[worst]:.2f} ({worst})")


if __name__ == "__main__":
    main()
