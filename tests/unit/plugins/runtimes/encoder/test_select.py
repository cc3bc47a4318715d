# What a repository is served as, which of its files are needed, and what is refused.
from __future__ import annotations

import json

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.kinds.repositories import Choices, Repository
from idunno.plugins.runtimes.encoder.find import select

BERT = {"model_type": "bert", "architectures": ["BertModel"], "max_position_embeddings": 512}
STACK = [
    {"type": "sentence_transformers.models.Transformer"},
    {"type": "sentence_transformers.models.Pooling", "path": "1"},
]
EMBEDDER = {"modules.json": STACK, "1/config.json": {"pooling_mode_cls_token": True}}


def selected(files=(), task="", quantize="", options=(), tag="", **config):
    """A file whose content is None is left out. Weights cannot be read."""
    given = {"config.json": BERT | config, "tokenizer.json": ..., "model.safetensors": ..., **dict(files)}
    sizes = {name: 1 for name, content in given.items() if content is not None}
    repository = Repository("hf:a/b", sizes, lambda name: json.dumps(given[name]).encode(), tag)
    return select(repository, Choices(task, quantize, dict(options)))


def head(*labels, architecture="BertForSequenceClassification", **config):
    return {"architectures": [architecture], "id2label": dict(enumerate(labels)), **config}


def after_pooling(kind, **files):
    return EMBEDDER | {"modules.json": [*STACK, {"type": kind, "path": "2"}]} | files


@pytest.mark.parametrize(
    ("given", "task", "activation"),
    [
        ({"files": EMBEDDER}, "feature-extraction", "Identity"),
        ({"files": EMBEDDER, "task": "sentence-similarity"}, "feature-extraction", "Identity"),
        (head("LABEL_0"), "text-ranking", "Sigmoid"),
        (
            head("x", sbert_ce_default_activation_function="torch.nn.modules.linear.Identity"),
            "text-ranking",
            "Identity",
        ),
        (head("toxic"), "text-classification", "Sigmoid"),
        (head("no", "yes"), "text-classification", "Softmax"),
        (head("a", "b", problem_type="multi_label_classification"), "text-classification", "Sigmoid"),
        (head("stars", problem_type="regression"), "text-classification", "Identity"),
        (head("ENTAILMENT", "other"), "zero-shot-classification", "Softmax"),
        (head("ENTAILMENT", "other", task="text-classification"), "text-classification", "Softmax"),
        (head("O", "B-X", architecture="BertForTokenClassification"), "token-classification", "Softmax"),
    ],
)
def test_the_files_decide_the_task_unless_the_user_does(given, task, activation):
    settings = selected(**given).settings
    assert (settings["task"], settings["activation"]) == (task, activation)


