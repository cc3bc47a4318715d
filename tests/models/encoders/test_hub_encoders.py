# Text encoders of the Hugging Face Hub beside sentence-transformers and transformers.
# ruff: noqa: F811
from __future__ import annotations

import shutil
from pathlib import Path

import numpy as np
import pytest
import sentence_transformers
import torch
import transformers
from huggingface_hub import snapshot_download
from sentence_transformers.sentence_transformer import modules

from idunno.models.kinds.repositories import Repository
from idunno.models.openai import finish
from idunno.plugins.runtimes.encoder import transformer
from idunno.plugins.runtimes.encoder.settings import CLASSIFICATION, EMBEDDINGS, ENTITIES, RANKING, ZERO_SHOT, read
from idunno.plugins.runtimes.encoder.tokens import TextTokenizer
from tests.models.conftest import CLOSE
from tests.models.encoders import cases
from tests.support.python_models import serve  # noqa: F401

MINILM = "sentence-transformers/all-MiniLM-L6-v2"
MPNET = "sentence-transformers/all-mpnet-base-v2"
MULTILINGUAL = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2"
RERANKER = "cross-encoder/ms-marco-MiniLM-L6-v2"
SST2 = "distilbert/distilbert-base-uncased-finetuned-sst-2-english"
NER = "dslim/bert-base-NER"
BART = "facebook/bart-large-mnli"
UNUSED = ["*.bin", "*.h5", "*.ot", "*.msgpack", "onnx/*", "openvino/*", "coreml/*"]


def hub(name, ignored=UNUSED) -> Path:
    return Path(snapshot_download(name, ignore_patterns=ignored))


@pytest.fixture(autouse=True)
def _without_copies(tmp_path):
    yield
    shutil.rmtree(tmp_path)


@pytest.mark.parametrize("name", [MINILM, MPNET, "intfloat/e5-small-v2", MULTILINGUAL])
def test_embeddings(serve, compared, name):
    compared(name, EMBEDDINGS, "sentence-transformers", cases.embeddings(serve(hub(name)), hub(name)))


def test_embeddings_from_an_onnx_file(serve, compared):
    name, options = "Xenova/all-MiniLM-L6-v2", {"pooling": "mean", "normalize": "true", "max_length": "256"}
    model = serve(hub(name, ["onnx/model_*"]), options=options)
    compared(name, EMBEDDINGS, "sentence-transformers", cases.embeddings(model, hub(MINILM)))


@pytest.mark.parametrize(
    ("pooling", "include_prompt"),
    [("cls", True), (("max", "weightedmean", "mean_sqrt_len_tokens", "lasttoken"), False)],
)
def test_dense_modules_and_prompts(serve, tmp_path, pooling, include_prompt):
    torch.manual_seed(0)
    pool = modules.Pooling(384, pooling, include_prompt)
    stack = [
        modules.Transformer(str(hub(MINILM)), max_seq_length=64),
        pool,
        modules.Dense(pool.get_embedding_dimension(), 96),
        modules.Dense(96, 48, bias=False, activation_function=torch.nn.GELU(), use_residual=True),
        modules.Normalize(),
    ]
    prompts = {"query": "Find what answers this: ", "document": "passage: "}
    made = sentence_transformers.SentenceTransformer(modules=stack, prompts=prompts, default_prompt_name="document")
    made.save(str(folder := tmp_path / "made"), create_model_card=False)
    model = serve(folder)
    assert cases.embeddings(model, folder) < CLOSE
    assert cases.embeddings(model, folder, prompt_name="query") < CLOSE


def test_int8_is_close_and_independent_of_neighbours(serve):
    exact = np.array(serve(hub(MINILM))(cases.TEXTS))
    alone, mixed = np.split(np.array(cases.alone_and_mixed(serve(hub(MINILM), quantize="int8"), cases.TEXTS)), 2)
    assert np.array_equal(alone, mixed)
    assert (alone * exact).sum(axis=1).min() > 0.97


def test_reranker(serve, compared):
    model = serve(hub(RERANKER))
    compared(RERANKER, RANKING, "sentence-transformers", cases.ranking(model, hub(RERANKER)))
    query, reference = cases.PAIRS[0][0], sentence_transformers.CrossEncoder(str(hub(RERANKER)), device="cpu")
    wanted = reference.rank(query, cases.TEXTS, top_k=4, activation_fn=torch.nn.Sigmoid())
    found = model.call("rerank", query=query, documents=cases.TEXTS, top_n=4)["results"]
    assert [one["relevance_score"] for one in found] == pytest.approx([one["score"] for one in wanted], abs=CLOSE)
    assert found[0]["index"] == wanted[0]["corpus_id"]


def test_a_reranker_that_sentence_transformers_has_saved(serve, tmp_path):
    made = sentence_transformers.CrossEncoder(str(hub(RERANKER)), activation_fn=torch.nn.Tanh(), max_length=41)
    made.save(str(folder := tmp_path / "made"), create_model_card=False)
    assert cases.ranking(serve(folder), folder) < CLOSE


def test_text_classification(serve, compared):
    compared(SST2, CLASSIFICATION, "transformers", cases.classification(serve(hub(SST2)), hub(SST2)))


def test_named_entities(serve, compared):
    compared(NER, ENTITIES, "transformers", cases.entities(serve(hub(NER)), hub(NER)))


def test_zero_shot_after_an_export(serve, compared):
    texts = [*cases.TEXTS[:4], cases.TEXTS[5]]
    difference = cases.zero_shot(serve(hub(BART)), hub(BART), texts, candidate_labels=cases.LABELS[:2])
    compared(BART, ZERO_SHOT, "transformers", difference)


@pytest.mark.parametrize(
    "name", [MINILM, MPNET, MULTILINGUAL, SST2, NER, "FacebookAI/roberta-base", "FacebookAI/xlm-roberta-base"]
)
def test_token_ids_are_those_of_transformers(name):
    folder = Path(snapshot_download(name, allow_patterns=["*.json", "*.txt"], ignore_patterns=UNUSED))
    sizes = {path.name: path.stat().st_size for path in folder.iterdir()}
    reference = transformers.AutoTokenizer.from_pretrained(folder)
    rows = [(text,) for text in cases.TEXTS] + [pair for pair in cases.PAIRS if pair[1]]
    rows += [(cases.PARAGRAPH * one, cases.PARAGRAPH * two) for one in (1, 2, 9) for two in (1, 2, 9)]
    for lacks in ("", "tokenizer.json"):
        repository = Repository(
            name, {k: n for k, n in sizes.items() if k != lacks}, lambda one: (folder / one).read_bytes()
        )
        settings = transformer.tokenization_of(repository, "", read(repository, "config.json", transformer.Config), 64)
        if settings.file:
            for row, found in zip(rows, finish(TextTokenizer(folder, settings).encode(rows)), strict=True):
                assert found.ids == reference(*row, truncation=True, max_length=64)["input_ids"], row
