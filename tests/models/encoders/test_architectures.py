# Each architecture whose graph is written from its weights, with each head, beside transformers.
# ruff: noqa: F811
from __future__ import annotations

import pytest
import torch
import transformers
from huggingface_hub import snapshot_download

from idunno.plugins.runtimes.encoder.transformer import BERTS, WORD_PIECES
from tests.models.conftest import CLOSE
from tests.models.encoders import cases
from tests.support.python_models import serve  # noqa: F401

TOKENIZERS = dict.fromkeys(WORD_PIECES, "sentence-transformers/all-MiniLM-L6-v2") | {
    "mpnet": "sentence-transformers/all-mpnet-base-v2"
}
NLI = {"id2label": dict(enumerate(["entailment", "neutral", "contradiction"]))}
NLI["label2id"] = {label: number for number, label in NLI["id2label"].items()}


@pytest.fixture
def saved(tmp_path):
    def save(model_type, head="", dtype=torch.float32, shard="1GB", **config):
        """A tiny model with random weights, which are large enough to show an error."""
        name = TOKENIZERS.get(model_type, "FacebookAI/roberta-base")
        files = snapshot_download(name, allow_patterns=["*.json", "*.txt"])
        tokenizer = transformers.AutoTokenizer.from_pretrained(files, model_max_length=200)
        sizes = {"hidden_size": 24, "num_hidden_layers": 2, "num_attention_heads": 3, "vocab_size": len(tokenizer)}
        sizes |= {"hidden_dim" if model_type == "distilbert" else "intermediate_size": 40}
        torch.manual_seed(0)
        config = transformers.AutoConfig.for_model(model_type, pad_token_id=tokenizer.pad_token_id, **sizes, **config)
        model = getattr(transformers, f"AutoModel{head}").from_config(config)
        for parameter in model.parameters():
            parameter.data += 0.2 * torch.randn_like(parameter)
        model.to(dtype).save_pretrained(tmp_path / "saved", max_shard_size=shard)
        tokenizer.save_pretrained(tmp_path / "saved")
        return tmp_path / "saved"

    return save


@pytest.mark.parametrize("model_type", BERTS)
def test_hidden_states(serve, saved, model_type):
    folder = saved(model_type)
    assert cases.embeddings(serve(folder, options={"pooling": "mean"}), folder) < CLOSE


@pytest.mark.parametrize("model_type", BERTS)
def test_pairs(serve, saved, model_type):
    folder = saved(model_type, "ForSequenceClassification", num_labels=3)
    assert cases.classification(serve(folder, options={"pairs": "true"}), folder, pairs=True) < CLOSE


@pytest.mark.parametrize("model_type", BERTS)
def test_entities(serve, saved, model_type):
    folder = saved(model_type, "ForTokenClassification", id2label=dict(enumerate(["O", "B-X", "I-X", "I-Y-Z", "W"])))
    assert cases.entities(serve(folder), folder) < CLOSE


@pytest.mark.parametrize(
    "how",
    [
        {"dtype": torch.float16, "hidden_act": "gelu_new"},
        {"dtype": torch.bfloat16, "hidden_act": "relu", "problem_type": "regression"},
        {"shard": "10kB", "problem_type": "multi_label_classification"},
        {"hidden_act": "silu"},  # it is exported
    ],
)
def test_other_forms(serve, saved, how):
    folder = saved("bert", "ForSequenceClassification", **how)
    assert cases.classification(serve(folder), folder) < CLOSE


@pytest.mark.parametrize(
    "params",
    [
        {"candidate_labels": cases.LABELS},
        {"candidate_labels": "travel, politics", "multi_label": True, "hypothesis_template": "It is about {}!"},
        {"candidate_labels": ["travel"]},
    ],
)
def test_zero_shot(serve, saved, params):
    folder = saved("roberta", "ForSequenceClassification", **NLI)
    assert cases.zero_shot(serve(folder), folder, cases.TEXTS, **params) < CLOSE
