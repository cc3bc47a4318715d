# Text models of the Hugging Face Hub that are exported with PyTorch, beside their own libraries.
# test_hub_encoders.py has MPNet and BART.
# ruff: noqa: F811
from __future__ import annotations

import shutil
from pathlib import Path

import pytest
from huggingface_hub import snapshot_download

from idunno.plugins.runtimes.encoder.settings import EMBEDDINGS, ZERO_SHOT
from tests.models.conftest import CLOSE
from tests.models.encoders import cases
from tests.models.samples import from_hub
from tests.support.python_models import serve  # noqa: F401

ALBERT = "sentence-transformers/paraphrase-albert-small-v2"
DEBERTA = "cross-encoder/nli-deberta-v3-xsmall"
MODERNBERT = "answerdotai/ModernBERT-base"


def hub(name) -> Path:
    from_hub(name, "model.safetensors", "*.model")
    return Path(snapshot_download(name, allow_patterns=["*.json", "*.txt", "model.safetensors", "*.model"]))


@pytest.fixture(autouse=True)
def _without_copies(tmp_path):
    yield
    shutil.rmtree(tmp_path)


def test_albert(serve, compared):
    compared(ALBERT, EMBEDDINGS, "sentence-transformers", cases.embeddings(serve(hub(ALBERT)), hub(ALBERT)))


def test_a_tokenizer_that_has_only_the_file_of_sentencepiece(serve, tmp_path):
    folder = shutil.copytree(hub(ALBERT), tmp_path / "old", ignore=shutil.ignore_patterns("tokenizer.json"))
    assert cases.embeddings(serve(folder), folder) < CLOSE


def test_deberta(serve, compared):
    difference = cases.zero_shot(serve(hub(DEBERTA)), hub(DEBERTA), cases.TEXTS, candidate_labels=cases.LABELS)
    compared(DEBERTA, ZERO_SHOT, "transformers", difference)


def test_modernbert(serve, compared):
    model = serve(hub(MODERNBERT), options={"pooling": "mean"})
    compared(MODERNBERT, EMBEDDINGS, "sentence-transformers", cases.embeddings(model, hub(MODERNBERT)))