@pytest.mark.parametrize(
    "given",
    [
        {"architectures": ["LlamaForCausalLM"], "model_type": "llama"},
        {"architectures": None, "model_type": "style_text_to_speech_2"},
        {"architectures": None, "model_type": "style_text_to_speech_2", "options": {"pooling": "mean"}},
        {"architectures": ["MarianMTModel"], "model_type": "marian", "d_model": 512},
        {"model_type": "vits", "hidden_size": 192, "tag": "text-to-speech", "options": {"pooling": "mean"}},
        {"files": {"preprocessor_config.json": {}}},
        {"files": {"tokenizer.json": None}},
        {"files": {"model.safetensors": None, "model.gguf": ...}},
        {"files": EMBEDDER, "task": "text-generation"},
    ],
)
def test_models_of_other_kinds_are_left_to_them(given):
    assert selected(**given) is None


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({}, "--option pooling=mean"),
        ({"model_type": "unheard", "hidden_size": 8, "tag": "sentence-similarity"}, "--option pooling=mean"),
        ({"model_type": "unheard", "hidden_size": 8, "options": {"pooling": "mean"}}, "unsupported architecture"),
        ({"options": {"pooling": "median"}}, "pooling is one of cls, max"),
        ({"files": EMBEDDER, "options": {"pooling": "mean"}}, "omit the option pooling"),
        ({"files": EMBEDDER, "options": {"pairs": "true"}}, "no option"),
        ({"files": EMBEDDER, "options": {"max_length": "513"}}, "at most 512"),
        ({"files": EMBEDDER, "options": {"normalize": "perhaps"}}, "--option is not valid"),
        ({"files": EMBEDDER, "quantize": "int4"}, "not to 'int4'"),
        ({"files": EMBEDDER, "quantize": "int8", "model_type": "albert"}, "omit --quantize"),
        ({"files": EMBEDDER, "auto_map": {"AutoModel": "a.B"}}, "code of its own"),
        ({"files": EMBEDDER, "model_type": "unheard"}, "unsupported architecture"),
        ({"files": EMBEDDER, "task": "text-ranking"}, "ForSequenceClassification"),
        ({"files": EMBEDDER | {"1/config.json": None}}, "lacks 1/config.json"),
        ({"files": EMBEDDER | {"modules.json": {"a": 1}}}, "modules.json of hf:a/b is not valid"),
        ({"files": EMBEDDER | {"sentence_bert_config.json": {"query_length": 9}}}, "query_length"),
        ({"files": EMBEDDER | {"sentence_bert_config.json": {"tokenizer_args": {"do_lower_case": 0}}}}, "do_lower"),
        ({"files": after_pooling("sentence_transformers.models.LSTM")}, "the module LSTM"),
        ({"files": after_pooling("theirs.Normalize")}, "the module theirs.Normalize"),
        ({"files": after_pooling("sentence_transformers.models.Dense")}, "lacks 2/model.safetensors"),
        ({"files": {"config.json": []}}, "config.json of hf:a/b is not valid"),
        (head("a", "b", task="rerank"), "has one score"),
        (head("a", "b", task="zero-shot"), "the label entailment"),
        ({"architectures": ["BertForMultipleChoice"]}, "the tasks of text encoders are"),
    ],
)
def test_what_cannot_be_served_exactly_is_refused(given, message):
    with pytest.raises(InvalidArgument, match=message):
        selected(**given)


def test_pytorch_is_the_last_resort():
    others = EMBEDDER | dict.fromkeys(
        ["pytorch_model.bin", "onnx/model.onnx", "onnx/model_quantized.onnx", "vocab.txt"], ...
    )
    direct, from_onnx = selected(others), selected(others | {"model.safetensors": None})
    assert (direct.files, direct.conversion) == (["model.safetensors", "tokenizer.json"], None)
    assert (from_onnx.files, from_onnx.conversion) == (["onnx/model.onnx", "tokenizer.json"], None)
    for exported in (
        selected(others | {"model.safetensors": None, "onnx/model.onnx": None}),
        selected(others, options={"export": "true"}),
        selected(EMBEDDER, position_embedding_type="relative_key"),
    ):
        assert exported.conversion is not None
        assert exported.settings["weights"] == ("model.onnx",)


@pytest.mark.parametrize(
    ("given", "tokens_max"),
    [
        ({"files": {"tokenizer_config.json": {"model_max_length": 10**30}}}, 512),
        ({"files": {"tokenizer_config.json": {"model_max_length": 128}}}, 128),
        (
            {
                "files": {
                    "tokenizer_config.json": {"model_max_length": 128},
                    "sentence_bert_config.json": {"max_seq_length": 256},
                }
            },
            256,
        ),
        ({"files": {"sentence_bert_config.json": {"max_seq_length": 256}}, "options": {"max_length": "300"}}, 300),
        ({"files": {}, "model_type": "roberta", "max_position_embeddings": 514, "pad_token_id": 1}, 512),
    ],
)
def test_the_length_is_the_repositorys(given, tokens_max):
    found = selected(**given | {"files": EMBEDDER | given["files"]})
    assert found.settings["tokenization"]["tokens_max"] == tokens_max
