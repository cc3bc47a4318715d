"""A model on Python 3.11, in a cluster of which only one node has that."""

import os
import shutil

import pytest

import idunno
from tests.cluster.harness import Cluster, CommandFailed, until
from tests.pythons.interpreters import FOLDER, interpreter

MODEL = """import sys
def predict(batch: list):
    return [f"{sys.version_info.minor} {value}" for value in batch]
"""


def test_it_runs_only_where_its_python_is_and_restarts_without_an_index(tmp_path, monkeypatch):
    (project := tmp_path / "project").mkdir()
    (project / "model.py").write_text(MODEL)
    (project / ".python-version").write_text("3.11\n")
    (tmp_path / "rows.jsonl").write_text('"b"\n')
    index = shutil.copytree(FOLDER / "wheels", tmp_path / "index")
    settings = {"PIP_CONFIG_FILE": os.devnull, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(index)}
    for name, value in (settings | {"UV_MANAGED_PYTHON": "1", "UV_PYTHON_INSTALL_DIR": str(tmp_path / "none")}).items():
        monkeypatch.setenv(name, value)

    with Cluster(4) as cluster, idunno.connect(cluster.directory, timeout_s=180) as client:
        with pytest.raises(CommandFailed, match=r"uv python install 3\.11`"):
            cluster.command("deploy", "m", str(project))

        monkeypatch.delenv("UV_MANAGED_PYTHON")
        monkeypatch.setenv("PATH", os.path.dirname(interpreter("3.11").executable), prepend=os.pathsep)
        restart(cluster, "n4")
        info = client.deploy("m", project)
        assert [(one.node, one.state) for one in info.workers] == [("n4", "ready")]
        signature = client.signature("m")
        assert (signature.python, ".python-version" in signature.why_python) == ("3.11", True)
        assert signature.why_python in cluster.command("models", "m")
        job = client.wait(client.infer("m", tmp_path / "rows.jsonl"))
        assert [row["output"] for row in client.results(job.job)] == ["11 b"]

        (tmp_path / "train.py").write_text(f"open('trained.py', 'w').write({MODEL!r})")
        client.train("trained", tmp_path / "train.py", python="3.11")
        assert client.predict("trained", ["c"]).outputs == ["11 c"]

        shutil.rmtree(index)
        restart(cluster, "n4")
        assert client.predict("m", ["a"]).outputs == ["11 a"]
        until(lambda: cluster.run("status", "--check").returncode == 0, "a healthy cluster", timeout_s=60)


def restart(cluster, name):
    """With this process's variables of that moment."""
    cluster.kill(name)
    cluster.up()
