"""The files of a model.py in the sandbox, in declared paths, until their deletion."""

import os

import pytest

import idunno
from tests.cluster.harness import Cluster, free_ports, until

MODEL = """
import ctypes, os, pathlib, shutil

def predict(steps: list[str]) -> list[str]:
    return [str(STEPS.get(step, save)(step)) for step in steps]

def save(text):
    pathlib.Path("new.tmp").write_text(text)
    pathlib.Path("new.tmp").replace("state.json")
    pathlib.Path("index", text or "empty").write_text(text)

def reset(_):
    shutil.rmtree("index")
    os.makedirs("index")

def save_natively(text):
    pathlib.Path("new.tmp").write_text(text)
    ctypes.CDLL(None).rename(b"new.tmp", b"state.json")

STEPS = {
    "native": save_natively,
    "read": lambda _: [os.path.exists("state.json") and open("state.json").read(), *sorted(os.listdir("index"))],
    "fill": lambda _: open("index/large", "wb").write(bytes(2_000_000)),
    "reset": reset,
    "paths": lambda _: [__file__, os.path.expanduser("~"), os.path.realpath("index")],
}
"""


def test_files_last_through_failures_and_the_size_limit(tmp_path):
    project = tmp_path / "project"
    (project / "index").mkdir(parents=True)
    (project / "index/seed.txt").write_text("seed")
    (project / "model.py").write_text(MODEL)
    cluster = Cluster(1)
    cluster.configure("n1", http=f"127.0.0.1:{free_ports(1)}")
    with cluster, idunno.connect(str(cluster.directory)) as client:

        def call(step):
            return str(client.predict("m", [step]).outputs)

        client.deploy("m", project)
        client.set_config("m", volumes=["index", "state.json"], volume_size="1MB")
        assert "[False, 'seed.txt']" in call("read")
        call("kept")
        paths = call("paths")
        assert "/volumes/" not in paths

        (project / "index/seed.txt").write_text("newer")
        client.deploy("m", project)
        assert "this version brings a changed index" in cluster.command("models", "m")
        (project / "model.py").write_text(MODEL + "1 / 0")
        with pytest.raises(idunno.IdunnoError, match="ZeroDivisionError"):
            client.deploy("m", project)
        assert "['kept', 'kept', 'seed.txt']" in call("read")

        call("fill")
        until(lambda: "idunno config m --volume-size" in cluster.command("logs", "--model", "m"), "the limit")
        client.get_volume("m", tmp_path / "saved")
        assert (tmp_path / "saved/index/large").stat().st_size == 2_000_000
        call("reset")
        call("native")
        client.restart("m")
        assert "['native']" in call("read")
        assert call("paths") == paths

        client.undeploy("m", delete_volume=True)
        until(lambda: not os.listdir(cluster.directory / "n1/volumes"), "the removal of the folder")
