"""Code whose rows interact, although its annotation and the synthetic rows do not show it."""

# ruff: noqa: F811 - `serve` is a fixture
from __future__ import annotations

import json

import joblib
import numpy as np
import pandas as pd
import pytest
from sklearn.decomposition import NMF
from sklearn.linear_model import Ridge
from sklearn.pipeline import make_pipeline

import idunno
from idunno.base.errors import ModelFailed
from idunno.ipc.control import Run
from idunno.models.signature import rules_of
from tests.support.python_models import Process, serve, write  # noqa: F401

CENTRED = """
def predict(batch: list[dict]):
    mean = sum(row["a"] for row in batch) / len(batch)
    return [row["a"] - mean for row in batch]
"""
ROWS = [{"a": a} for a in range(101)]


@pytest.mark.filterwarnings("ignore:Maximum number")
def test_a_library_pipeline_that_iterates_over_its_batch_gives_its_own_outputs(tmp_path):
    table = pd.DataFrame(np.random.default_rng(0).random((200, 4)), columns=list("abcd"))
    model = make_pipeline(NMF(3, random_state=0), Ridge()).fit(table, table.a)
    joblib.dump(model, path := tmp_path / "m.joblib")
    assert np.ravel(idunno.load(path).predict(table)) == pytest.approx(model.predict(table), abs=1e-12)
    in_pieces = idunno.load(path, on_error="column")(table)
    assert in_pieces.iloc[:, 0].tolist() == pytest.approx(model.predict(table), abs=0.05)


def test_a_whole_request_runs_again_in_one_call_but_a_piece_fails(tmp_path):
    folder = write(tmp_path, {"model.py": CENTRED})
    for _ in range(2):  # the second time, the process knows
        assert list(idunno.load(folder).predict(ROWS)) == [a - 50 for a in range(101)]
        with pytest.raises(ModelFailed, match="in pieces"):
            idunno.load(folder, schema=float)(pd.DataFrame(ROWS))


def test_requests_that_came_together_get_a_call_each(tmp_path, serve):
    process = Process(serve(write(tmp_path / "m", {"model.py": CENTRED})).child.model())
    assert process(ROWS[:3], ROWS[10:15]) == [[-1, 0, 1], [-2, -1, 0, 1, 2]]


def test_only_a_task_that_is_the_whole_job_runs_again_in_one_call(tmp_path, serve):
    served = serve(CENTRED.replace("- mean", "* 2 - mean"))
    (path := tmp_path / "rows.json").write_text(json.dumps(ROWS))
    served(ROWS[:1])
    rules, out = rules_of(served.signature), tmp_path / "out"
    assert served.child.handle(Run(str(path), "json", 0, 50, str(out), rules)).rows_interact
    served.child.handle(Run(str(path), "json", 0, 101, str(out), rules))
    assert [json.loads(line)["output"] for line in out.read_text().splitlines()] == [2 * a - 50 for a in range(101)]


@pytest.mark.parametrize(
    ("head", "annotation", "toml", "whole"),
    [
        ("import pandas as pd; make = pd.DataFrame", "list[dict]", "", True),
        ("from pandas import DataFrame as make", "object", "", True),
        ("import pandas as pd; make = pd.DataFrame", "list[dict]", "batch = true", False),
        ("import pandas as pd; make = pd.DataFrame", "list[str]", "", False),
        ("make = list  # and no DataFrame", "list[dict]", "", False),
    ],
)
def test_table_code_that_builds_a_dataframe_gets_one_call(tmp_path, serve, head, annotation, toml, whole):
    code = f"{head}\ndef predict(batch: {annotation}): return [len(make(batch))] * len(batch)"
    served = serve(write(tmp_path / "m", {"model.py": code, "model.toml": toml}))
    assert served.signature.batching.whole is whole
    assert not whole or served(ROWS, task_rows=10) == [101] * 101


@pytest.mark.parametrize(("toml", "whole"), [("", True), ('shape = [8, 8, 3]\ntype = "uint8"', False)])
def test_a_dataframe_in_another_module_counts_unless_the_rows_are_images(tmp_path, serve, toml, whole):
    files = {
        "model.py": "import numpy as np, own_features\ndef predict(batch: np.ndarray): return own_features.of(batch)",
        "own_features/__init__.py": "import pandas as pd\ndef of(x): return pd.DataFrame({'n': [1] * len(x)})",
        "model.toml": toml,
    }
    assert serve(write(tmp_path / "m", files)).signature.batching.whole is whole
