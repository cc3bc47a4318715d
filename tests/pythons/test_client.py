"""A client on Python 3.15, which has no onnxruntime, and a node on 3.14."""

import json
import os
import shlex
import subprocess

import pytest

from idunno.base.version import NODE_PYTHON
from tests.cluster.harness import TOP, Cluster

pytestmark = pytest.mark.cluster

BIN = TOP / ".venv-pythons/3.15/bin"
NOTEBOOK = """
import sys, fsspec, idunno, numpy, pandas, pytest
from sklearn.linear_model import LinearRegression

assert sys.version_info[:2] == (3, 15)
rows = pandas.DataFrame({"a": [1.0, 2, 3, 5], "b": [0.0, 1, 0, 2]})
rows.to_parquet("idunno://rows.parquet")
assert pandas.read_parquet("idunno://rows.parquet").equals(rows)
with pytest.raises(KeyError), fsspec.open("idunno://rows.parquet", "w") as file:
    file.write("half")
    raise KeyError
assert pandas.read_parquet("idunno://rows.parquet").equals(rows)

model = LinearRegression().fit(rows, rows.a * 2 + rows.b)
with idunno.connect() as cluster:
    cluster.deploy("line", model, example=rows, requirements=[])
    job = cluster.infer("line", "sdfs:rows.parquet")
    numpy.testing.assert_allclose([row["output"] for row in job.results()], model.predict(rows))
"""
LOCAL = """
import pickle, sys, idunno, numpy, pandas, pytest
from sklearn.tree import DecisionTreeRegressor

rows = pandas.DataFrame({"a": [1.0, 2, 3]})
with open("tree.pkl", "wb") as file:
    pickle.dump(DecisionTreeRegressor().fit(rows, [4, 5, 6]), file)
assert idunno.load("tree.pkl")(rows)["output"].tolist() == [4, 5, 6]
with pytest.raises(idunno.ModelFailed, match="onnxruntime"):
    idunno.load(sys.argv[1])
with pytest.raises(idunno.IdunnoError, match="uv venv"), idunno.local_cluster():
    pass
"""


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster:
        yield cluster


@pytest.fixture
def run(cluster, tmp_path):
    def run(program, *words, status=0):
        options = {"env": cluster.environment(), "cwd": tmp_path, "stdin": subprocess.DEVNULL, "timeout": 120}
        done = subprocess.run([BIN / program, *words], capture_output=True, text=True, **options)
        assert done.returncode == status, done.stdout + done.stderr
        return done

    return run


def test_the_command_deploys_an_onnx_model_and_scores_a_table(run, tmp_path):
    (tmp_path / "rows.csv").write_text("a,b,c,d\n5.1,3.5,1.4,0.2\n6.7,3.0,5.2,2.3\n")
    run("idunno", "deploy", "iris", "example:iris")
    run("idunno", "infer", "iris", "rows.csv", "--output", "out.jsonl")
    outputs = [json.loads(line)["output"] for line in (tmp_path / "out.jsonl").read_text().splitlines()]
    assert [one["output_label"] for one in outputs] == [0, 2]
    run("idunno", "status", "--check")


def test_python_uses_files_and_deploys_an_object(run):
    run("python", "-c", NOTEBOOK)


def test_local_models_run_unless_they_need_onnxruntime(run):
    run("python", "-c", LOCAL, TOP / "idunno/models/examples/iris.onnx")


def test_a_project_is_planned_for_the_python_of_nodes(run, tmp_path):
    (app := tmp_path / "app").mkdir()
    (app / "app.py").write_text("import flask\napp = flask.Flask(__name__)\n")
    (app / "requirements.txt").write_text("flask\n")
    planned = run("idunno", "deploy", "app", "app", "--container", "--dry-run")
    assert f"python:{NODE_PYTHON}-slim" in planned.stdout + planned.stderr


@pytest.mark.parametrize("words", ["up --nodes 1", "init --listen 127.0.0.1:1", "node run", "join {cluster}"])
def test_a_node_is_refused_before_anything_is_made(run, cluster, tmp_path, words):
    words = words.format(cluster=cluster.directory).split()
    refused = run("idunno", *words, "--dir", "node", status=1)
    assert f"--python {NODE_PYTHON}" in refused.stderr.split("`")[1]
    assert not os.listdir(tmp_path)
    assert len(cluster.json("members")) == 1


def test_the_refusals_line_makes_an_environment_in_which_pip_installs(run, tmp_path):
    """Both downloads are stand-ins. tests/deploy/test_readme.py runs the real uv."""
    line = run("idunno", "up", "--dir", "node", status=1).stderr.split("`")[1]
    (python := tmp_path / "python").write_text(
        '#!/bin/sh\necho "$@"\n[ "$2" != uv ] || { for venv; do :; done; mkdir -p "$venv/bin"; '
        'echo \'pip() { echo new pip "$@"; }\' >"$venv/bin/activate"; }\n'
    )
    python.chmod(0o755)
    line = line.replace(shlex.quote(str(BIN / "python")), str(python))
    steps = subprocess.check_output(["sh", "-c", line], text=True, env=os.environ | {"HOME": str(tmp_path)})
    first, second, third = steps.splitlines()
    assert (first, third) == ("-m pip install uv", "new pip install .")
    assert second.startswith(f"-m uv venv --seed --python {NODE_PYTHON} {tmp_path}/")
