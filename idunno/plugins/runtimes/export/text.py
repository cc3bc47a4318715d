# The conversions of text models, one for each head. A graph takes batches that are padded on the
# right, with any token.
from __future__ import annotations

import gc
import inspect
import json
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import numpy as np
import torch
import transformers

from idunno.plugins.runtimes.export import graphs
from idunno.plugins.runtimes.export.plans import GRAPH, TOKENIZER, WAY_OUT, WEIGHTS
from idunno.plugins.runtimes.interface import CONFIG, ModelFailed

CLASSES: Final = {
    "hidden": "AutoModel",
    "sequence": "AutoModelForSequenceClassification",
    "token": "AutoModelForTokenClassification",
    "span": "AutoModelForQuestionAnswering",
}
INPUTS: Final = ("input_ids", "attention_mask", "token_type_ids")
CHECKED_TOKENS_MAX: Final = 2_048
"""Attention takes memory by the square of the length: 3 GB in each layer at 8,192 tokens."""
TEXT: Final = "The ferry left at 7:45, although Zoë's tickets were still in Zürich. Никто не знал почему. 天气很好。"


def _convert(head: str, given: Path, made: Path, settings: Mapping[str, Any]) -> None:
    folder = _transformer_folder(given)
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder, **graphs.LOCAL)
    if not hasattr(tokenizer, "backend_tokenizer"):
        raise ModelFailed(f"its {type(tokenizer).__name__} cannot be saved as {TOKENIZER}: {WAY_OUT}")
    saved = tokenizer.backend_tokenizer.to_str()  # before a call sets its truncation
    config = transformers.AutoConfig.from_pretrained(folder, **graphs.LOCAL)
    config.use_cache = False
    model_class = getattr(transformers, "T5EncoderModel" if config.model_type == "t5" else CLASSES[head])
    model = graphs.load_model(model_class, folder, config, unused="pooler" if head == "hidden" else "")
    takes = inspect.signature(model.forward).parameters
    names = [*INPUTS[:2], *(name for name in INPUTS[2:] if name in takes and name in tokenizer.model_input_names)]

    def row(length: int, *, pair: bool = False) -> dict[str, list[int]]:
        text = " ".join([TEXT[length % 20 :], *[TEXT] * (length // 10)])
        encoded = tokenizer(
            text, text if pair else None, truncation=True, max_length=length, return_attention_mask=True
        )
        return {name: encoded[name] for name in names}

    def case(rows: Sequence[Mapping[str, list[int]]], pad: int) -> graphs.Case:
        alone = [_values(model(**{name: torch.tensor([one[name]]) for name in names}))[0].numpy() for one in rows]
        return graphs.Case(padded(rows, pad), alone)

    pad, longest = tokenizer.pad_token_id or 0, _longest(model, tokenizer)
    cases = [
        case([row(3)], pad),
        case([row(min(length, longest)) for length in (5, 41, 16)], pad),
        case([row(min(23, longest), pair=True), row(4), row(9, pair=True), row(7)], 0),
        case([row(longest), row(longest // 3)], pad),
    ]
    by_token = {0: "batch", 1: "tokens"}
    output = "last_hidden_state" if head == "hidden" else "logits"
    axes = dict.fromkeys(names, by_token) | {output: {0: "batch"} if head == "sequence" else by_token}
    graphs.export(model, _first_output, padded([row(12), row(8)], pad), axes, made / GRAPH)
    model = None  # onnxruntime needs as much memory again
    gc.collect()
    graphs.check(made / GRAPH, cases)
    (made / TOKENIZER).write_text(saved, encoding="utf-8")


hidden, sequence, token, span = (partial(_convert, head) for head in CLASSES)


def _first_output(model: Any, **inputs: Any) -> Any:
    """What the model gives for each row alone. Two architectures need help with that."""
    tokens, mask = inputs["input_ids"], inputs["attention_mask"]
    if isinstance(model, transformers.BartForSequenceClassification):
        # Its own code finds the last </s> only if all rows have equally many.
        last = ((tokens == model.config.eos_token_id) * mask * torch.arange(tokens.shape[1])).argmax(1)
        return model.classification_head(model.model(**inputs)[0][torch.arange(tokens.shape[0]), last])
    if model.config.model_type == "mobilebert":  # each token sees the next one's embedding, even of padding
        inputs["inputs_embeds"] = model.get_input_embeddings()(inputs.pop("input_ids")) * mask[..., None]
    return _values(model(**inputs))


def _values(outputs: Any) -> Any:
    return torch.stack([outputs.start_logits, outputs.end_logits], -1) if "start_logits" in outputs else outputs[0]


def _transformer_folder(given: Path) -> Path:
    """Other modules of sentence-transformers have weights too, but no `model_type`."""
    return next(
        path.parent
        for path in sorted(given.rglob(CONFIG))
        if "model_type" in json.loads(path.read_bytes()) and any(any(path.parent.glob(f"{one}*")) for one in WEIGHTS)
    )


def _longest(model: Any, tokenizer: Any) -> int:
    positions = getattr(model.config, "max_position_embeddings", CHECKED_TOKENS_MAX)
    table = getattr(getattr(model.base_model, "embeddings", None), "position_embeddings", None)
    if (padding := getattr(table, "padding_idx", None)) is not None:  # RoBERTa counts from after it
        positions -= padding + 1
    return int(min(positions, tokenizer.model_max_length, CHECKED_TOKENS_MAX))


def padded(rows: Sequence[Mapping[str, list[int]]], pad: int) -> dict[str, Any]:
    width = max(len(row["input_ids"]) for row in rows)

    def filled(values: list[int], name: str) -> list[int]:
        return values + [pad if name == "input_ids" else 0] * (width - len(values))

    return {name: np.array([filled(row[name], name) for row in rows], np.int64) for name in rows[0]}
