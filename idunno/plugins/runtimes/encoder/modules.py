# Reads the configuration of sentence-transformers: modules.json, and the files of its modules.
#
# Rule 1: whatever would change a vector is applied or refused. A skipped module gives vectors that
#         look right, and find the wrong documents.
from __future__ import annotations

from typing import Any, Final

import msgspec

from idunno.plugins.runtimes.encoder.settings import Count, Embedding, Layer, read
from idunno.plugins.runtimes.interface import InvalidArgument, Repository

NAME: Final = "modules.json"
POOLINGS: Final = {
    "cls": "pooling_mode_cls_token",
    "max": "pooling_mode_max_tokens",
    "mean": "pooling_mode_mean_tokens",
    "mean_sqrt_len_tokens": "pooling_mode_mean_sqrt_len_tokens",
    "weightedmean": "pooling_mode_weightedmean_tokens",
    "lasttoken": "pooling_mode_lasttoken",
}
"""Each with its flag in older files. Several are concatenated in this order."""
ACTIVATIONS: Final = ("Identity", "Tanh", "Sigmoid", "ReLU", "GELU")
BY_CODE: Final = "serve it with a model.py, see `idunno docs hub-recipes`"
_HARMLESS_ARGUMENTS: Final = {"dtype", "torch_dtype", "attn_implementation", "trust_remote_code"}
_TRANSFORMER_FILES: Final = ("bert", "roberta", "distilbert", "camembert", "albert", "xlm-roberta", "xlnet")
_SENTENCE: Final = "sentence_embedding"


class Module(msgspec.Struct):
    type: str
    path: str = ""

    @property
    def kind(self) -> str:
        return self.type.rpartition(".")[2] if self.type.startswith("sentence_transformers.") else self.type

    @property
    def folder(self) -> str:
        return self.path and f"{self.path.rstrip('/')}/"


class Model(msgspec.Struct):
    """config_sentence_transformers.json."""

    model_type: str = "SentenceTransformer"
    prompts: dict[str, str | None] = {}
    default_prompt_name: str | None = None
    truncate_dim: Count | None = None
    activation_fn: str | None = None


class Transformer(msgspec.Struct):
    """sentence_bert_config.json."""

    max_seq_length: Count | None = None
    do_lower_case: bool = False


class _Pooling(msgspec.Struct):
    pooling_mode: str | tuple[str, ...] | None = None
    include_prompt: bool = True


class _Layer(msgspec.Struct):
    activation_function: str = "torch.nn.Tanh"
    use_residual: bool = False
    module_input_name: str = _SENTENCE
    module_output_name: str | None = None


def modules_of(repository: Repository) -> list[Module]:
    """They begin with a Transformer, if there are any. Raises InvalidArgument."""
    modules = read(repository, NAME, list[Module]) if NAME in repository.sizes else []
    if modules and modules[0].kind != "Transformer":
        raise _unsupported(repository, f"the module {modules[0].kind}")
    return modules


def model_of(repository: Repository) -> Model:
    """Raises InvalidArgument."""
    model = read(repository, "config_sentence_transformers.json", Model)
    if model.model_type not in ("SentenceTransformer", "CrossEncoder"):
        raise _unsupported(repository, f"the model type {model.model_type}")
    if model.default_prompt_name not in (None, "query", "document", *model.prompts):
        raise InvalidArgument(f"{repository.name} lacks its default prompt {model.default_prompt_name!r}")
    return model


def transformer_of(repository: Repository, folder: str) -> Transformer:
    """Raises InvalidArgument."""
    names = [f"{folder}sentence_{one}_config.json" for one in _TRANSFORMER_FILES]
    name = next((name for name in names if name in repository.sizes), names[0])
    config = read(repository, name, dict[str, Any])
    for key in ("processing_kwargs", "query_length", "document_length", "query_expansion", "tokenizer_name_or_path"):
        if config.get(key):
            raise _unsupported(repository, f"{key} in {name}")
    for key in (
        f"{part}_{suffix}" for part in ("tokenizer", "processor", "config", "model") for suffix in ("args", "kwargs")
    ):
        if isinstance(given := config.get(key), dict) and (others := given.keys() - _HARMLESS_ARGUMENTS):
            raise _unsupported(repository, f"{min(others)} below {key} in {name}")
    if "message" in (config.get("modality_config") or ()):
        raise _unsupported(repository, "a chat template")
    return read(repository, name, Transformer)


def embedding_of(repository: Repository, modules: list[Module], model: Model) -> Embedding:
    """Raises InvalidArgument."""
    rest = [one for one in modules[1:] if one.kind != "Dropout"]
    if not rest or rest[0].kind != "Pooling":
        raise _unsupported(repository, f"the module {rest[0].kind}" if rest else "no Pooling module")
    name = f"{rest[0].folder}config.json"
    if name not in repository.sizes:
        raise InvalidArgument(f"{repository.name} lacks {name}, which says how tokens are pooled")
    pooling, flags = read(repository, name, _Pooling), repository.json(name)
    modes = pooling.pooling_mode or tuple(mode for mode, flag in POOLINGS.items() if flags.get(flag)) or "mean"
    modes = (modes,) if isinstance(modes, str) else modes
    if unknown := [mode for mode in modes if mode not in POOLINGS]:
        raise _unsupported(repository, f"the pooling {unknown[0]}")
    layers = tuple(_layer(repository, one) for one in rest[1:])
    return Embedding(modes, pooling.include_prompt, layers, model.truncate_dim)


def activation_of(repository: Repository, path: str) -> str:
    """The name of a class of torch.nn. Raises InvalidArgument."""
    if not path.startswith("torch.nn.") or (name := path.rpartition(".")[2]) not in ACTIVATIONS:
        raise _unsupported(repository, f"the activation {path}")
    return name


def _layer(repository: Repository, module: Module) -> Layer:
    if module.kind not in ("Dense", "Normalize"):
        raise _unsupported(repository, f"the module {module.kind}")
    config = read(repository, f"{module.folder}config.json", _Layer)
    if {config.module_input_name, config.module_output_name or config.module_input_name} != {_SENTENCE}:
        raise _unsupported(repository, f"a {module.kind} module for other values than the text's vector")
    if module.kind == "Normalize":
        return Layer()
    if (weights := f"{module.folder}model.safetensors") not in repository.sizes:
        raise InvalidArgument(
            f"{repository.name} lacks {weights}: load the model with sentence-transformers, `save` it, and deploy that folder"
        )
    return Layer(weights, activation_of(repository, config.activation_function), config.use_residual)


def _unsupported(repository: Repository, what: str) -> InvalidArgument:
    return InvalidArgument(f"{repository.name} has {what[:200]}, which is not supported: {BY_CODE}")
