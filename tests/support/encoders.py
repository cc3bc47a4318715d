# Tiny text encoders with random weights, in folders as `save_pretrained` writes them.
from __future__ import annotations

import json
import string
from pathlib import Path

import numpy as np

from tests.support.python_models import write

WORDS = "the a cat dog sleeps on sofa is good bad film paris berlin anna lives in this example about query passage"
VOCABULARY = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *WORDS.split()]
VOCABULARY += [one for one in string.ascii_lowercase + string.digits + ".,:?" if one != "a"]
VOCABULARY += [f"##{one}" for one in string.ascii_lowercase + string.digits]
WIDTH, TOKENS_MAX = 16, 32


def bert_weights(labels=0, seed=0, width=WIDTH):
    """Of two layers. With `labels`, as below the head of a classifier."""
    random, shapes = np.random.default_rng(seed), {"embeddings.LayerNorm": (width,), "pooler.dense": (width, width)}
    for layer in ("encoder.layer.0", "encoder.layer.1"):
        shapes |= {
            f"{layer}.attention.{name}": (width, width)
            for name in ("self.query", "self.key", "self.value", "output.dense")
        }
        shapes |= {f"{layer}.intermediate.dense": (2 * width, width), f"{layer}.output.dense": (width, 2 * width)}
        shapes |= {f"{layer}.{name}.LayerNorm": (width,) for name in ("attention.output", "output")}
    tables = {"word": len(VOCABULARY), "position": 2 * TOKENS_MAX, "token_type": 2}
    weights = {
        f"embeddings.{name}_embeddings.weight": random.normal(0, 1, (rows, width)) for name, rows in tables.items()
    }
    for name, shape in shapes.items():
        weights[f"{name}.weight"] = random.normal("LayerNorm" in name, 0.2, shape)
        weights[f"{name}.bias"] = random.normal(0, 0.1, shape[0])
    if labels:
        weights = {f"bert.{name}": one for name, one in weights.items()}
        weights |= {"classifier.weight": random.normal(0, 1, (labels, width)), "classifier.bias": np.zeros(labels)}
    return {name: one.astype(np.float32) for name, one in weights.items()}


def safetensors(weights, type_="F32") -> bytes:
    header, data = {"__metadata__": {"format": "pt"}}, b""
    for name, one in weights.items():
        values = one.astype("<f2" if type_ == "F16" else "<f4")
        content = (values.view("<u4") >> 16).astype("<u2").tobytes() if type_ == "BF16" else values.tobytes()
        header[name] = {"dtype": type_, "shape": one.shape, "data_offsets": [len(data), len(data) + len(content)]}
        data += content
    text = json.dumps(header).encode()
    return len(text).to_bytes(8, "little") + text + data


def write_json(folder: Path, files: dict) -> Path:
    """A value that is not bytes is written as JSON."""
    return write(folder, {name: one if isinstance(one, bytes) else json.dumps(one) for name, one in files.items()})


def bert(folder: Path, architecture="BertModel", labels=(), seed=0, width=WIDTH, **config) -> Path:
    """Without the files of sentence-transformers."""
    config = {
        "model_type": "bert",
        "architectures": [architecture],
        "vocab_size": len(VOCABULARY),
        "hidden_size": width,
        "intermediate_size": 2 * width,
        "num_hidden_layers": 2,
        "num_attention_heads": 2,
        "max_position_embeddings": 2 * TOKENS_MAX,
        "pad_token_id": 0,
        **(
            {"id2label": dict(enumerate(labels)), "label2id": {one: at for at, one in enumerate(labels)}}
            if labels
            else {}
        ),
        **config,
    }
    files = {
        "config.json": config,
        "model.safetensors": safetensors(bert_weights(len(labels), seed, width)),
        "tokenizer_config.json": {"do_lower_case": True, "model_max_length": TOKENS_MAX},
        "vocab.txt": "\n".join([*VOCABULARY, ""]).encode(),
    }
    return write_json(folder, files)


def embedding_model(folder: Path, seed=0, width=WIDTH, pooling=None, layers=("Normalize",), **model) -> Path:
    """`pooling`: its config.json. `layers`: the modules after it. `model`: the content of
    config_sentence_transformers.json."""
    kinds = ["Transformer", "Pooling", *layers]
    modules = [
        {
            "idx": at,
            "name": str(at),
            "path": f"{at}_{kind}" if at else "",
            "type": f"sentence_transformers.models.{kind}",
        }
        for at, kind in enumerate(kinds)
    ]
    files = {
        "modules.json": modules,
        "1_Pooling/config.json": {"word_embedding_dimension": width} | (pooling or {"pooling_mode_mean_tokens": True}),
        "config_sentence_transformers.json": model,
    }
    return write_json(bert(folder, seed=seed, width=width), files)


def reranker(folder: Path, **config) -> Path:
    return bert(folder, "BertForSequenceClassification", ["LABEL_0"], **config)


def classifier(folder: Path, labels=("negative", "neutral", "positive"), **config) -> Path:
    return bert(folder, "BertForSequenceClassification", labels, **config)


def zero_shot_model(folder: Path) -> Path:
    return classifier(folder, ("contradiction", "neutral", "entailment"))


def entity_model(folder: Path) -> Path:
    return bert(folder, "BertForTokenClassification", ("O", "B-PER", "I-PER", "B-LOC", "I-LOC"))
