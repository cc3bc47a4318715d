# Models of Python behind every door of a real node.
from __future__ import annotations

import json
import struct
from pathlib import Path

import pytest

from tests.cluster.harness import Cluster, until
from tests.cluster.serving.support import post, tensors
from tests.models.reader import blocks
from tests.support.python_models import write
from tests.support.worker import png

pytestmark = pytest.mark.cluster

MODELS = {
    "double.py": """
        def predict(batch):
            if (batch == 13).any():
                raise ValueError("unlucky")
            return {"twice": batch * 2, "sum": batch.sum(axis=1)}
    """,
    "sizes.py": "def predict(batch: list[bytes]):\n    return [len(file) for file in batch]",
    "echo.py": "def answer(batch: list[dict]):\n    return batch",
    "rows.csv": "a,b\n1,2\n13,4\n5,6\n",
    "sound.wav": b"\xff\0\1",
}


def test_python_models_of_a_folder_answer_at_every_channel(tmp_path):
    write(tmp_path, MODELS)
    with Cluster(1) as cluster:
        up = cluster.json("up", "--dir", str(cluster.directory), "--models", str(tmp_path))
        states = {Path(entry["path"]).name: entry["state"] for entry in up["models"]}
        assert states == dict.fromkeys(MODELS, "passed by") | dict.fromkeys(("double.py", "sizes.py"), "deployed")
        address = up["members"][0]["http"]
        cluster.command("deploy", "echo", str(tmp_path / "echo.py"), "--api", "answer")
        assert cluster.json("models", "double")["kind"] == "python"

        first = {"twice": [2, 4], "sum": 3}
        cluster.command("infer", "double", str(tmp_path / "rows.csv"), "-o", str(tmp_path / "out"), "--max-errors", "1")
        lines = [json.loads(line) for line in (tmp_path / "out").read_text().splitlines()]
        assert (lines[0]["output"], lines[2]["output"]["sum"]) == (first, 11)
        assert "ValueError: unlucky (double.py line 4)" in lines[1]["error"]
        assert post(address, "/models/double", [1, 2])["outputs"] == [first]
        assert "unlucky" in post(address, "/models/double", [13])["error"]
        request = {"inputs": [{"name": "any", "datatype": "FP32", "shape": [2, 2], "data": [1, 2, 3, 4]}]}
        assert tensors(post(address, "/v2/models/double/infer", request)) == {
            "twice": ("FP64", [2, 2], [2, 4, 6, 8]),
            "sum": ("FP64", [2], [3, 7]),
        }

        assert cluster.json("predict", "sizes", str(tmp_path / "sound.wav"))["outputs"] == [3]
        assert post(address, "/models/sizes", png())["outputs"] == [len(png())]
        file = {"name": "file", "datatype": "BYTES", "shape": [1], "parameters": {"binary_data_size": 6}}
        head = json.dumps({"inputs": [file]}).encode()
        body, headers = head + struct.pack("<I", 2) + b"\xff\xfe", {"Inference-Header-Content-Length": len(head)}
        assert tensors(post(address, "/v2/models/sizes/infer", body, headers)) == {"output": ("INT64", [1], [2])}

        assert post(address, "/models/echo", {"a": [1]})["outputs"] == [{"a": [1]}]
        request = {"inputs": [{"name": "value", "datatype": "BYTES", "shape": [1], "data": ['{"a": 1}']}]}
        assert tensors(post(address, "/v2/models/echo/infer", request))["output"][2] == ['{"a":1}']

        cluster.down()
        address = cluster.up()["members"][0]["http"]
        for block in blocks("guides/your-project.md", "Write a model")[:2]:
            name, _, content = block.removeprefix("# ").partition("\n")
            write(tmp_path, {name: content})
        until(lambda: post(address, "/models/prices", [2, 1, 1]).get("outputs") == [13], "the model that was copied")
        assert {model["version"] for model in cluster.json("models")} == {1}
        assert "echo.py has no function predict" in cluster.command("grep", "folder of models")
