# Which files of a repository an export to ONNX needs, and whether it is known to work. This runs
# where the user deploys, without PyTorch.
#
# Rule 1: an architecture is listed only if tests/models exports it and compares the result.
from __future__ import annotations

import json
import re
from collections.abc import Collection
from typing import Any, Final

from idunno.base.errors import InvalidArgument
from idunno.models import configs
from idunno.models.configs import CONFIG
from idunno.models.kinds.repositories import Choices, Conversion, Repository, Selection

GRAPH: Final = "model.onnx"
TOKENIZER: Final = "tokenizer.json"
REQUIREMENTS: Final = ("torch==2.13.0", "transformers>=5.27,<5.28", "onnx>=1.20,<2", "onnxruntime>=1.24.1,<2")
WHY: Final = "exporting it to ONNX with PyTorch"
WAY_OUT: Final = "export it to ONNX yourself, or serve it with a model.py; see `idunno docs exports`"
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
}
"""The values of `model_type`, for each head."""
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


IMAGE_TASK: Final = "image-classification"
IMAGE_TYPES: Final = (
    *("beit", "bit", "convnext", "convnextv2", "deit", "dinov2", "efficientnet", "levit", "mobilenet_v1"),
    *("mobilenet_v2", "mobilevit", "poolformer", "regnet", "resnet", "segformer", "swin", "swinv2", "vit"),
)
TIMM_FAMILIES: Final = (
    *("convnext", "deit", "densenet", "efficientnet", "mobilenet", "regnet", "resnet", "resnext", "swin"),
    *("tf_efficientnet", "vit_", "wide_resnet"),
)
"""The beginnings of timm's `architecture`."""
TIMM: Final = ("timm>=1.0.20,<2", "torchvision==0.28.0")
TOP_K: Final = 5
"""As transformers' pipeline."""


def image_classifier(repository: Repository, choices: Choices) -> Selection | None:
    """None: the repository has another kind of model. Raises InvalidArgument."""
    config = repository.json(CONFIG)
    config = config if isinstance(config, dict) else {}
    is_timm = isinstance(config.get("pretrained_cfg"), dict)
    has_head = config.get("num_classes") != 0 if is_timm else "ForImageClassif" in str(config.get("architectures"))
    if not (has_head or is_timm or choices.task == IMAGE_TASK):
        return None
    if not has_head:
        raise InvalidArgument(f"{repository.name} has no head that classifies images: {WAY_OUT}")
    if choices.task not in ("", IMAGE_TASK):
        raise InvalidArgument(f"{repository.name} is a model for {IMAGE_TASK}, not {choices.task[:40]}: omit --task")
    if choices.quantize:
        raise InvalidArgument("image classifiers are served only in float32: omit --quantize")
    choices.check_options("top_k")
    if not re.fullmatch("[0-9]{1,6}", top_k := choices.options.get("top_k", str(TOP_K))):
        raise InvalidArgument(f"top_k is {top_k[:20]!r}: give the number of labels to return, or 0 for all scores")
    if is_timm:
        name = str(config.get("architecture"))
        check_architecture(repository, config | {"model_type": name}, [name] if name.startswith(TIMM_FAMILIES) else [])
    else:
        check_architecture(repository, config, IMAGE_TYPES)
    described = [name for name in configs.FILES if name in repository.sizes]
    found = configs.read_configs({name: json.dumps(repository.json(name)).encode() for name in described})
    if not (found.image.get("crop") or found.image.get("size")):
        why = found.refusal.partition(": set the ")[0] or f"no {configs.PREPROCESSOR} gives all images one size"
        raise InvalidArgument(f"the preprocessing of {repository.name} is not supported, because {why}: {WAY_OUT}")
    weights, needs = weight_files(repository), (*REQUIREMENTS, "pillow", *(TIMM if is_timm else ()))
    conversion = Conversion("idunno.runtimes.export.images:classifier", needs, weights, WHY)
    return Selection([*described, *weights], {"task": IMAGE_TASK, "top_k": int(top_k)}, conversion=conversion)


def text_export(repository: Repository, head: str, model_folder: str = "") -> tuple[list[str], Conversion]:
    """The files to select, and the conversion that leaves GRAPH and TOKENIZER at the top of the
    model's folder, whatever `model_folder` is. Raises InvalidArgument.

    `head`: "hidden", "sequence" or "token". `model_folder`: the subfolder with the transformer.
    """
    prefix = f"{model_folder.strip('/')}/" if model_folder.strip("/") else ""
    check_architecture(repository, repository.json(prefix + CONFIG), TEXT_TYPES[head])

    def present(*names: str) -> list[str]:
        return [prefix + name for name in names if prefix + name in repository.sizes]

    vocabulary = present(TOKENIZER) or present(*VOCABULARIES)
    if not vocabulary:
        raise InvalidArgument(f"{repository.name} has no tokenizer: save it there too, with `save_pretrained`")
    # SentencePiece's files are read only if there is no tokenizer.json.
    more = ("sentencepiece", "protobuf") if any(name.endswith(".model") for name in vocabulary) else ()
    replaced = [*vocabulary, *weight_files(repository, prefix)]
    conversion = Conversion(f"idunno.runtimes.export.text:{head}", (*REQUIREMENTS, *more), replaced, WHY)
    return [*present(CONFIG, *TOKENIZER_SETTINGS), *replaced], conversion


def check_architecture(repository: Repository, config: Any, known: Collection[str]) -> None:
    """Raises InvalidArgument."""
    config = config if isinstance(config, dict) else {}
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
