"""Models of other Pythons with their real packages, on nodes of 3.14. It needs a package index."""

import json
import os
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest

import idunno
from tests.cluster.harness import TOP, Cluster, until
from tests.cluster.membership.old_releases import PREVIOUS, PREVIOUS_COMMIT, Mixed, git, old_release
from tests.pythons.interpreters import interpreter, program

pytestmark = pytest.mark.timeout(1800)

ROWS = [[5.1, 3.5, 1.4, 0.2], [6.7, 3.0, 5.2, 2.3]]
FIT = f"""
import json, pickle, sys, idunno, numpy
from sklearn.datasets import load_iris
from sklearn.ensemble import RandomForestRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import FunctionTransformer
X, y = load_iris(return_X_y=True)
forest = RandomForestRegressor(5, random_state=0).fit(X, y + X[:, 0])
piped = make_pipeline(FunctionTransformer(lambda rows: rows * 2), RandomForestRegressor(5, random_state=1)).fit(X, X[:, 1])
with open("forest.pkl", "wb") as file:
    pickle.dump(forest, file)
with idunno.connect(sys.argv[1], timeout_s=900) as cluster:
    cluster.deploy("lambda", piped, example=X[:20])
print(json.dumps([forest.predict({ROWS}).tolist(), piped.predict(numpy.array({ROWS})).tolist()]))
"""
APP = """import sys
{}import flask
app = flask.Flask(__name__)
@app.post("/python")
def python():
    return {{"minor": sys.version_info.minor}}
"""
ON_NUMPY_1 = """import sys, numpy as np
def predict(batch: np.ndarray):
    return np.product(batch, axis=1).round() * 0 + sys.version_info.minor
"""


def project(folder, files):
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    return str(folder)


def fit(python, cluster, folder):
    """Deploys an object with a lambda, and saves a forest. Returns the predictions of both."""
    done = subprocess.run([python, "-c", FIT, cluster.directory], cwd=folder, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.fixture(autouse=True)
def with_the_tests_pythons(monkeypatch):
    for version in ("3.11", "3.15"):
        monkeypatch.setenv("PATH", os.path.dirname(interpreter(version).executable), prepend=os.pathsep)


@pytest.fixture(scope="module")
def old_python():
    """That of an installation of the previous release on 3.11, beside scikit-learn."""
    folder = TOP / ".venv-releases" / PREVIOUS
    if not (folder / "complete").exists():
        subprocess.run([program("3.11"), "-m", "venv", "--clear", folder], check=True)
        (folder / "source.tar").write_bytes(git("archive", "--prefix=idunno/", PREVIOUS_COMMIT))
        packages = (folder / "source.tar", "scikit-learn==1.5.2", "pandas<3")
        subprocess.run([folder / "bin/python", "-m", "pip", "install", "-q", *packages], check=True)
        (folder / "complete").touch()
    return str(folder / "bin/python")


@contextmanager
def under_load(cluster, expected):
    """Calls the models all the time. Every call must give its expected outputs."""
    is_over, answered, wrong = threading.Event(), [], []

    def call():
        with idunno.connect(cluster.directory, timeout_s=60) as client:
            while not is_over.wait(0.02):
                for model, outputs in expected.items():
                    try:
                        got = client.predict(model, ROWS).outputs
                    except idunno.IdunnoError as error:
                        got = error
                    (answered if got == outputs else wrong).append((model, got))

    caller = threading.Thread(target=call)
    caller.start()
    try:
        yield
    finally:
        is_over.set()
        caller.join()
    sys.stdout.write(f"{len(answered)} requests were answered\n")
    assert answered
    assert wrong == []


def test_a_cluster_on_3_11_is_upgraded_under_load_without_a_deploy(old_python, tmp_path, monkeypatch):
    old = old_release(PREVIOUS_COMMIT)
    app = APP.format("").replace(
        '{"minor": sys.version_info.minor}', "[sys.version_info.minor] * len(flask.request.json)"
    )
    with Mixed(3, old, old_python) as cluster:
        of_forest, of_lambda = fit(old_python, cluster, tmp_path)
        old_numpy = project(tmp_path / "numpy", {"model.py": ON_NUMPY_1, "requirements.txt": "numpy==1.26.4"})
        web = project(tmp_path / "app", {"app.py": app, "requirements.txt": "flask==2.2.5\nwerkzeug==2.2.3"})
        cluster.old_command("deploy", "forest", str(tmp_path / "forest.pkl"), timeout_s=900)
        cluster.old_command("deploy", "numpy", old_numpy, timeout_s=900)
        cluster.old_command("deploy", "app", web, "--route", "/python", "--workers", "3", timeout_s=900)
        cluster.old_command("config", "kept", "--volume", "data")
        cluster.old_command("deploy", "kept", web, "--route", "/python", timeout_s=900)
        with idunno.connect(cluster.directory) as client:
            expected = {"forest": of_forest, "lambda": of_lambda, "numpy": [11, 11]}
            expected["app"] = client.predict("app", ROWS).outputs

        def check(is_healthy):
            done = until(
                lambda: (one := cluster.run("status", "--check")).returncode == (not is_healthy) and one,
                "a check",
                timeout_s=600,
            )
            return done.stdout + done.stderr

        with under_load(cluster, expected):
            with monkeypatch.context() as without_pythons:
                without_pythons.setenv("UV_MANAGED_PYTHON", "1")
                without_pythons.setenv("UV_PYTHON_INSTALL_DIR", str(tmp_path / "none"))
                cluster.restart("n1", TOP)
            until(lambda: "python install 3.11" in check(is_healthy=False), "the line that installs it", timeout_s=120)
            for name in cluster.names():
                cluster.restart(name, TOP)
                check(is_healthy=True)
            cluster.command("upgrade")
        with idunno.connect(cluster.directory) as client:
            assert client.predict("kept", ROWS).outputs == expected["app"]  # it pauses while its holder restarts
            assert {(one.version, one.python) for one in map(client.signature, expected)} == {(1, "3.11")}
            (tmp_path / "rows.csv").write_text("a,b,c,d\n" + "\n".join(",".join(map(str, row)) for row in ROWS))
            job = client.wait(client.infer("numpy", tmp_path / "rows.csv"))
            assert [row["output"] for row in client.results(job.job)] == [11, 11]


def test_an_object_an_app_and_a_training_get_their_python(tmp_path):
    files = {"app.py": APP.format("lazy "), ".python-version": "3.15"}
    model = "f'def predict(batch: list): return [{sys.version_info.minor}] * len(batch)'"
    script = f"import pathlib, sys\npathlib.Path('trained.py').write_text({model})"
    (tmp_path / "train.py").write_text(script)
    with Cluster(1) as cluster, idunno.connect(cluster.directory, timeout_s=900) as client:
        _, of_lambda = fit(program("3.15"), cluster, tmp_path)
        assert client.predict("lambda", ROWS).outputs == of_lambda
        client.deploy("app", app := project(tmp_path / "app", files))
        client.train("trained", tmp_path / "train.py", python="3.11")
        assert client.predict("trained", [0]).outputs == [11]
        assert [client.signature(name).python for name in ("lambda", "app", "trained")] == ["3.15", "3.15", "3.11"]

        numpy = project(tmp_path / "numpy", {"model.py": ON_NUMPY_1, "requirements.txt": "numpy==1.26.4"})
        assert "11" in cluster.command("try", numpy, json.dumps(ROWS[0]), "--python", "3.11", timeout_s=900)
        assert "Python 3.15" in cluster.run("deploy", "app", app, "--fetch", timeout_s=900).stderr
