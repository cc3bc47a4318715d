# Reads the configuration of transformers: config.json, and the files of the tokenizer.
from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.plugins.runtimes.encoder.settings import Bert, Count, Tokenization, checked, read
from idunno.plugins.runtimes.interface import InvalidArgument, Repository

COUNTS_FROM_PAD: Final = ("roberta", "xlm-roberta", "camembert", "mpnet")
"""In these architectures, the first position is the one after the padding token's id."""
BERTS: Final = ("bert", "distilbert", "electra", *COUNTS_FROM_PAD)
HIDDEN_ACTIVATIONS: Final = ("gelu", "gelu_new", "gelu_pytorch_tanh", "relu")
WORD_PIECES: Final = ("bert", "distilbert", "electra", "mpnet")
"""The families of tokenizers that need only a vocab.txt."""
SPECIAL_TOKENS: Final = ("unk_token", "cls_token", "sep_token", "pad_token", "mask_token", "bos_token", "eos_token")
TOKENS_DEFAULT: Final = 512
"""For a model that states no limit."""
TOKENS_MAX: Final = 8_192
"""Attention takes memory and time by the square of the length: 4 GB for 16 heads at this one."""
TOKENS_QUICK: Final = 2_048
"""One thread needs about 100 s for twice as many in a model with 24 layers."""
_TOKENIZER_KEYS: Final = ("do_lower_case", "strip_accents", "tokenize_chinese_chars", "add_prefix_space")
_DISTILBERT: Final = {"n_layers": "num_hidden_layers", "n_heads": "num_attention_heads", "activation": "hidden_act"}


class Config(msgspec.Struct):
    """config.json."""

    model_type: str = ""
    architectures: list[str] | None = None
    id2label: dict[int, str] | None = None
    num_labels: Count = 2
    problem_type: str | None = None
    max_position_embeddings: int | None = None
    hidden_size: int | None = None
    d_model: int | None = None
    dim: int | None = None
    n_embd: int | None = None
    pad_token_id: int | None = None
    tokenizer_class: str | None = None
    sentence_transformers: dict[str, str | None] = {}
    sbert_ce_default_activation_function: str | None = None

    def is_for(self, *heads: str) -> bool:
        return any(name.endswith(heads) for name in self.architectures or ())

    @property
    def labels(self) -> tuple[str, ...]:
        names = self.id2label or {}
        return tuple(names.get(number, f"LABEL_{number}") for number in range(len(names) or self.num_labels))

    @property
    def positions(self) -> int:
        """The number of tokens that the model can take; 0: it does not say."""
        first = (1 if self.pad_token_id is None else self.pad_token_id) + 1 if self.model_type in COUNTS_FROM_PAD else 0
        return max(0, (self.max_position_embeddings or 0) - first)


class _Tokenizer(msgspec.Struct):
    """tokenizer_config.json."""

    tokenizer_class: str | None = None
    model_max_length: Any = None  # "no limit" is written as 1e30, which fits no integer type
    max_len: Any = None
    model_input_names: list[str] | None = None
    truncation_side: str = "right"
    added_tokens_decoder: dict[int, dict[str, Any]] = {}


def bert_of(repository: Repository, folder: str) -> Bert | None:
    """None: the graph of this architecture cannot be written from its weights."""
    config = repository.json(f"{folder}config.json")
    if config.get("model_type") not in BERTS or config.get("position_embedding_type", "absolute") != "absolute":
        return None
    if any(config.get(key) for key in ("auto_map", "is_decoder", "quantization_config", "pruned_heads")):
        return None
    if config["model_type"] == "distilbert":
        config = {"model_type": "distilbert", "num_hidden_layers": 6} | {
            ours: config[theirs] for theirs, ours in _DISTILBERT.items() if theirs in config
        }
    given = {key: value for key, value in config.items() if value is not None}
    bert = checked(given, Bert, f"config.json of {repository.name}")
    return bert if bert.hidden_act in HIDDEN_ACTIVATIONS else None


def safetensors_of(repository: Repository, folder: str) -> list[str]:
    """The files of the weights; [] if there are none. Raises InvalidArgument."""
    if (name := f"{folder}model.safetensors") in repository.sizes:
        return [name]
    index = read(repository, f"{name}.index.json", dict[str, Any]).get("weight_map", {})
    shards = sorted({folder + one for one in checked(index, dict[str, str], f"{name}.index.json").values()})
    if missing := [one for one in shards if one not in repository.sizes]:
        raise InvalidArgument(f"{repository.name} lacks {missing[0][:200]}, a part of its weights")
    return shards


def tokenization_of(repository: Repository, folder: str, config: Config, tokens_max: int | None) -> Tokenization:
    """Its `file` is "" if only transformers can read the tokenizer. `tokens_max`: it overrides the
    tokenizer's limit. Raises InvalidArgument."""
    name = f"{folder}tokenizer_config.json"
    stated = read(repository, name, _Tokenizer)
    of_class = (stated.tokenizer_class or config.tokenizer_class or config.model_type).removesuffix("Fast")
    family = of_class.removesuffix("Tokenizer").replace("-", "").lower()
    files = ["tokenizer.json", "vocab.txt"] if family in WORD_PIECES else ["tokenizer.json"]
    given = repository.json(name)
    if not stated.added_tokens_decoder:  # it replaces the older files
        given |= read(repository, f"{folder}special_tokens_map.json", dict[str, Any])
    added = {number: {"content": text} for text, number in _added(repository, folder).items()}
    kept = {key: given[key] for key in (*_TOKENIZER_KEYS, *SPECIAL_TOKENS) if given.get(key) is not None}
    kept["added"] = [token for _, token in sorted((stated.added_tokens_decoder or added).items())]
    kept["special"] = given.get("additional_special_tokens") or []
    limit = stated.model_max_length or stated.max_len
    limits = [tokens_max or (int(limit) if isinstance(limit, int | float) and limit < 1e9 else 0), config.positions]
    is_generic = family in ("pretrained", "tokenizersbackend", "mpnet")
    return Tokenization(
        next((folder + one for one in files if folder + one in repository.sizes), ""),
        min(min(filter(None, limits), default=TOKENS_DEFAULT), TOKENS_MAX),
        family,
        kept,
        has_types="token_type_ids" in stated.model_input_names if stated.model_input_names else not is_generic,
        keeps_end=stated.truncation_side == "left",
        pad_id=config.pad_token_id or 0,
    )


def _added(repository: Repository, folder: str) -> dict[str, int]:
    return read(repository, f"{folder}added_tokens.json", dict[str, int])
