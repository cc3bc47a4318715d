"""What `idunno models NAME` says about the estimators that users' code calls."""

import pickle

import numpy as np
import pytest

from idunno.plugins.runtimes.in_place.accelerator import RELOADED
from tests.cluster.harness import Cluster, until
from tests.cluster.serving.support import post
from tests.support.python_models import write

pytestmark = pytest.mark.cluster
LOAD = """
import pathlib, pickle
import numpy as np
def read(): return pickle.loads(pathlib.Path(__file__).with_name("forest.pkl").read_bytes())
forest = read()
"""
MODEL = "def predict(batch: list[dict]): return forest.predict(np.array([[row['x'], 0.0] for row in batch]))"
APP = """
import fastapi
app = fastapi.FastAPI()
@app.post("/predict")
def predict(row: dict): return {"outputs": FOREST.predict(np.array([[row["x"], 0.0]])).tolist()}
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.mark.sampled_in_ci
@pytest.mark.parametrize(
    ("name", "file", "code", "shown"),
    [
        pytest.param("code", "model.py", MODEL, "predict: compiled", id="model.py"),
        pytest.param("app", "main.py", APP.replace("FOREST", "forest"), "predict: compiled", id="app"),
        pytest.param("reload", "main.py", APP.replace("FOREST", "read()"), RELOADED, id="app that reloads"),
    ],
)
def test_the_page_says_how_an_estimator_runs(cluster, tmp_path, name, file, code, shown):
    from sklearn.ensemble import RandomForestRegressor

    rows = np.random.default_rng(0).normal(size=(50, 2))
    forest = RandomForestRegressor(30, random_state=0).fit(rows, rows[:, 0])
    write(tmp_path, {file: LOAD + code, "forest.pkl": pickle.dumps(forest), "requirements.txt": ""})
    cluster.command("deploy", name, str(tmp_path), *(["--web", "main:app"] if file == "main.py" else []))
    address, expected = cluster.json("members")[0]["http"], forest.predict([[0.5, 0.0]]).tolist()
    path = f"/web/{name}/predict" if file == "main.py" else f"/models/{name}"

    def is_shown():
        for _ in range(50):
            assert post(address, path, {"x": 0.5}, {"content-type": "application/json"})["outputs"] == expected
        return shown in cluster.command("models", name).partition("\nexecution\n")[2]

    until(is_shown, shown)
    parts = {part["name"]: part for part in cluster.json("models", name)["parts"]}
    assert parts.keys() == {"RandomForestRegressor.predict", "other code"}
    assert bool(parts["RandomForestRegressor.predict"]["compiled_calls"]) == (name != "reload")


SLOW_APP = """
import asyncio, functools, pickle, time
import fastapi
class Model:
    def predict(self): ...
app, saved = fastapi.FastAPI(), pickle.dumps(Model())
once = functools.cache(lambda: pickle.loads(saved))
@app.post("/good")
async def good(): once(), await asyncio.sleep(0.06)
@app.post("/bad")
async def bad(): pickle.loads(saved), time.sleep(0.06)
@app.post("/holds")
async def holds_the_gil(): sum(range(8_000_000))
"""


def test_the_page_has_hints_also_without_acceleration(cluster, tmp_path):
    write(tmp_path, {"main.py": SLOW_APP, "model.toml": "accelerate = false", "requirements.txt": ""})
    cluster.command("deploy", "slow", str(tmp_path), "--web", "main:app")
    address = cluster.json("members")[0]["http"]

    def hints():
        return {(one["kind"], one["name"], one["file"], one["line"]) for one in cluster.json("models", "slow")["hints"]}

    def are_shown():
        for route in ("good", "bad", "holds") * 7:
            post(address, f"/web/slow/{route}", {}, {})
        return len(hints()) >= 3

    until(are_shown, "the hints")
    assert hints() == {
        ("repeated_load", "pickle.loads", "main.py", 11),
        ("blocked_loop", "bad", "main.py", 11),
        ("blocked_loop", "holds_the_gil", "main.py", 13),
    }
