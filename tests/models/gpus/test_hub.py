"""Models of the hub on Mesa's software device, in the real sandbox, against transformers."""

from __future__ import annotations

import os
from unittest.mock import patch

import pytest
import transformers
from sentence_transformers import SentenceTransformer

import idunno
from idunno.features.gpus.runner.sessions import MAIN_WORK
from idunno.plugins.runtimes.export import image_plans
from tests.cluster.harness import Cluster
from tests.models.samples import photos
from tests.support.samples.gpus import SOFTWARE, software_device

pytestmark = pytest.mark.usefixtures("folder")

TEXTS = ["Anna lives in Paris.", "What a dull and tiresome film, from its first minute to its last.", "é"]


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster(1)
    cluster.configure(**SOFTWARE | {"gpu_memory": "2 GB"})
    with patch.dict(os.environ, software_device()), cluster:
        yield cluster


@pytest.fixture
def on_gpu(cluster, record_property, monkeypatch):
    conversion = image_plans.Conversion  # without requirements, an export uses the node's PyTorch
    monkeypatch.setattr(image_plans, "Conversion", lambda function, _, *rest: conversion(function, (), *rest))
    with idunno.connect(str(cluster.directory)) as client:

        def outputs(name, rows):
            model = name.partition("/")[2].lower()[:20].rstrip("-")
            client.deploy(model, f"hf:{name}", device="gpu")
            use = client.signature(model).devices["n1"]
            assert not MAIN_WORK.search(use.left_to_cpu)
            record_property(
                name, f"{use.operators_on_device} of {use.operators} operators on the device, not {use.left_to_cpu}"
            )
            return client.predict(model, rows).outputs

        yield outputs


@pytest.mark.parametrize(("model", "words"), [("all-MiniLM-L6-v2", 600), ("all-mpnet-base-v2", 5)])
def test_embeddings(on_gpu, compare, model, words):
    name, texts = f"sentence-transformers/{model}", [*TEXTS, "word " * words]
    compare(name, on_gpu(name, texts), SentenceTransformer(name).encode(texts))


def test_text_classification(on_gpu, compare):
    name = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
    found, wanted = on_gpu(name, TEXTS), transformers.pipeline("text-classification", name)(TEXTS)
    assert [row["label"] for row in found] == [row["label"] for row in wanted]
    compare(name, [row["score"] for row in found], [row["score"] for row in wanted])


def test_question_answering(on_gpu, cluster, compare):
    """The tests of encoders compare the CPU's answers with transformers."""
    name = "distilbert/distilbert-base-cased-distilled-squad"
    rows = [{"question": "Where does Anna live?", "context": TEXTS[0]}]
    (found,) = on_gpu(name, rows)
    with idunno.connect() as client:
        client.deploy("cpu", f"hf:{name}")
        (wanted,) = client.predict("cpu", rows).outputs
    assert found["answer"] == wanted["answer"] == "Paris"
    compare(name, [found["score"]], [wanted["score"]])


def image_pipeline(task, name, **options):
    prepare = transformers.AutoImageProcessor.from_pretrained(name, backend="pil")
    return transformers.pipeline(task, name, image_processor=prepare, **options)


def test_image_embeddings(on_gpu, compare):
    name = "facebook/dinov2-small"
    wanted = image_pipeline("image-feature-extraction", name, pool=True)(photos("holiday")[0])
    compare(name, on_gpu(name, "holiday/00.png"), wanted)


def test_image_classification(on_gpu, compare):
    name = "microsoft/resnet-50"
    wanted = image_pipeline("image-classification", name)(photos("holiday")[0])
    (found,) = on_gpu(name, "holiday/00.png")
    assert [best["label"] for best in found] == [best["label"] for best in wanted]
    compare(name, [best["score"] for best in found], [best["score"] for best in wanted])
