# Converts a Whisper model from the format of transformers to CTranslate2's, without PyTorch.
#
# Rule 1: the weights are those that CTranslate2's own converter writes, byte for byte
#         (tests/models/test_hub_speech.py).
from __future__ import annotations

import json
import math
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import numpy as np
from ctranslate2.specs import WhisperSpec
from tokenizers import Tokenizer, decoders, models, pre_tokenizers

from idunno.plugins.runtimes.encoder.weights import Stored, tensors_in
from idunno.plugins.runtimes.interface import InvalidArgument
from idunno.plugins.runtimes.whisper.find import TOKENIZER, TOKENIZER_PARTS

_KEPT_TYPES: Final = {"F32": "<f4", "F16": "<f2"}


def convert(source: Path, target: Path, settings: Mapping[str, Any]) -> None:
    """Raises InvalidArgument."""
    config, generation = _json(source / "config.json"), _json(source / "generation_config.json")
    layers, heads = config["decoder_layers"], config["decoder_attention_heads"]
    spec = WhisperSpec(config["encoder_layers"], config["encoder_attention_heads"], layers, heads)
    weights = _Weights(source)
    weights.fill(spec)
    if weights.unused:
        raise InvalidArgument(f"the model has weights that Whisper has not, such as {min(weights.unused)[:80]}")

    tokenizer = _tokenizer(source)
    tokenizer.save(str(target / TOKENIZER), pretty=False)
    ids, size = tokenizer.get_vocab(), spec.get_vocabulary_size()
    tokens = sorted(ids, key=ids.__getitem__)[:size]
    # Older tokenizers lack the timestamps, which are the last tokens.
    spec.register_vocabulary(tokens + [f"<|{step * 0.02:.2f}|>" for step in range(size - len(tokens))])
    spec.config.lang_ids = list(range(ids["<|startoftranscript|>"] + 1, ids["<|translate|>"]))
    spec.config.suppress_ids = (config | generation).get("suppress_tokens") or []
    spec.config.suppress_ids_begin = (config | generation).get("begin_suppress_tokens") or []
    # A distilled model may still list the heads of its teacher.
    aligning = [head for head in generation.get("alignment_heads") or () if head[0] < layers]
    spec.config.alignment_heads = aligning or [(at, head) for at in range(layers // 2, layers) for head in range(heads)]

    spec.validate()
    spec.optimize("int8" if settings["compute_type"] == "int8" else None)
    spec.save(str(target))


class _Weights:
    def __init__(self, folder: Path) -> None:
        names = sorted(path.name for path in folder.glob("*.safetensors"))
        found = tensors_in(folder, names)
        files = {name: np.memmap(folder / name, mode="c") for name in names}  # quantizing writes in place
        self._tensors = {name.removeprefix("model."): _mapped(one, files[one.file]) for name, one in found.items()}
        self.unused = set(self._tensors)

    def fill(self, spec: Any) -> None:
        self._set(spec.encoder.conv1, "encoder.conv1")
        self._set(spec.encoder.conv2, "encoder.conv2")
        spec.decoder.embeddings.weight = self._take("decoder.embed_tokens.weight")
        is_tied = "proj_out.weight" not in self._tensors
        spec.decoder.projection.weight = self._take("decoder.embed_tokens.weight" if is_tied else "proj_out.weight")
        for side, stack in (("encoder", spec.encoder), ("decoder", spec.decoder)):
            stack.position_encodings.encodings = self._take(f"{side}.embed_positions.weight")
            self._norm(stack.layer_norm, f"{side}.layer_norm")
            for number, layer in enumerate(stack.layer):
                at = f"{side}.layers.{number}"
                self._attention(layer.self_attention, f"{at}.self_attn", ("qkv",))
                if side == "decoder":
                    self._attention(layer.attention, f"{at}.encoder_attn", ("q", "kv"))
                self._norm(layer.ffn.layer_norm, f"{at}.final_layer_norm")
                self._set(layer.ffn.linear_0, f"{at}.fc1")
                self._set(layer.ffn.linear_1, f"{at}.fc2")

    def _attention(self, spec: Any, at: str, fused: tuple[str, ...]) -> None:
        """`fused`: the projections that each linear layer but the last computes at once."""
        bias = {part: self._take(f"{at}.{part}_proj.bias") for part in "qv"}
        bias["k"] = np.zeros_like(bias["q"])
        for linear, parts in zip(spec.linear, fused, strict=False):
            linear.weight = np.concatenate([self._take(f"{at}.{part}_proj.weight") for part in parts])
            linear.bias = np.concatenate([bias[part] for part in parts])
        self._set(spec.linear[-1], f"{at}.out_proj")
        self._norm(spec.layer_norm, f"{at}_layer_norm")

    def _set(self, spec: Any, at: str) -> None:
        spec.weight, spec.bias = self._take(f"{at}.weight"), self._take(f"{at}.bias")

    def _norm(self, spec: Any, at: str) -> None:
        spec.gamma, spec.beta = self._take(f"{at}.weight"), self._take(f"{at}.bias")

    def _take(self, name: str) -> Any:
        if name not in self._tensors:
            raise InvalidArgument(f"the model lacks Whisper's weight {name}: save it again with save_pretrained")
        self.unused.discard(name)
        return self._tensors[name]


def _mapped(tensor: Stored, file: Any) -> Any:
    """float16 stays as it is until the model is loaded, which halves the files of large models."""
    if tensor.type not in _KEPT_TYPES:
        return tensor.read()
    return np.frombuffer(file, _KEPT_TYPES[tensor.type], math.prod(tensor.shape), tensor.offset).reshape(tensor.shape)


def _tokenizer(folder: Path) -> Any:
    if (folder / TOKENIZER).exists():
        return Tokenizer.from_file(str(folder / TOKENIZER))
    vocabulary, merges, added = (folder / name for name in TOKENIZER_PARTS)
    tokenizer, ids = Tokenizer(models.BPE.from_file(str(vocabulary), str(merges))), _json(added)
    tokenizer.pre_tokenizer, tokenizer.decoder = pre_tokenizers.ByteLevel(add_prefix_space=False), decoders.ByteLevel()
    tokenizer.add_special_tokens(sorted(ids, key=ids.__getitem__))
    if any(tokenizer.token_to_id(token) != number for token, number in ids.items()):
        raise InvalidArgument(f"{added.name} does not continue {vocabulary.name}: add a {TOKENIZER} to the model")
    return tokenizer


def _json(path: Path) -> dict[str, Any]:
    return dict(json.loads(path.read_bytes())) if path.exists() else {}
