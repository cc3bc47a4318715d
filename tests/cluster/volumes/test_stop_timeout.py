"""The stop timeout of a model.py that saves into its volume at its exit."""

import pytest

import idunno
from tests.cluster.harness import Cluster, free_ports, until

MODEL = """
import atexit, os, pathlib, time

saved = pathlib.Path("data/saved")

def predict(steps: list[str]) -> list[str]:
    if steps == ["hang"]:
        atexit.register(time.sleep, 99)
    if steps == ["fail"]:
        atexit.register(os._exit, 3)
    if steps == ["save"]:
        atexit.register(lambda: (time.sleep(2.5), saved.touch()))
    return [f"{os.getpid()} {saved.exists()}" for _ in steps]
"""


def test_the_timeout_applies_to_the_running_process_and_a_kill_is_reported_once(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/seed.txt").write_text("seed")
    (tmp_path / "model.py").write_text(MODEL)
    cluster, told = Cluster(1), []
    cluster.configure("n1", http=f"127.0.0.1:{free_ports(1)}")
    with cluster, idunno.connect(str(cluster.directory)) as client:
        client.set_config("m", volumes=["data"])
        client.deploy("m", tmp_path)
        with pytest.raises(idunno.InvalidArgument, match="1 to 1800"):
            client.set_config("m", stop_timeout=1801)

        process = str(client.predict("m", ["hang"]).outputs)
        client.set_config("m", stop_timeout=1)
        assert str(client.predict("m", ["read"]).outputs) == process
        client.deploy("m", tmp_path, told=told.append)

        client.predict("m", ["save"])
        client.set_config("m", env={"A": "1"}, unset=["stop-timeout"], told=told.append)
        assert "True" in str(client.predict("m", ["read"]).outputs)

        client.predict("m", ["fail"])
        client.set_config("m", env={"A": "2"}, told=told.append)
    warning, failure = [text for text in told if "did not stop cleanly" in text]
    assert "version 1" in warning
    assert "idunno config m --stop-timeout" in warning
    assert "idunno logs --model m" in failure


def test_a_copy_during_a_shutdown_waits_for_the_save(tmp_path):
    (tmp_path / "model.py").write_text(MODEL.replace("(time.sleep(2.5)", "(open('data/begun', 'w'), time.sleep(2.5)"))
    with Cluster(1) as cluster, idunno.connect(str(cluster.directory)) as client:
        client.set_config("m", volumes=["data"])
        client.deploy("m", tmp_path)
        client.predict("m", ["save"])
        restart = cluster.start("restart", "m")
        until(lambda: list(cluster.directory.glob("n1/volumes/*/files/data/begun")), "the shutdown")
        assert client.get_volume("m", tmp_path / "copy").consistency == "clean"
        assert (tmp_path / "copy/data/saved").exists()
        restart.communicate(timeout=60)
        assert restart.returncode == 0
