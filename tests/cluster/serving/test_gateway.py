# Models asked over HTTP, while processes die and the node of the model stops.
from __future__ import annotations

import base64
import http.client
import json
import os
import signal
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from PIL import Image

from tests.cluster.harness import DIGITS, Cluster, until
from tests.cluster.serving.support import children

pytestmark = pytest.mark.cluster


def get(address: str, path: str, row: list[float] | None = None) -> Any:
    """What a client hears that waits and does not try again."""
    connection = http.client.HTTPConnection(address, timeout=20)
    connection.request("GET" if row is None else "POST", path, row and json.dumps(row))
    answer = connection.getresponse()
    content = json.loads(answer.read())
    connection.close()
    assert answer.status == 200, content
    return content


def ask(address: str, row: list[float]) -> Any:
    return get(address, "/models/digits", row)["outputs"][0]["label"]


def change(address: str, how: str, **parameters: str) -> int:
    connection = http.client.HTTPConnection(address, timeout=60)
    connection.request("POST", f"/v2/repository/models/digits/{how}", json.dumps({"parameters": parameters}))
    status = connection.getresponse().status
    connection.close()
    return status


def test_every_node_answers_over_http_whatever_process_dies(tmp_path: Path) -> None:
    with Cluster(2, real_children=True) as cluster:
        cluster.command("deploy", "digits", str(DIGITS / "digits.onnx"), "--workers", "1")
        addresses = {member["name"]: member["http"] for member in cluster.json("members")}
        (holder,) = cluster.json("models")[0]["workers"]
        other = next(name for name in addresses if name != holder)
        image = tmp_path / "two.png"
        Image.fromarray(np.zeros((8, 8), np.uint8)).save(image)
        (label,) = (row["label"] for row in cluster.json("predict", "digits", str(image))["outputs"])
        zeros = [0.0] * 64
        assert [ask(address, zeros) for address in addresses.values()] == [label, label]
        described = [get(address, "/v2/models/digits") for address in addresses.values()]
        assert described[0] == described[1]
        assert described[0]["inputs"][0]["shape"] == [-1, 1, 8, 8]

        rows = np.random.default_rng(0).integers(0, 17, (20, 64)).astype(np.float32)
        np.save(tmp_path / "rows.npy", rows.reshape(20, 1, 8, 8))
        lines = cluster.command("infer", "digits", str(tmp_path / "rows.npy"), "--output", "-").splitlines()
        for row, line in zip(rows.tolist(), lines, strict=True):
            (online,), of_job = get(addresses[other], "/models/digits", row)["outputs"], json.loads(line)["output"]
            assert online["label"] == of_job["label"]
            assert online["probabilities"] == pytest.approx(of_job["probabilities"], abs=1e-5)

        for node, module in ((holder, "idunno.gateway.process"), (holder, "idunno.runner.main")):
            before = children(cluster, node, module)
            assert before
            for process in before:
                os.kill(process, signal.SIGKILL)
            assert [ask(address, zeros) for address in addresses.values()] == [label, label]
            until(lambda: set(children(cluster, node, module)) - set(before), f"another {module}")  # noqa: B023

        assert change(addresses[other], "unload") == 200  # this test runs as the nodes' user
        assert cluster.json("models")[0]["state"] == "undeployed"
        assert change(addresses[holder], "load") == 200  # only one of the two is the scheduler
        assert ask(addresses[other], zeros) == label
        file = base64.b64encode((DIGITS / "digits.onnx").read_bytes()).decode()
        assert change(addresses[other], "load", **{"config": "{}", "file:1/model.onnx": file}) == 200
        assert [get(address, "/models/digits", zeros)["version"] for address in addresses.values()] == [2, 2]
        cluster.kill(other)
        assert ask(addresses[holder], zeros) == label
