"""The conversion of the text side of CLIP and SigLIP into a text encoder.

The graph returns what `get_text_features` does. SigLIP was trained on texts that are padded to its
full length, and reads that padding, so its graph adds it.
"""

from __future__ import annotations

import gc
import re
import string
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import torch
import transformers
from tokenizers import Regex, normalizers, processors
from transformers.convert_slow_tokenizer import SpmConverter

from idunno.plugins.runtimes.export import graphs
from idunno.plugins.runtimes.export.plans import GRAPH, TOKENIZER, WAY_OUT
from idunno.plugins.runtimes.export.text import INPUTS, TEXT, padded
from idunno.plugins.runtimes.interface import ModelFailed

TEXTS: Final = ("a cat", " A black/white  <photo> of 2 DOGS! ", "", TEXT, TEXT * 20)
FINAL_SIGMA: Final = r"(?<=\p{L})Σ(?!\p{L})"
"""Python gives it a lower case of its own, and tokenizers does not."""


class _Converter(SpmConverter):  # type: ignore[misc]
    handle_byte_fallback = True


def convert(given: Path, made: Path, settings: Mapping[str, Any]) -> None:
    tokenizer = transformers.AutoTokenizer.from_pretrained(given, **graphs.LOCAL)
    saved = _saved(tokenizer)
    config = transformers.AutoConfig.from_pretrained(given, **graphs.LOCAL)
    model = graphs.load_model(transformers.AutoModel, given, config)
    length, pad = config.text_config.max_position_embeddings, tokenizer.pad_token_id
    cut = {"truncation": True, "max_length": length}

    def embed(model: Any, input_ids: Any, attention_mask: Any) -> Any:
        ids = torch.where(attention_mask == 1, input_ids, pad)
        if config.model_type == "siglip":
            ids = torch.nn.functional.pad(ids, (0, length), value=pad)[:, :length]
        return model.get_text_features(input_ids=ids).pooler_output[:, None]

    rows = [tokenizer(text, return_attention_mask=True, return_token_type_ids=False, **cut) for text in TEXTS]
    whole = [tokenizer(text, padding="max_length", return_tensors="pt", **cut).input_ids for text in TEXTS]
    alone = [model.get_text_features(input_ids=ids).pooler_output.numpy() for ids in whole]
    axes = {name: {0: "batch", 1: "tokens"} for name in INPUTS[:2]} | {"embedding": {0: "batch"}}
    graphs.export(model, embed, padded(rows[:2], 0), axes, made / GRAPH)
    del model  # onnxruntime needs as much memory again
    gc.collect()
    batches = (slice(0, 1), slice(1, None))
    graphs.check(made / GRAPH, [graphs.Case(padded(rows[some], 0), alone[some]) for some in batches])
    (made / TOKENIZER).write_text(saved, encoding="utf-8")


def _saved(tokenizer: Any) -> str:
    """As a tokenizer.json. Raises ModelFailed."""
    if hasattr(tokenizer, "backend_tokenizer"):
        return str(tokenizer.backend_tokenizer.to_str())
    # SigLIP's is written in Python. The tokenizer.json of its repositories keeps / < and >, which
    # that code removes.
    backend = _Converter(tokenizer).converted()
    lower_case = [normalizers.Replace(Regex(FINAL_SIGMA), "ς"), normalizers.Lowercase()]
    backend.normalizer = normalizers.Sequence(
        [
            *(lower_case if getattr(tokenizer, "do_lower_case", False) else []),
            normalizers.Replace(Regex(f"[{re.escape(string.punctuation)}]"), ""),
            normalizers.Replace(Regex(r"\s+"), " "),
            normalizers.NFKC(),  # the converted one drops some combining marks
            backend.normalizer,
        ]
    )
    end = (tokenizer.eos_token, tokenizer.eos_token_id)
    backend.post_processor = processors.TemplateProcessing(f"$A {tokenizer.eos_token}", special_tokens=[end])
    if any(backend.encode(text).ids != tokenizer(text, verbose=False).input_ids for text in TEXTS):
        raise ModelFailed(f"its {type(tokenizer).__name__} cannot be saved as {TOKENIZER}: {WAY_OUT}")
    return str(backend.to_str())
