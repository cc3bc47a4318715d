"""How often a model with a volume gets each row."""

import pytest

import idunno
from tests.cluster.harness import Cluster, free_ports

MODEL = """
import os, pathlib

def predict(text: list[str]) -> list[int]:
    log = pathlib.Path("data/log")
    if text == ["count"]:
        count = len(log.read_text())
        log.write_text("")
        return [count]
    with log.open("a") as file:
        file.write("x" * len(text))
    if text == ["die"]:
        os._exit(1)
    return [len(one) for one in text]
"""


def test_only_a_few_first_rows_run_twice(tmp_path):
    project, table = tmp_path / "project", tmp_path / "rows.csv"
    project.mkdir()
    (project / "model.py").write_text(MODEL)
    table.write_text("text\n" + "".join(f"row {number}\n" for number in range(200)))
    cluster = Cluster(1)
    cluster.configure("n1", http=f"127.0.0.1:{free_ports(1)}")
    with cluster, idunno.connect(str(cluster.directory)) as client:

        def writes():
            return client.predict("m", ["count"]).outputs[0]

        def job(name, source, output):
            cluster.command("infer", name, str(source), "--output", str(output))
            return writes()

        client.set_config("m", volumes=["data"])
        client.deploy("m", project)
        assert job("m", table, tmp_path / "alone.jsonl") == 200

        (project / "model.toml").write_text("batch = true")
        client.deploy("m", project)
        assert job("m", table, tmp_path / "together.jsonl") == 200
        cluster.command("put", str(table), "rows/a.csv")
        assert job("m", "sdfs:rows/", "sdfs:scores/") == 204

        (project / "model.py").write_text("def predict(sizes: list[int]) -> list[int]: return sizes")
        client.deploy("next", project)
        client.set_application("both", ["m", "next"])
        assert job("both", table, tmp_path / "both.jsonl") == 204
        assert job("both", "sdfs:rows/", "sdfs:both/") == 208

        with pytest.raises(idunno.IdunnoError, match="may have taken effect"):
            client.predict("m", ["die"])
        assert writes() == 1
