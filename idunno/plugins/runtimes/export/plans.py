# Which files of a repository an export to ONNX needs, and whether it is known to work. This runs
# where the user deploys, without PyTorch.
#
# Rule 1: an architecture is listed only if tests/models exports it and compares the result.
from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

from idunno.plugins.runtimes.interface import CONFIG, Conversion, InvalidArgument, Repository, config_of
from idunno.plugins.runtimes.registry import CONVERSION_PREFIX

GRAPH: Final = "model.onnx"
TOKENIZER: Final = "tokenizer.json"
REQUIREMENTS: Final = ("torch==2.16.0", "transformers>=5.27,<5.28", "onnx>=1.20", "onnxruntime>=1.24.1")
"""An export traces the code of transformers with PyTorch's deprecated exporter, and a minor release
of either may break that. Raise them once `scripts/test --models` passes."""
WHY: Final = "exporting it to ONNX with PyTorch"
WAY_OUT: Final = "export it to ONNX yourself, or serve it with a model.py; see `idunno docs hugging-face`"
WEIGHTS: Final = ("model.safetensors", "pytorch_model.bin")
"""In order of preference. Each may be split into shards, which NAME.index.json lists."""

_ENCODERS: Final = (
    *("albert", "bert", "camembert", "deberta", "deberta-v2", "distilbert", "electra", "mobilebert", "modernbert"),
    *("mpnet", "roberta", "xlm-roberta"),
)
TEXT_TYPES: Final = {
    "hidden": (*_ENCODERS, "bart", "gemma3_text", "qwen2", "qwen3", "t5"),
    "sequence": (*_ENCODERS, "bart"),
    "token": _ENCODERS,
    "span": _ENCODERS,
}
"""The values of `model_type`, for each head."""
TWO_SIDED: Final = {"clip": 77, "siglip": 64}
"""The types that embed images and texts in one space, with their default limits of tokens."""
TOKENIZER_SETTINGS: Final = ("tokenizer_config.json", "special_tokens_map.json", "added_tokens.json")
VOCABULARIES: Final = (
    "vocab.txt",
    "vocab.json",
    "merges.txt",
    "spiece.model",
    "spm.model",
    "sentencepiece.bpe.model",
    "tokenizer.model",
)


def text_export(repository: Repository, head: str, model_folder: str = "") -> tuple[list[str], Conversion]:
    """The files to select, and the conversion that leaves GRAPH and TOKENIZER at the top of the
    model's folder, whatever `model_folder` is. Raises InvalidArgument.

    `head`: a key of TEXT_TYPES. `model_folder`: the subfolder with the transformer.
    """
    prefix = f"{model_folder.strip('/')}/" if model_folder.strip("/") else ""
    check_architecture(repository, config_of(repository, prefix + CONFIG), TEXT_TYPES[head])
    return _text_files(repository, prefix, f"text:{head}", TOKENIZER)


def text_side_export(repository: Repository) -> tuple[list[str], Conversion]:
    """As `text_export`, for a type in TWO_SIDED. Raises InvalidArgument."""
    check_architecture(repository, config_of(repository), TWO_SIDED)
    # SigLIP's tokenizer reads the file of SentencePiece, even beside a tokenizer.json.
    return _text_files(repository, "", "text_side:convert", TOKENIZER, "spiece.model")


def _text_files(repository: Repository, prefix: str, function: str, *preferred: str) -> tuple[list[str], Conversion]:
    def present(*names: str) -> list[str]:
        return [prefix + name for name in names if prefix + name in repository.sizes]

    vocabulary = present(*preferred) or present(*VOCABULARIES)
    if not vocabulary:
        raise InvalidArgument(f"{repository.name} has no tokenizer: save it there too, with `save_pretrained`")
    more = ("sentencepiece", "protobuf") if any(name.endswith(".model") for name in vocabulary) else ()
    replaced = [*vocabulary, *weight_files(repository, prefix)]
    conversion = Conversion(f"{CONVERSION_PREFIX}export.{function}", (*REQUIREMENTS, *more), replaced, WHY)
    return [*present(CONFIG, *TOKENIZER_SETTINGS), *replaced], conversion


def check_architecture(repository: Repository, config: dict[str, Any], known: Collection[str]) -> None:
    """Raises InvalidArgument."""
    if config.get("auto_map"):
        raise InvalidArgument(f"{repository.name} needs code of its own, which is never run: {WAY_OUT}")
    if (model_type := str(config.get("model_type"))) not in known:
        raise InvalidArgument(f"{repository.name} has the unsupported architecture {model_type[:40]!r}: {WAY_OUT}")
    if config.get("quantization_config"):
        raise InvalidArgument(f"{repository.name} has quantised weights: deploy the model that it was made from")


def weight_files(repository: Repository, prefix: str = "") -> list[str]:
    """Raises InvalidArgument."""
    for name in (prefix + name for name in WEIGHTS):
        if name in repository.sizes:
            return [name]
        match repository.json(index := f"{name}.index.json"):
            case {"weight_map": dict(places)} if places:
                shards = sorted({f"{prefix}{shard}" for shard in places.values()})
                if missing := [shard for shard in shards if shard not in repository.sizes]:
                    raise InvalidArgument(f"{repository.name} lacks {missing[0][:80]}, which {index} names: add it")
                return [index, *shards]
    raise InvalidArgument(f"{repository.name} has no weights: it needs {' or '.join(WEIGHTS)}")
