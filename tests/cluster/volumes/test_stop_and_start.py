"""A stop waits for the shutdown and keeps its writes, and a cluster file declares it."""

import pytest

import idunno
from tests.cluster.harness import Cluster

MODEL = """
import atexit, os, pathlib, time

assert not os.environ.get("BROKEN")
saved = pathlib.Path("data/saved")

def predict(rows: list[str]) -> list[bool]:
    atexit.register(lambda: (time.sleep(0.3), saved.touch()))
    return [saved.exists() for _ in rows]
"""


def test_a_stopped_model_keeps_its_last_write_and_starts_only_when_asked(tmp_path):
    (project := tmp_path / "project").mkdir()
    (project / "model.py").write_text(MODEL)
    file = tmp_path / "cluster.toml"
    with Cluster(1) as cluster, idunno.connect(str(cluster.directory)) as client:
        client.set_config("m", volumes=["data"], sleep_after="1h")
        client.deploy("m", project)
        assert client.predict("m", ["row"]).outputs == [False]
        assert client.stop("m").stopped
        client.get_volume("m", tmp_path / "copy", copy=client.volume("m").copies[0].number)
        assert (tmp_path / "copy/data/saved").exists()
        for refused in (lambda: client.deploy("m", tmp_path / "missing"), lambda: client.restart("m")):
            with pytest.raises(idunno.Conflict, match="idunno start m"):
                refused()
        assert not [entry for entry in client.status().attention if entry.model]

        client.set_config("m", env={"BROKEN": "1"})
        with pytest.raises(idunno.ModelFailed, match="AssertionError"):
            client.start("m")
        client.stop("m")
        client.set_config("m", unset=["env"])

        exported = client.export(file)
        assert not client.apply(file)
        file.write_text(exported.replace("stopped = true\n", ""))
        assert not client.apply(file)
        file.write_text(exported.replace("stopped = true", "stopped = false"))
        assert len(client.apply(file)) == 1
        assert client.predict("m", ["row"]).outputs == [True]
