"""Local models with forks, threads, and processes that die. Each script is a program of a user."""

import os
import signal
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pandas as pd
import psutil
import pytest

import idunno

CODE = """
import ctypes, os, time

def predict(rows: list[dict]):
    how = rows[0].get("how")
    if how == "exit":
        os._exit(3)
    if how == "hang":
        print("hanging")
        ctypes.PyDLL(None).sleep(600)  # with the GIL
    return [os.getpid()] * len(rows)
"""
TRAIN = """
import multiprocessing, os, sys
import numpy as np
from xgboost import XGBRegressor

rows = np.random.default_rng(0).random((5_000, 4))
trained = XGBRegressor(n_estimators=5, n_jobs=2).fit(rows, rows.sum(axis=1))
trained.save_model("model.ubj")
expected = trained.predict(rows)
"""


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    (tmp_path / "code.py").write_text(CODE)
    return tmp_path


def run(*parts):
    code = "\n".join(map(textwrap.dedent, parts))
    done = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


@pytest.mark.parametrize(
    "parent", ["model = None", "import idunno; model = idunno.load('model.ubj'); model.predict(rows)"]
)
def test_a_fork_of_a_process_that_has_used_openmp_does_not_hang(folder, parent):
    run(
        TRAIN,
        parent,
        """
        def score(_):
            import idunno
            return (model or idunno.load("model.ubj")).predict(rows)

        with multiprocessing.get_context("fork").Pool(2) as pool:
            for found in [*pool.map(score, range(2)), score(0)]:
                np.testing.assert_allclose(found, expected, rtol=1e-6)
        """,
    )


def test_a_fork_has_a_child_of_its_own_and_leaves_its_parents(folder):
    run("""
        import idunno, os, sys
        model = idunno.load("code.py")
        first = model.predict({})
        if not os.fork():
            sys.exit(model.predict({}) == first)  # with the handlers of an ordinary exit
        assert os.wait()[1] == 0
        assert model.predict({}) == first
    """)
    assert not list(folder.glob("idunno-models-*/*"))


def test_a_child_that_hangs_with_the_gil_ends_with_its_killed_parent(folder):
    code = "import idunno; model = idunno.load('code.py'); print(*model.predict({})); model.predict({'how': 'hang'})"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen([sys.executable, "-P", "-u", "-c", code], **pipes) as parent:
        child = psutil.Process(int(parent.stdout.readline()))
        try:
            assert parent.stdout.readline() == "hanging\n"
            parent.send_signal(signal.SIGKILL)
            parent.communicate(timeout=30)  # the child has the same pipe
        except BaseException:
            child.kill()
            raise
    assert len(list(folder.glob("idunno-models-*/*"))) == 1
    run("import idunno; idunno.load('example:iris')")
    assert not list(folder.glob("idunno-models-*/*"))


def test_a_child_outlives_its_thread_is_replaced_if_it_dies_and_ends_with_its_model(folder):
    with ThreadPoolExecutor(1) as thread:
        model = thread.submit(idunno.load, "code.py").result()
    with ThreadPoolExecutor(4) as pool:
        (first,) = {pid for pids in pool.map(model.predict, [[{}] * count for count in range(1, 20)]) for pid in pids}
    with pytest.raises(idunno.Unavailable, match="exit status 3"):
        model.predict({"how": "exit"})
    (second,) = model.predict({})
    assert len({first, second, os.getpid()}) == 3
    del model
    assert not psutil.pid_exists(second)


def test_a_load_has_a_timeout(folder):
    (folder / "code.py").write_text(f"{CODE}\ntime.sleep(600)")
    (folder / "code.toml").write_text("load_timeout = 2")
    with pytest.raises(idunno.DeadlineExceeded, match="load_timeout"):
        idunno.load("code.py")


def test_a_pickle_with_a_module_leaves_the_process_as_it_was(folder):
    (folder / "model").mkdir()
    (folder / "model/steps.py").write_text("class Double:\n    def predict(self, rows):\n        return rows[:, 0] * 2")
    run("import sys; sys.path.append('model'); import joblib, steps; joblib.dump(steps.Double(), 'model/model.pkl')")
    run("""
        import idunno, os, sys
        def state():
            return os.getcwd(), list(sys.path), dict(os.environ), sys.dont_write_bytecode, "__getattr__" in globals()
        before = state()
        assert idunno.load("model").predict([[1.0], [2.0]]) == [2.0, 4.0]
        assert idunno.load("example:iris").predict([5.1, 3.5, 1.4, 0.2])[0]["output_label"] == 0
        assert state() == before and "steps" not in sys.modules
    """)


def test_rows_that_interact_are_one_call_of_predict_and_no_partitions(folder):
    (folder / "code.py").write_text(
        "import pandas as pd\ndef predict(frame: pd.DataFrame):\n    return frame.a.cumsum()"
    )
    model, frame = idunno.load("code.py", schema=float), pd.DataFrame({"a": np.random.default_rng(0).random(50_000)})
    np.testing.assert_allclose(model.predict(frame).output, frame.a.cumsum())
    with pytest.raises(idunno.InvalidArgument, match="would depend on how the data is partitioned"):
        model(frame)
