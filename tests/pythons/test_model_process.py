"""The code of a model's process, on Python 3.11 with the libraries that still run there."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from tests.unit.source_files import TOP, files_of_a_models_process, module_of

PYTHON = TOP.parent / ".venv-pythons/3.11/bin/python"
WITH_OWN_LIBRARIES = (
    *("idunno.runtimes.", "idunno.plugins.runtimes.", "idunno.runner.datasets.delta."),
    *(f"idunno.sandbox.migrations.{name}" for name in ("copies", "databases", "migrating")),  # Django
)
IMPORT = """
import importlib, sys
assert sys.version_info[:2] == (3, 11)
for name in sys.argv[1:]:
    try:
        importlib.import_module(name)
        print(name)
    except ModuleNotFoundError as error:  # a model's own library may be missing, such as torch
        assert error.name.partition(".")[0] not in {"idunno", *%r}, name
"""
SCORE = """
import os, sys
from idunno.ipc.control import Count, Load, Refused, Run
from idunno.runner.main import ModelRunner

runner = ModelRunner()
def handle(request):
    answer = runner.handle(request)
    assert not isinstance(answer, Refused), answer
    return answer
model, rows, out = map(os.path.abspath, ("model", "rows.csv", "out.jsonl"))
handle(Load(model, sys.argv[1], 1))
counted = handle(Count(rows, "csv", "2"))
handle(Run(rows, "csv", 0, counted.queries, out, counted.rules, plan=counted.plan))
"""
TRAIN = """
import pickle, pandas
from sklearn.ensemble import RandomForestClassifier
rows = pandas.read_csv("rows.csv")
with open("model/model.pkl", "wb") as file:
    pickle.dump(RandomForestClassifier(3, bootstrap=False).fit(rows, [0, 2]), file)
"""
CODE = "import pandas as pd\ndef predict(batch: pd.DataFrame, *, by: int = 1): return (batch.c > 3) * 2 * by\n"


def run(folder, code, *words):
    variables = os.environ | {"PYTHONPATH": str(TOP.parent), "ORT_DISABLE_TELEMETRY": "1"}
    done = subprocess.run([PYTHON, "-c", code, *words], capture_output=True, text=True, cwd=folder, env=variables)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_every_module_can_be_imported(tmp_path):
    names = {module_of(path).removesuffix(".__init__") for path in files_of_a_models_process()}
    imported = set(run(tmp_path, IMPORT % sorted(sys.stdlib_module_names), *sorted(names)).split())
    assert [name for name in names - imported if not name.startswith(WITH_OWN_LIBRARIES)] == []


@pytest.mark.parametrize(("kind", "key"), [("onnx", "output_label"), ("python", ""), ("sklearn", "label")])
def test_a_model_scores_a_table(tmp_path, kind, key):
    (tmp_path / "model").mkdir()
    (tmp_path / "rows.csv").write_text("a,b,c,d\n5.1,3.5,1.4,0.2\n6.7,3.0,5.2,2.3\n")
    if kind == "onnx":
        shutil.copy(TOP / "models/examples/iris.onnx", tmp_path / "model/model.onnx")
    elif kind == "python":
        (tmp_path / "model/model.py").write_text(CODE)
    else:
        run(tmp_path, TRAIN)
    run(tmp_path, SCORE, kind)
    outputs = [json.loads(line)["output"] for line in (tmp_path / "out.jsonl").read_text().splitlines()]
    assert [one[key] if key else one for one in outputs] == [0, 2]
