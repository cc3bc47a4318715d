"""Decides whether a repository classifies or embeds images, and what its export needs.

This runs where the user deploys, without PyTorch. An architecture is listed only if tests/models
exports it and compares the result.
"""

from __future__ import annotations

import json
import re
from typing import Any, Final

from idunno.plugins.runtimes.export.plans import REQUIREMENTS, TWO_SIDED, WAY_OUT, WHY, check_architecture, weight_files
from idunno.plugins.runtimes.interface import (
    Choices,
    Conversion,
    InvalidArgument,
    Repository,
    Selection,
    config_of,
    configs,
)
from idunno.plugins.runtimes.registry import CONVERSION_PREFIX

IMAGE_TASK: Final = "image-classification"
EMBEDDING_TASK: Final = "image-feature-extraction"
IMAGE_TYPES: Final = (
    *("beit", "bit", "convnext", "convnextv2", "deit", "dinov2", "efficientnet", "levit", "mobilenet_v1"),
    *("mobilenet_v2", "mobilevit", "poolformer", "regnet", "resnet", "segformer", "swin", "swinv2", "vit"),
)
EMBEDDING_TYPES: Final = (*IMAGE_TYPES, "dinov2_with_registers", "vit_msn", *TWO_SIDED)
CLASS_TOKEN_TYPES: Final = ("beit", "deit", "dinov2", "dinov2_with_registers", "vit", "vit_msn")
TIMM_FAMILIES: Final = (
    *("convnext", "deit", "densenet", "efficientnet", "mobilenet", "regnet", "resnet", "resnext", "swin"),
    *("tf_efficientnet", "vit_", "wide_resnet"),
)
"""The beginnings of timm's `architecture`."""
TIMM: Final = ("timm>=1.0.20", "torchvision>=0.29.2")
TOP_K: Final = 5
"""As transformers' pipeline."""
_ANY_EMBEDDINGS: Final = ("embeddings", "feature-extraction")
"""For a model with two sides, these tasks mean the one for texts."""


def select(repository: Repository, choices: Choices) -> Selection | None:
    """None: the repository has another kind of model. Raises InvalidArgument."""
    config = config_of(repository)
    is_timm = isinstance(config.get("pretrained_cfg"), dict)
    model_type = str(config.get("architecture" if is_timm else "model_type"))
    if not (task := _task(repository, config, is_timm, choices.task)):
        return None
    if choices.quantize:
        raise InvalidArgument("image models are served only in float32: omit --quantize")
    if is_timm:
        known = [model_type] if model_type.startswith(TIMM_FAMILIES) else []
        check_architecture(repository, config | {"model_type": model_type}, known)
    else:
        check_architecture(repository, config, IMAGE_TYPES if task == IMAGE_TASK else EMBEDDING_TYPES)
    if task == IMAGE_TASK:
        function, settings = "classifier", _classifier_settings(choices)
    else:
        function, settings = "embedder", _embedder_settings(choices, () if is_timm else poolings(model_type))
    if (reduces := choices.options.get("reduce_jpeg")) is not None:
        if reduces.lower() not in ("true", "false"):
            raise InvalidArgument(f"reduce_jpeg is true or false, not {reduces[:40]!r}")
        settings["image"] = {"reduce_jpeg": reduces.lower() == "true"}
    described, weights = _config_files(repository), weight_files(repository)
    needs = (*REQUIREMENTS, "pillow", *(TIMM if is_timm else ()))
    note = (
        "it embeds images. For texts in the same space, deploy it under another name with `--task feature-extraction`"
    )
    return Selection(
        [*described, *weights],
        {"task": task, **settings},
        notes=[note] if model_type in TWO_SIDED else [],
        conversion=Conversion(f"{CONVERSION_PREFIX}export.images:{function}", needs, weights, WHY),
    )


def poolings(model_type: str) -> tuple[str, ...]:
    """What may replace the model's own pooled output."""
    if model_type in TWO_SIDED:  # the vectors would leave the space of the texts
        return ()
    return ("cls", "mean") if model_type in CLASS_TOKEN_TYPES else ("mean",)


def _task(repository: Repository, config: dict[str, Any], is_timm: bool, chosen: str) -> str:
    """Empty for another kind of model."""
    classes, model_type = str(config.get("architectures")), str(config.get("model_type"))
    has_head = config.get("num_classes") != 0 if is_timm else "ForImageClassif" in classes
    # A model with another head, as for segmentation, gives vectors only on request.
    is_wanted = chosen in _ANY_EMBEDDINGS or not re.search("For[A-Z]", classes)
    has_vectors = is_timm or (model_type in EMBEDDING_TYPES and is_wanted)
    if chosen == IMAGE_TASK and not has_head:
        raise InvalidArgument(f"{repository.name} has no head that classifies images: {WAY_OUT}")
    if chosen in (IMAGE_TASK, EMBEDDING_TASK):
        return chosen
    if not (has_head or has_vectors):
        return ""
    if chosen in _ANY_EMBEDDINGS:
        return "" if model_type in TWO_SIDED else EMBEDDING_TASK
    task = IMAGE_TASK if has_head else EMBEDDING_TASK
    if chosen:
        raise InvalidArgument(f"{repository.name} is served for {task}, not {chosen[:40]}: omit --task")
    return task


def _classifier_settings(choices: Choices) -> dict[str, Any]:
    choices.check_options("top_k", "reduce_jpeg")
    if not re.fullmatch("[0-9]{1,6}", top_k := choices.options.get("top_k", str(TOP_K))):
        raise InvalidArgument(f"top_k is {top_k[:20]!r}: give the number of labels to return, or 0 for all scores")
    return {"top_k": int(top_k)}


def _embedder_settings(choices: Choices, modes: tuple[str, ...]) -> dict[str, Any]:
    allowed = {"normalize": ("true", "false"), **({"pooling": modes} if modes else {})}
    choices.check_options(*allowed, "reduce_jpeg")
    given = {name: value.lower() for name, value in choices.options.items() if name in allowed}
    for name, value in given.items():
        if value not in allowed[name]:
            raise InvalidArgument(f"{name} is {' or '.join(allowed[name])} for this model, not {value[:40]!r}")
    return {"pooling": given.get("pooling", ""), "normalize": given.get("normalize") == "true"}


def _config_files(repository: Repository) -> list[str]:
    """Raises InvalidArgument unless idunno can preprocess images as they say."""
    names = [name for name in configs.FILES if name in repository.sizes]
    found = configs.read_configs({name: json.dumps(repository.json(name)).encode() for name in names})
    if not (found.image.get("crop") or found.image.get("size")):
        why = found.refusal.partition(": set the ")[0] or f"no {configs.PREPROCESSOR} gives all images one size"
        raise InvalidArgument(f"the preprocessing of {repository.name} is not supported, because {why}: {WAY_OUT}")
    return names
