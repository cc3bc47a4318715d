"""The guides' recipes with code of their own, on a node that has nothing but idunno installed."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import wave
from pathlib import Path

import numpy as np
import pytest
import transformers

from tests.cluster.harness import free_ports
from tests.models.reader import DOCS, blocks, follow, shell
from tests.models.samples import iris, photos

RECIPES = "integrations/hub-recipes.md"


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


def refusal(name):
    return shell(f"! idunno deploy refused hf:{name} 2>&1")


def test_a_pipeline_of_transformers():
    model = follow(RECIPES, "Any pipeline", check=True)["model"]
    texts = ["Much too long, and dull", "It was fine.", "Grüße aus Köln: 10/10"]
    assert outputs(shlex.join(["mood", *texts])) == [pytest.approx(one, abs=1e-4) for one in model(texts)]


@pytest.mark.skipif(not shutil.which("espeak-ng"), reason="espeak-ng, which synthesises the speech, is not installed")
def test_another_speech_model():
    assert "`idunno docs hub-recipes`" in refusal("facebook/wav2vec2-base-960h")
    shell("espeak-ng -s 140 -w talk.wav 'Good morning'")
    follow(RECIPES, "Other speech models")
    assert "MORNING" in outputs("listener talk.wav")[0]


def test_translation():
    assert "`idunno docs hub-recipes`" in refusal("google/flan-t5-small")
    follow(RECIPES, "Translation and summaries")
    texts = ["Translate to German: The house is small.", "What colour is the sky?"]
    tokenizer = transformers.AutoTokenizer.from_pretrained("writer")
    model = transformers.AutoModelForSeq2SeqLM.from_pretrained("writer")
    wanted = [model.generate(**tokenizer(text, return_tensors="pt"), max_new_tokens=100)[0] for text in texts]
    assert outputs(shlex.join(["writer", *texts])) == [
        tokenizer.decode(ids, skip_special_tokens=True) for ids in wanted
    ]


def test_object_detection():
    assert "`idunno docs hub-recipes`" in refusal("facebook/detr-resnet-50")
    photos("holiday")[0].save("photo.png")
    follow(RECIPES, "Object detection")
    wanted = transformers.pipeline("object-detection", "finder")("photo.png", threshold=0.1)
    assert wanted
    found = outputs("finder photo.png --param threshold=0.1")[0]["objects"]
    assert found == [one | {"score": pytest.approx(one["score"], abs=1e-4)} for one in wanted]


def test_text_to_speech():
    assert "`idunno docs hub-recipes`" in refusal("onnx-community/Kokoro-82M-v1.0-ONNX")
    Path("speaker/voices").mkdir(parents=True)
    np.zeros((512, 256), np.float32).tofile("speaker/voices/af.bin")  # for a mirror without the voices
    follow(RECIPES, "Text to speech")
    with wave.open("morning.wav") as sound:  # that voice gives no intelligible words
        assert 0.5 < sound.getnframes() / sound.getframerate() < 3
        assert any(sound.readframes(sound.getnframes()))


def test_a_language_model_in_the_server_of_transformers():
    assert "`idunno docs hub-recipes`" in refusal("HuggingFaceTB/SmolLM2-135M-Instruct")
    port = str(free_ports(1))
    start, use = (code.replace("8100", port) for code in blocks(RECIPES, "Language models without a GGUF file"))
    *install, serve = start.splitlines()
    shell("\n".join(install))
    with subprocess.Popen(shlex.split(serve)) as server:
        try:
            shell(f"curl --silent --retry 200 --retry-delay 1 --retry-connrefused 127.0.0.1:{port}/health")
            assert "Paris" in shell(use)
        finally:
            server.kill()
    shutil.rmtree("server")


def test_a_training():
    iris().to_csv("iris.csv", index=False)
    for code in blocks("reference/training.md")[:2]:
        name, _, content = code.removeprefix("# ").partition("\n")
        Path(name).write_text(content)
    shell(blocks("reference/training.md", language="bash")[0])
    row = iris().drop(columns="species").iloc[0].to_json()
    assert outputs(shlex.join(["iris", row]))[0]["label"] == "setosa"
