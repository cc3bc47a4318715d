"""The first response of a sleeping container with scikit-learn, against that of `podman run`.

The app is FastAPI with a fitted forest, and its image has all bytecode. Both sides alternate, after
a round that fills the page cache. The peer is as quick as Podman gets: it has the machine's
network and no log, and is asked every 2 ms. The app reports the times of its start, which divide
the wait into three parts.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import time
from typing import NamedTuple

import idunno
from bench.apps.containers import own_engine
from bench.apps.sleep.sleepers import Outcome, request, succeeded, until_all_sleep
from bench.support.online_load import HttpCluster
from tests.cluster.harness import is_listening
from tests.containers.engine import Engine, program, web_image_with, write_files

TARGET_RATIO = 1.3
POLL_S = 0.002
START_MAX_S = 60
SETTLING_S = 2
IMAGE = "localhost/forest"
APP = """
import time
began = time.time()
import os
import fastapi, joblib, uvicorn

app, model = fastapi.FastAPI(), joblib.load("forest.joblib")

@app.get("/predict")
def predict():
    return {"label": int(model.predict([[5.1, 3.5, 1.4, 0.2]])[0]), "began": began, "loaded": loaded}

loaded = time.time()
uvicorn.run(app, port=int(os.environ["PORT"]), log_level="warning")
"""
FIT = """
import joblib
from sklearn.datasets import load_iris
from sklearn.ensemble import RandomForestClassifier

joblib.dump(RandomForestClassifier(random_state=0).fit(*load_iris(return_X_y=True)), "forest.joblib")
"""
DOCKERFILE = """FROM {base}
WORKDIR /app
COPY fit.py main.py ./
RUN python fit.py && python -c "import fastapi, uvicorn.loops.auto, uvicorn.protocols.http.auto"
CMD ["python", "main.py"]
"""


class Wait(NamedTuple):
    """The seconds until a first response, and their parts."""

    whole: float
    until_code: float
    load: float
    until_response: float


def wait_since(asked: float, outcome: Outcome) -> Wait:
    """`asked` is a time of the wall clock, which the container shares."""
    now, times = time.time(), json.loads(succeeded(outcome).body)
    return Wait(now - asked, times["began"] - asked, times["loaded"] - times["began"], now - times["loaded"])


def wake(cluster: HttpCluster, client: idunno.Cluster) -> Wait:
    time.sleep(SETTLING_S)
    wait = wait_since(time.time(), request(cluster.address("n1"), "/web/forest/predict"))
    until_all_sleep(client)
    return wait


def run_with_podman(engine: Engine, port: int) -> Wait:
    options = "--name=peer", "--network=host", "--pull=never", "--log-driver=none", f"--env=PORT={port}"
    time.sleep(SETTLING_S)
    asked = time.time()
    with subprocess.Popen([program("podman"), "run", "--detach", *options, IMAGE], stdout=subprocess.DEVNULL):
        while not is_listening(port) and time.time() < asked + START_MAX_S:
            time.sleep(POLL_S)
        wait = wait_since(asked, request(f"127.0.0.1:{port}", "/predict"))
    engine.podman("rm", "--force", "--time", "0", "peer")
    return wait


def print_waits(title: str, waits: list[Wait]) -> None:
    whole, *parts = (f"{statistics.median(column):.2f}" for column in zip(*waits, strict=True))
    print(f"| {title} | {whole} ({min(waits).whole:.2f} to {max(waits).whole:.2f}) | {' | '.join(parts)} |")


def measure(rounds: int, port: int) -> bool:
    dockerfile = DOCKERFILE.format(base=web_image_with("scikit-learn"))
    with own_engine() as engine, HttpCluster(1, port) as cluster, idunno.connect(str(cluster.directory)) as client:
        project = write_files(engine.folder / "project", {"main.py": APP, "fit.py": FIT, "Dockerfile": dockerfile})
        engine.podman("build", "--pull-never", "--layers", "--tag", IMAGE, project)
        cluster.command("config", "forest", "--sleep-after", "1s")
        cluster.command("deploy", "forest", str(project), "--container", timeout_s=600)
        until_all_sleep(client)
        _, *pairs = [(wake(cluster, client), run_with_podman(engine, port + 2)) for _ in range(1 + rounds)]
    print("| Medians, s | First response | Until the app's code runs | Its load | From then to the response |")
    print("| --- " * 5 + "|")
    print_waits("idunno, asleep", [ours for ours, _ in pairs])
    print_waits("podman run", [theirs for _, theirs in pairs])
    ratio = statistics.median(ours.whole / theirs.whole for ours, theirs in pairs)
    print(f"median ratio of {rounds} rounds: {ratio:.2f} (target: {TARGET_RATIO})")
    return ratio <= TARGET_RATIO
