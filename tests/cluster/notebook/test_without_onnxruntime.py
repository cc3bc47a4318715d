"""The client as an Intel Mac has it, and a Mac before macOS 14."""

import json

import pytest

from tests.cluster.harness import TOP, Cluster
from tests.integration.base.installing.support import python_without, run

DIGITS = TOP / "examples/digits"
LOADS = """
import sys, idunno, pytest
with pytest.raises(idunno.ModelFailed, match="onnxruntime"):
    idunno.load(sys.argv[1])
idunno.load("model.py")
"""


@pytest.fixture
def python(tmp_path):
    return python_without("onnxruntime", tmp_path / "venv")


@pytest.mark.cluster
def test_it_deploys_and_calls_onnx_models(python, tmp_path):
    def command(*words):
        done = run(python, "-m", "idunno", *words, "--json", env=cluster.environment(), cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    with Cluster(1) as cluster:
        command("deploy", "flowers", "example:iris")
        assert command("predict", "flowers", "[5.1, 3.5, 1.4, 0.2]")["outputs"][0]["output_label"] == 0
        command("deploy", "digits", DIGITS / "digits.onnx")
        command("infer", "digits", DIGITS / "digits.zip", "-o", "results.csv")
        assert len((tmp_path / "results.csv").read_text().splitlines()) == 1 + 1797


def test_it_loads_only_other_models_itself(python, tmp_path):
    (tmp_path / "model.py").write_text("def predict(rows):\n    return rows\n")
    done = run(python, "-c", LOADS, DIGITS / "digits.onnx", cwd=tmp_path)
    assert done.returncode == 0, done.stderr
