# The conversion of an image model of transformers or timm into a model of the kind "onnx".
#
# Rule 1: the graph ends with the scores or the vector that transformers gives, and a model.toml has
#         the labels. The preprocessing is read from the configs, as for any ONNX model.
# Rule 2: that preprocessing must give the pixels that the model's own image processor gives.
from __future__ import annotations

import gc
import io
import sys
from collections.abc import Callable, Mapping
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import numpy as np
import torch
import transformers
from PIL import Image

from idunno.plugins.runtimes.export import graphs, image_plans
from idunno.plugins.runtimes.export.plans import GRAPH, TWO_SIDED, WAY_OUT
from idunno.plugins.runtimes.interface import ImagePreprocessing, ModelFailed, TensorSpec, configs, model_toml
from idunno.plugins.runtimes.interface.arrays import preprocess

INPUT: Final = TensorSpec("pixel_values", "float32", (None, 3, None, None), 0)
SIZES: Final = ((427, 640), (333, 250), (77, 101), (224, 224))
"""Of the images that are compared. Each rounds in another way."""
PIXELS_TOLERANCE: Final = 1e-4


def classifier(given: Path, made: Path, settings: Mapping[str, Any]) -> None:
    config = _config(given)
    with_teacher = "DeiTForImageClassificationWithTeacher"
    name = with_teacher if with_teacher in (config.architectures or ()) else "AutoModelForImageClassification"
    _export(partial(graphs.load_model, getattr(transformers, name), given, config), _scores, "scores", given, made)
    labels = [str(config.id2label[number]) for number in range(config.num_labels)]
    (made / model_toml.NAME).write_text(model_toml.with_labels(given, labels, settings["top_k"]), encoding="utf-8")


def embedder(given: Path, made: Path, settings: Mapping[str, Any]) -> None:
    config, pooling = _config(given), settings["pooling"]

    def load() -> Any:
        try:
            return graphs.load_model(transformers.AutoModel, given, config, unused="pooler" if pooling else "")
        except graphs.MissingWeights as error:
            if all(name.startswith("pooler.") for name in error.names):
                raise _needs_pooling(config) from error
            raise

    def embed(model: Any, pixel_values: Any) -> Any:
        vectors = _pooled(model, pixel_values, pooling)
        vectors = torch.nn.functional.normalize(vectors) if settings["normalize"] else vectors
        return vectors.reshape(-1, int(vectors.shape[1]))  # so that the graph states their length

    _export(load, embed, "embedding", given, made)


def _config(given: Path) -> Any:
    if find_spec("torchvision"):
        import_torchvision()
    config = transformers.AutoConfig.from_pretrained(given, **graphs.LOCAL)
    (getattr(config, "model_args", None) or {}).pop("num_classes", None)  # transformers would give it to timm twice
    return config


def _export(load: Callable[[], Any], function: Callable[..., Any], output: str, given: Path, made: Path) -> None:
    pixels, model = _checked_pixels(given), load()
    alone = [function(model, torch.from_numpy(one[None]))[0].numpy() for one in pixels]
    if model.config.model_type == "dinov2_with_registers":  # its interpolation cannot be exported, and is constant
        patches = model.embeddings.patch_embeddings(torch.from_numpy(pixels[:1]))
        with_class_token = torch.nn.functional.pad(patches, (0, 0, 1, 0))
        positions = model.embeddings.interpolate_pos_encoding(with_class_token, *pixels.shape[2:])
        model.embeddings.interpolate_pos_encoding = lambda *_: positions
    axes = {INPUT.name: {0: "batch"}, output: {0: "batch"}}
    graphs.export(model, function, {INPUT.name: pixels[:2]}, axes, made / GRAPH)
    del model  # onnxruntime needs as much memory again
    gc.collect()
    batches = (slice(3, 4), slice(0, 3))
    graphs.check(made / GRAPH, [graphs.Case({INPUT.name: pixels[rows]}, alone[rows]) for rows in batches])


def import_torchvision() -> None:
    """timm imports it, but uses none of its compiled operators. Those of PyPI's wheel do not load
    beside PyTorch for CPUs, and then the import fails unless two of them are declared."""
    try:
        import_module("torchvision")
    except RuntimeError:
        for name in [name for name in sys.modules if name.startswith("torchvision.")]:
            del sys.modules[name]
        for operator in ("nms", "qnms"):
            torch.library.define(f"torchvision::{operator}", "(Tensor boxes, Tensor scores, float threshold) -> Tensor")
        import_module("torchvision")


def _scores(model: Any, pixel_values: Any) -> Any:
    logits, problem = model(pixel_values=pixel_values).logits, model.config.problem_type
    if problem == "regression":
        return logits
    are_independent = problem == "multi_label_classification" or model.config.num_labels == 1
    return logits.sigmoid() if are_independent else logits.softmax(-1)


def _pooled(model: Any, pixel_values: Any, pooling: str) -> Any:
    """Raises ModelFailed."""
    outputs = (model.get_image_features if model.config.model_type in TWO_SIDED else model)(pixel_values=pixel_values)
    if not pooling:
        if outputs.get("pooler_output") is None:
            raise _needs_pooling(model.config)
        return outputs.pooler_output.flatten(1)
    hidden = outputs.last_hidden_state
    if hidden.ndim == 4:  # channels, height and width, in place of tokens
        return hidden.mean((2, 3))
    return hidden[:, 0] if pooling == "cls" else hidden.mean(1)


def _needs_pooling(config: Any) -> ModelFailed:
    options = " or ".join(f"`--option pooling={mode}`" for mode in image_plans.poolings(config.model_type))
    return ModelFailed(f"it has no trained pooler that makes one vector of an image: add {options}")


def _checked_pixels(given: Path) -> Any:
    """A batch of preprocessed images. Raises ModelFailed."""
    found = configs.read_configs(
        {name: (given / name).read_bytes() for name in configs.FILES if (given / name).exists()}
    )
    library = transformers.AutoImageProcessor.from_pretrained(given, backend="pil", **graphs.LOCAL)
    rng, rows = np.random.default_rng(0), []
    for height, width in SIZES:
        image = Image.fromarray(rng.integers(0, 256, (9, 11, 3), np.uint8)).resize((width, height))
        image.save(file := io.BytesIO(), "PNG")
        ours = preprocess(file.getvalue(), INPUT, ImagePreprocessing(**found.image))
        theirs = library(image, return_tensors="pt")[INPUT.name][0].numpy()
        if ours.shape != theirs.shape or not np.abs(ours - theirs).max() <= PIXELS_TOLERANCE:
            raise ModelFailed(f"idunno cannot preprocess images as its {type(library).__name__} does: {WAY_OUT}")
        rows.append(ours)
    return np.stack(rows)
