"""The guides' recipes with code of their own, on a node that has nothing but idunno installed."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.cluster.harness import free_ports
from tests.models.reader import DOCS, blocks, follow, shell
from tests.models.samples import iris


@pytest.fixture(scope="module")
def plain_node():
    with tempfile.TemporaryDirectory(prefix="idunno-test-") as folder, pytest.MonkeyPatch.context() as patch:
        subprocess.run([sys.executable, "-m", "venv", f"{folder}/venv"], check=True)
        patch.delenv("PYTHONPATH", raising=False)
        patch.setenv("PATH", f"{folder}/venv/bin", prepend=os.pathsep)
        patch.setenv("IDUNNO_CLUSTER", f"{folder}/cluster")
        patch.setenv("IDUNNO_HOME", f"{folder}/home")
        subprocess.run(["pip", "install", "--quiet", str(DOCS.parent)], check=True)
        port = free_ports(2)
        try:
            shell(f"idunno up --nodes 1 --port {port} --http {port + 1}")
            yield
        finally:
            shell("idunno down")


@pytest.fixture(autouse=True)
def _in_an_empty_folder(plain_node, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def outputs(arguments):
    return json.loads(shell(f"idunno predict --json {arguments}"))["outputs"]


def test_a_pipeline_of_transformers():
    model = follow("guides/python-models.md", "Serve a Hugging Face pipeline", check=True)["model"]
    texts = ["Much too long, and dull", "It was fine.", "Grüße aus Köln: 10/10"]
    assert outputs(shlex.join(["mood", *texts])) == [pytest.approx(one, abs=1e-4) for one in model(texts)]


@pytest.mark.skipif(not shutil.which("espeak-ng"), reason="espeak-ng, which synthesises the speech, is not installed")
def test_another_speech_model():
    shell("espeak-ng -s 140 -w talk.wav 'Good morning'")
    follow("guides/speech.md", "Other speech models")
    assert "MORNING" in outputs("listener talk.wav")[0]


def test_a_training():
    iris().to_csv("iris.csv", index=False)
    for code in blocks("guides/training.md")[:2]:
        name, _, content = code.removeprefix("# ").partition("\n")
        Path(name).write_text(content)
    shell(blocks("guides/training.md", language="bash")[0])
    row = iris().drop(columns="species").iloc[0].to_json()
    assert outputs(shlex.join(["iris", row]))[0]["label"] == "setosa"
