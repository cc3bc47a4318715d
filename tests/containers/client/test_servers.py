"""Real servers answer as under plain `podman run`. Their builds take minutes."""

from __future__ import annotations

import json
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cluster.harness import free_ports, is_listening, until
from tests.containers.engine import write_files

pytestmark = [pytest.mark.usefixtures("python314"), pytest.mark.timeout(1200)]

TOP = Path(__file__).parents[3]
MLFLOW = {
    "Dockerfile": """FROM python:3.14-slim
ENV MLFLOW_DISABLE_TELEMETRY=true PORT=8080
RUN pip install --no-cache-dir --no-compile mlflow scikit-learn
COPY train.py .
RUN python train.py
CMD mlflow models serve --model-uri /model --env-manager local --port $PORT
""",
    "train.py": """import mlflow.sklearn
from sklearn import datasets, linear_model
model = linear_model.LinearRegression().fit(*datasets.load_iris(return_X_y=True))
mlflow.sklearn.save_model(model, "/model", pip_requirements=[], serialization_format="cloudpickle")
""",
}
PLUMBER = {
    "Dockerfile": """FROM python:3.14-slim
RUN apt-get update && apt-get install -y --no-install-recommends r-cran-plumber
ENV PORT=8000
COPY api.R .
CMD ["Rscript", "-e", "plumber::plumb('api.R')$run(port = as.integer(Sys.getenv('PORT')), docs = FALSE)"]
""",
    "api.R": """model <- lm(dist ~ speed, cars)
#* @post /predict
function(speed) list(distance = unname(predict(model, data.frame(speed = as.numeric(speed)))))
""",
}


@contextmanager
def plainly_run(engine, image):
    """Yields the URL of the image's server."""
    port = free_ports(1)
    container = engine.podman("run", "--detach", "--network", "host", "--env", f"PORT={port}", image).strip()
    try:
        until(lambda: is_listening(port), "the server", timeout_s=180)
        yield f"http://127.0.0.1:{port}"
    finally:
        engine.podman("rm", "--force", "--time", "0", container)


@pytest.mark.parametrize(
    ("files", "route", "row"),
    [(MLFLOW, "/invocations", {"inputs": [[5.1, 3.5, 1.4, 0.2]]}), (PLUMBER, "/predict", {"speed": 21})],
    ids=["mlflow", "plumber"],
)
def test_a_server_answers_as_it_does_alone(cluster, client, call, engine, tmp_path, files, route, row):
    client.deploy("built", write_files(tmp_path, files), container=True, route=route, workers=1)
    shown, body = cluster.json("models", "built"), json.dumps(row).encode()
    assert shown["differences"] == []
    with plainly_run(engine, shown["container"]["image"]) as url:
        expected = call(route, body, url)
    assert call(route, body) == expected
    assert client.predict("built", [row]).outputs == [json.loads(expected)]


def test_the_guides_example_calls_ffmpeg(client, call):
    example, told = TOP / "examples/loudness", []
    client.deploy("built", example, container=True, told=told.append)
    assert [text for text in told if text.startswith("warning")] == []
    answer = call("/measure", (example / "tone.wav").read_bytes())
    assert json.loads(answer) == {"decibels": -9.0, "seconds": 0.25}
    assert answer in (TOP / "docs/guides/containers.md").read_text()
