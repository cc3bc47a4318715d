# Runs the guide on JVM models on a real cluster. It needs a JDK, and the package index.
from __future__ import annotations

import os
import shutil
from pathlib import Path

import numpy as np
import pytest
from sklearn.ensemble import RandomForestClassifier
from sklearn.linear_model import LinearRegression

from tests.cluster.harness import TOP, Cluster, CommandFailed, until
from tests.models.jvm import pmml
from tests.models.reader import answers, follow, shell
from tests.models.samples import passengers
from tests.support.python_models import write

pytestmark = [
    pytest.mark.usefixtures("folder"),
    pytest.mark.skipif(not shutil.which("javac"), reason="there is no JDK (apt-get install default-jdk-headless)"),
]

PAGE = "integrations/spark-ml-and-jvm.md"
EXAMPLE = TOP / "examples" / "pmml"
PROBE = """
    import jpype
    from idunno.runtimes.python import jvm

    def load(folder):
        jvm.start(folder / "classes", options=["-Xmx300m"])
        return jpype.JClass("Probe")

    def predict(model, batch: list[str]):
        return jpype.JClass("java.util.ArrayList")([model.run(what) for what in batch])
"""


def test_the_example_is_that_of_the_page(cluster):
    write(Path(), {"pmml/model.pmml": (EXAMPLE / "model.pmml").read_bytes()})
    follow(PAGE, "Serve a PMML file", check=True)
    for name in ("model.py", "requirements.txt"):
        assert Path("pmml", name).read_text() == (EXAMPLE / name).read_text()

    rows = '{"age": null, "port": null}', '{"age": 1, "port": "Mars"}'
    assert cluster.json("predict", "fares", *rows)["outputs"] == [{"predicted_fare": 25}, {"predicted_fare": None}]
    for row, error in (('{"age": "3,5", "port": null}', "could not convert"), ('{"age": 3}', "KeyError: 'port'")):
        with pytest.raises(CommandFailed, match=error):
            cluster.command("predict", "fares", row)


def scored(name, model, table):
    shutil.copytree(EXAMPLE, name)
    Path(name, "model.pmml").write_bytes(pmml.to_pmml(model))
    table.to_csv("rows.csv", index=False)
    shell(f"idunno deploy {name} {name} --workers 1; idunno infer {name} rows.csv --output predictions.jsonl")
    return answers()


def test_a_regression(compare):
    table = passengers()
    model = pmml.fit(LinearRegression(), table, table["fare"] ** 0.5 + 3 * (table["survived"] == "yes"))
    found = scored("linear", model, table)
    compare("a regression as PMML", [one["predicted_y"] for one in found], model.predict(table))


def test_a_forest(compare):
    table = passengers()
    # scikit-learn's trees compare float32, so a number on a threshold could go either way.
    table[pmml.NUMBERS] = table[pmml.NUMBERS].astype("float32").astype("float64")
    noisy = np.where(np.random.default_rng(1).random(len(table)) < 0.2, "unknown", table["survived"])
    model = pmml.fit(RandomForestClassifier(25, min_samples_leaf=3, random_state=0), table, noisy)
    found = scored("forest", model, table)
    assert [one["predicted_y"] for one in found] == model.predict(table).tolist()
    shares = [[one[f"probability_{label}"] for label in model.classes_] for one in found]
    compare("a forest as PMML", shares, model.predict_proba(table))


def test_a_jar_of_ones_own(cluster):
    follow(PAGE, "Call your own jar", check=True)
    found = cluster.json("predict", "scorer", "[[10, 1], [0, 1]]")["outputs"]
    assert found == [{"score": 3, "accepted": True}, {"score": -2, "accepted": False}]
    assert found[0]["accepted"] is True
    with pytest.raises(CommandFailed, match="IllegalArgumentException: expected 2 values"):
        cluster.command("predict", "scorer", "[1, 2, 3]")


def test_java_in_the_sandbox(cluster):
    write(Path("probe"), {"model.py": PROBE, "requirements.txt": "JPype1>=1.6\n", "model.toml": "timeout = 5"})
    shell(f"javac -encoding UTF-8 -d probe/classes {Path(__file__).with_name('Probe.java')}")
    shell("idunno deploy probe probe --workers 1")

    def run(what):
        try:
            return cluster.json("predict", "probe", what)["outputs"][0]
        except CommandFailed as failed:
            return failed.error

    scalars = [1.5, 0.5, 2**60 + 1, True, "c", "Köln 🙂", None, None]
    assert repr(run("values")) == repr([*scalars, [[1.0], [2.0]], [True], "/w==", ["a"], {"1": [False]}])
    assert [run("security"), run("native"), run("parallel")] == [32, 0, 499_500]
    assert run("garbage") < 64  # megabytes of heap
    assert "a value of type java.time.DayOfWeek" in run("object")
    assert "reject" not in run("object")
    assert "AccessDeniedException" in run("jmx")
    assert "NullPointerException" in run("absent")
    assert "OutOfMemoryError" in run("heap")
    for what, error in (("sleep", "5 s"), ("exit", "exit status 3")):
        assert error in run(what)
        until(lambda: run("alive") == "alive", "a new process", timeout_s=90)


def test_a_worker_without_java_says_so(monkeypatch):
    monkeypatch.delenv("JAVA_HOME", raising=False)
    folders = [one for one in os.get_exec_path() if not shutil.which("java", path=one)]
    monkeypatch.setenv("PATH", os.pathsep.join(folders))
    write(Path("plain"), {"model.py": PROBE.replace("import jpype", "")})
    with Cluster(1) as without, pytest.raises(CommandFailed, match="needs Java, but its worker has none: install"):
        without.command("deploy", "plain", str(Path("plain").resolve()))
