"""`idunno.load`, with the model's library as the oracle. tests/clients has forks and engines."""

import gc
import os
import pickle
import sys
import warnings
from concurrent.futures import ThreadPoolExecutor

import joblib
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from sklearn.compose import make_column_transformer
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

import idunno
from idunno.local import folders, hosts

FRAME = pd.DataFrame({"spend": np.linspace(0, 1, 60), "plan": list("abc") * 20}, index=np.arange(60) // 2)
CHURN = make_pipeline(
    make_column_transformer((OneHotEncoder(), ["plan"]), remainder="passthrough"), LogisticRegression()
)
CHURN.fit(FRAME, np.where(FRAME.spend > 0.5, "yes", "no"))
EXPECTED = CHURN.predict_proba(FRAME)
CODE = """
import os, time
import helper_of_the_model

os.environ["OMP_NUM_THREADS"] = "7"
print("loading")

def predict(rows: list[dict], *, offset: int = 0):
    if rows[0].get("n") == "hang":
        time.sleep(60)
    return [{"n": row.get("n", 0) * int(open("factor").read()) + offset, "pid": os.getpid()} for row in rows]
"""


@pytest.fixture(scope="module")
def path(tmp_path_factory):
    return joblib.dump(CHURN, tmp_path_factory.mktemp("models") / "churn.joblib")[0]


def state_of_process():
    return os.getcwd(), list(sys.path), dict(os.environ), set(vars(sys.modules["__main__"])), list(warnings.filters)


def test_each_kind_of_input_gets_its_kind_of_output(path):
    before, model = state_of_process(), idunno.load(path)
    assert model.execution.startswith("compiled")
    scored = model.predict(FRAME)
    assert scored.index.equals(FRAME.index)
    assert scored.label.tolist() == CHURN.predict(FRAME).tolist()
    np.testing.assert_allclose(scored[["probability_no", "probability_yes"]], EXPECTED)
    pd.testing.assert_frame_equal(model(FRAME), scored)
    pd.testing.assert_frame_equal(model.predict(FRAME[:0]), scored[:0])
    assert model.predict(pa.table(FRAME.to_dict("list")))["label"].to_pylist() == scored.label.tolist()
    np.testing.assert_allclose(
        model.predict({name: FRAME[name].to_numpy() for name in FRAME})["probabilities"], EXPECTED
    )
    for rows in (FRAME.to_dict("records"), FRAME.to_dict("list"), FRAME.to_numpy().tolist()):
        np.testing.assert_allclose([row["probabilities"] for row in model.predict(rows)], EXPECTED)
    assert model.predict({"spend": 0.0, "plan": "a"}) == [{"label": "no", "probabilities": pytest.approx(EXPECTED[0])}]
    assert model.predict([]) == []
    assert state_of_process() == before


def test_a_system_without_files_in_memory_uses_temporary_ones(path, monkeypatch):
    model = idunno.load(path)
    monkeypatch.setattr("platform.system", lambda: "Darwin")
    monkeypatch.setattr("idunno.inputs.formats.memory_file", None)
    np.testing.assert_allclose(model.predict(FRAME).probability_yes, EXPECTED[:, 1])


@pytest.mark.slow
def test_a_bad_row_is_named_or_gets_its_reason(path, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "3")
    monkeypatch.setattr("idunno.client.engines.scoring.BLOCK_ROWS", 20)
    messy = FRAME.assign(id=range(60), plan=[*FRAME.plan[:23], "unknown", *FRAME.plan[24:]])
    with pytest.raises(idunno.ModelFailed, match=r"row 23 .*unknown"):
        idunno.load(path).predict(messy)
    scored = idunno.load(path, keep="id", on_error="column").predict(messy)
    assert scored.id[scored.error.notna()].tolist() == [23]
    np.testing.assert_allclose(scored.probability_yes[scored.id != 23], np.delete(EXPECTED[:, 1], 23))


def test_copies_of_a_pickle_share_one_load_and_need_no_path(path, tmp_path, monkeypatch):
    moved = joblib.dump(CHURN, tmp_path / "churn.joblib")[0]
    pickled, loads, place = pickle.dumps(idunno.load(moved)), [], hosts.place
    os.remove(moved)
    gc.collect(0)
    assert not list(folders.root().iterdir())
    monkeypatch.setattr(hosts, "place", lambda *arguments: loads.append(1) or place(*arguments))
    with ThreadPoolExecutor(4) as pool:
        parts = pool.map(lambda at: pickle.loads(pickled)(FRAME[at : at + 10]), range(0, 60, 10))
        np.testing.assert_allclose(pd.concat(parts).probability_yes, EXPECTED[:, 1])
    assert len(loads) == 1
    assert pickle.loads(pickle.dumps(pickle.loads(pickled)))(FRAME).shape == (60, 3)


def test_a_package_is_named_in_the_warning_or_in_the_error(tmp_path, caplog):
    (tmp_path / "requirements.txt").write_text("scikit-learn==0.1\nabsent-package\n")
    joblib.dump(CHURN, tmp_path / "model.joblib")
    idunno.load(tmp_path)
    assert "scikit-learn==0.1" in caplog.text
    (tmp_path / "model.joblib").write_bytes(b"cabsent_module\nModel\n.")
    with pytest.raises(idunno.ModelFailed, match="absent-package is not installed"):
        idunno.load(tmp_path)


@pytest.mark.parametrize("source", ["openai:http://127.0.0.1:1/v1", "hf:org/name", "s3://bucket/model.onnx"])
def test_only_local_files_are_loaded(source):
    with pytest.raises(idunno.InvalidArgument):
        idunno.load(source)


@pytest.mark.slow
def test_a_python_model_runs_in_a_child_that_is_killed_at_its_timeout(tmp_path, capfd):
    files = {"model.py": CODE, "helper_of_the_model.py": "", "factor": "3", "model.toml": "timeout = 1"}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    before, model = state_of_process(), idunno.load(tmp_path)
    assert model.predict(pd.DataFrame({"n": [1, 2]}), params={"offset": 1}).n.tolist() == [4, 7]
    with pytest.raises(idunno.InvalidArgument, match="sample="):  # engines need the columns beforehand
        model(FRAME)
    assert state_of_process() == before
    assert "helper_of_the_model" not in sys.modules
    assert capfd.readouterr() == ("", "loading\n")
    pid = model.predict({"n": 0})[0]["pid"]
    with pytest.raises(idunno.DeadlineExceeded):
        model.predict({"n": "hang"})
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)
