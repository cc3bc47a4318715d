# What users see of a compiled model in a real cluster, also when it differs from its library.
from __future__ import annotations

import pickle
from importlib import import_module
from pathlib import Path

import numpy as np
import pytest

from tests.cluster.harness import until
from tests.cluster.serving.support import post
from tests.support.python_models import write

PATCH = """
class Patched:
    "Differs from the model's coefficients where no synthetic row goes."

    def __init__(self, model):
        self.model = model

    def __call__(self, rows):
        return type(self.model).predict(self.model, rows) + (rows[:, 0] > 1000)
"""


@pytest.mark.usefixtures("folder")
def test_a_difference_on_real_rows_turns_the_compiled_form_off_and_shows(cluster, monkeypatch):
    from sklearn.linear_model import LinearRegression

    write(Path("line"), {"patch.py": PATCH, "requirements.txt": ""})  # the node's packages
    monkeypatch.syspath_prepend("line")
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    model = LinearRegression().fit(np.eye(2), [1, -1])
    model.predict = import_module("patch").Patched(model)
    Path("line/model.pkl").write_bytes(pickle.dumps(model))
    cluster.command("deploy", "line", str(Path("line").resolve()))
    assert "execution\n  compiled: it equals its library on" in cluster.command("models", "line")
    assert not cluster.json("status")["mismatched"]

    address = cluster.json("members")[0]["http"]

    def by_library():
        return post(address, "/models/line", [[2000, 0]] * 100)["outputs"][0] == pytest.approx(2001)

    until(by_library, "the library's output")
    (worker,) = until(lambda: cluster.json("status")["mismatched"], "the worker's report")
    assert f"{worker} turned off the compiled form of line" in cluster.look("status")
    assert f"turned off on {worker}: it differed" in cluster.command("models", "line")
