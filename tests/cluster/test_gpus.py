"""Vulkan from the CLI to Mesa's software device, in the real sandbox. n1 allows that device,
and n2 only real ones."""

from __future__ import annotations

import json
import os
from pathlib import Path
from unittest.mock import patch

import numpy as np
import onnxruntime as ort
import pytest

import idunno
from idunno.features.gpus.runner.sessions import MAIN_WORK
from idunno.sandbox.child.confine import why_not
from tests.cluster.harness import Cluster, CommandFailed
from tests.support.encoders import embedding_model
from tests.support.samples.gpus import SOFTWARE, TINY, graph_file, software_device

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(bool(why_not()), reason=why_not())]


@pytest.fixture(scope="module")
def cluster():
    with patch.dict(os.environ, software_device()):
        cluster = Cluster(2)
        cluster.configure(**SOFTWARE)
        cluster.configure("n2", gpu_software=False)
        with cluster, idunno.connect(str(cluster.directory)) as cluster.client:
            yield cluster


def test_doctor_runs_a_model_and_refuses_a_software_device_unless_it_is_allowed(cluster):
    shown = cluster.look("doctor")
    assert "  sandbox: on\n" in shown
    assert "steps passed: discovery, sandbox, device files, driver, provider, session, comparison\n" in shown
    allowed, refused = (line for line in shown.splitlines() if " gpus, n" in line)
    assert allowed.split()[:3] == ["ok", "gpus,", "n1:"]
    assert refused.split()[:3] == ["problem", "gpus,", "n2:"]
    assert 'GPU step "discovery" failed: it is a software device' in refused


def test_an_onnx_model_answers_as_on_the_cpu_and_shows_its_device(cluster, tmp_path):
    cluster.look("deploy", "tiny", TINY, "--device", "gpu")
    ((worker, use),) = cluster.json("models", "tiny")["devices"].items()
    assert (worker, use["is_software"], use["operators_on_device"]) == ("n1", True, use["operators"])
    assert f"n1: {use['name']}, a software device, runs {use['operators']} of" in cluster.look("models", "tiny")

    rows = np.random.default_rng(0).normal(size=(20, 2, 4, 4)).astype(np.float32)
    (expected,) = ort.InferenceSession(TINY).run(None, {"x": rows})
    np.testing.assert_allclose(cluster.client.predict("tiny", rows).outputs, expected, atol=1e-5)

    rows[0, 0, 0, 0] = np.nan
    np.save(tmp_path / "rows.npy", rows)
    cluster.look("infer", "tiny", str(tmp_path / "rows.npy"), "--max-errors", "1", "-o", str(tmp_path / "out.jsonl"))
    missing, *others = map(json.loads, (tmp_path / "out.jsonl").read_text().splitlines())
    assert "missing or infinite" in missing["error"]
    np.testing.assert_allclose([row["output"] for row in others], expected[1:], atol=1e-5)
    cluster.look("undeploy", "tiny", "--yes")


def test_a_computed_index_is_checked_by_the_cpu_or_has_a_warning(cluster, tmp_path):
    graph = """(int64[N, 2] x) => (float[N] y) <float[3] table = {1, 2, 3}, int64 first = {0}, int64 second = {1}> {
        user = Gather <axis = 1> (x, first) [named] a = Gather(table, user)
        item = Gather <axis = 1> (x, second) b = Gather(table, item) y = Mul(a, b)}"""
    file, warned = graph_file(tmp_path / "model.onnx", graph), []
    for options in ({"device": "cpu"}, {"device": "gpu", "canary": 10}):
        lines = []
        cluster.client.deploy("ids", file, told=lines.append, **options)
        warned.append(any("wrong output" in line for line in lines))
    assert warned == [False, True]
    cluster.look("promote", "ids")
    assert cluster.client.predict("ids", [[1, 2]]).outputs == [6]
    with pytest.raises(idunno.IdunnoError, match="out of data bounds"):
        cluster.client.predict("ids", [[7, 2]])
    assert cluster.client.signature("ids").devices["n1"].unchecked_lookups == 1  # the one without a name
    cluster.look("undeploy", "ids", "--yes")


def test_an_encoder_answers_as_on_the_cpu(cluster, tmp_path):
    folder, texts = str(embedding_model(tmp_path)), ["a cat", "a much longer text about a dog"]
    with patch("idunno.plugins.runtimes.encoder.find.REQUIREMENTS", ()):  # the nodes have its engine
        for device in ("cpu", "gpu"):
            cluster.look("deploy", device, folder, "--device", device, "--workers", "1")
    np.testing.assert_allclose(
        cluster.client.predict("gpu", texts).outputs, cluster.client.predict("cpu", texts).outputs, atol=1e-4
    )
    assert not MAIN_WORK.search(cluster.client.signature("gpu").devices["n1"].left_to_cpu)
    assert not cluster.client.signature("cpu").devices
    cluster.look("undeploy", "gpu", "--yes")


@pytest.mark.parametrize(
    ("graph", "error"),
    [
        ("(double[N, 2] x) => (double[N, 2] y) {y = Neg(x)}", "runs none of the model's main operators"),
        (
            "(float[N, 2] x) => (float[N, 2] y) {noise = RandomNormalLike <seed = 1.0> (x) y = Add(x, noise)}",
            "the outputs differ from the CPU's",
        ),
    ],
)
def test_a_fallback_or_other_outputs_fail_the_deploy(cluster, tmp_path, graph, error):
    with pytest.raises(CommandFailed, match=error):
        cluster.look("deploy", "refused", graph_file(tmp_path / "model.onnx", graph), "--device", "gpu")


def test_other_kinds_are_refused(cluster):
    with pytest.raises(CommandFailed, match="kind python cannot run on a GPU"):
        cluster.look("deploy", "echo", str(Path(idunno.__file__).parent / "models/examples/echo.py"), "--device", "gpu")
