# Reads image preprocessing and labels from the config files beside a model.
#
# Rule 1: Hugging Face's preprocessor_config.json and config.json are supported, and timm's
#         config.json. Omitted settings take the defaults of the image processor.
# Rule 2: a setting that changes pixels and that ImagePreprocessing cannot express is refused by
#         name. A model that gets other pixels than it was trained on is silently wrong.
from __future__ import annotations

import math
import posixpath
import re
from collections.abc import Mapping
from typing import Any, Final, TypeAlias

import msgspec

from idunno.models.signature import IMAGE, RESAMPLES, STD

PREPROCESSOR: Final = "preprocessor_config.json"
NESTED_PREPROCESSOR: Final = "processor_config.json"
CONFIG: Final = "config.json"
FILES: Final = (PREPROCESSOR, NESTED_PREPROCESSOR, CONFIG)
"""The files that `read_configs` understands."""

_Json: TypeAlias = dict[str, Any]


class Configs(msgspec.Struct, frozen=True):
    """The files' settings. `image` holds fields of ImagePreprocessing; `sources` names the file
    that specifies it, and the one with the labels."""

    image: dict[str, Any] = {}
    labels: tuple[str, ...] = ()
    sources: dict[str, str] = {}
    refusal: str = ""  # why the files' preprocessing is not supported; model.toml may replace it


class _Refused(Exception):
    """The file specifies a step that ImagePreprocessing cannot express."""


_IMAGENET: Final[_Json] = {"image_mean": (0.485, 0.456, 0.406), "image_std": (0.229, 0.224, 0.225)}
IMAGENET: Final = "imagenet"
PRESETS: Final[Mapping[str, _Json]] = {
    IMAGENET: {
        "shortest_edge": 256,
        "crop": (224, 224),
        "scale": 1 / 255,
        "mean": _IMAGENET["image_mean"],
        STD: _IMAGENET["image_std"],
        "like_pillow": True,
    },
    "0..1": {"scale": 1 / 255},
    "-1..1": {"scale": 1 / 255, "mean": (0.5,), STD: (0.5,)},
    "0..255": {"scale": 1.0},
}
"""The fields of ImagePreprocessing for each word that model.toml takes as `image`."""
_HALF: Final[_Json] = {"image_mean": (0.5,) * 3, "image_std": (0.5,) * 3}
_CLIP: Final[_Json] = {
    "image_mean": (0.48145466, 0.4578275, 0.40821073),
    "image_std": (0.26862954, 0.26130258, 0.27577711),
}
_BASE: Final[_Json] = {"do_resize": True, "do_rescale": True, "rescale_factor": 1 / 255, "do_normalize": True}
_CROPPED: Final[_Json] = {"do_center_crop": True, "crop_size": 224}
_CLIP_LIKE: Final[_Json] = _CLIP | _CROPPED | {"resample": 3, "size": {"shortest_edge": 224}}
_DETR_LIKE: Final[_Json] = _IMAGENET | {"resample": 2, "size": {"shortest_edge": 800, "longest_edge": 1333}}
_MOBILENET: Final[_Json] = _HALF | _CROPPED | {"resample": 2, "size": {"shortest_edge": 256}}
_DEFAULTS: Final[Mapping[str, _Json]] = {
    "vit": _HALF | {"resample": 2, "size": {"height": 224, "width": 224}},
    "deit": _HALF | _CROPPED | {"resample": 3, "size": {"height": 256, "width": 256}},
    "beit": _HALF | {"resample": 3, "size": {"height": 224, "width": 224}},
    "bit": _CLIP_LIKE,
    "blip": _CLIP | {"resample": 3, "size": {"height": 384, "width": 384}},
    "clip": _CLIP_LIKE,
    "chineseclip": _CLIP_LIKE,
    "conditionaldetr": _DETR_LIKE,
    "convnext": _HALF | {"resample": 3, "size": {"shortest_edge": 384}, "crop_pct": 224 / 256},
    "deformabledetr": _DETR_LIKE,
    "detr": _DETR_LIKE,
    "dpt": _HALF | {"resample": 3, "size": {"height": 384, "width": 384}},
    "efficientnet": _HALF
    | {"resample": 3, "size": {"height": 346, "width": 346}, "crop_size": 289, "include_top": True},
    "levit": _IMAGENET | _CROPPED | {"resample": 3, "size": {"shortest_edge": 224}},
    "mobilenetv1": _MOBILENET,
    "mobilenetv2": _MOBILENET,
    "mobilevit": {
        "resample": 3,
        "size": {"shortest_edge": 224},
        "do_center_crop": True,
        "crop_size": 256,
        "do_normalize": False,
        "do_flip_channel_order": True,
    },
    "owlvit": _CLIP | {"resample": 3, "size": {"height": 768, "width": 768}, "crop_size": 768},
    "poolformer": _IMAGENET | _CROPPED | {"resample": 3, "size": {"shortest_edge": 224}, "crop_pct": 0.9},
    "pvt": _IMAGENET | {"resample": 3, "size": {"height": 224, "width": 224}},
    "rtdetr": _IMAGENET | {"resample": 2, "size": {"height": 640, "width": 640}, "do_normalize": False},
    "segformer": _IMAGENET | {"resample": 2, "size": {"height": 512, "width": 512}},
    "siglip": _HALF | {"resample": 3, "size": {"height": 224, "width": 224}},
}
"""The defaults of each Hugging Face image processor."""
_FAMILIES: Final[Mapping[str, str]] = {
    "cvt": "convnext",
    "data2vecvision": "beit",
    "dinat": "vit",
    "dinov2": "bit",
    "dinov2withregisters": "bit",
    "efficientformer": "vit",
    "focalnet": "bit",
    "mobilevitv2": "mobilevit",
    "nat": "vit",
    "pvtv2": "pvt",
    "regnet": "convnext",
    "resnet": "convnext",
    "swiftformer": "vit",
    "swin": "vit",
    "swinv2": "vit",
    "tabletransformer": "detr",
    "upernet": "segformer",
    "van": "convnext",
    "vitmae": "vit",
    "vitmsn": "vit",
}
"""The image processor of each `model_type`, for files that do not name one."""
_SUPPORTED_KEYS: Final = re.compile(
    "do_resize|size|max_size|resample|do_center_crop|crop_size|crop_pct|do_rescale|rescale_factor|rescale_offset"
    "|include_top|do_normalize|image_mean|image_std|do_flip_channel_order"
)
"""The keys that become part of an ImagePreprocessing."""
_IGNORED_KEYS: Final = re.compile(
    "image_processor_type|feature_extractor_type|processor_class|auto_map|model_input_names|format|return_tensors"
    "|data_format|input_data_format|default_to_square|disable_grouping|device|do_convert_rgb|do_convert_annotations"
    "|do_reduce_labels|reduce_labels|ignore_index|num_labels|do_pad|transformers_version|_.*"
)
"""Keys that change no pixel of a single image. `do_pad` gives the images of a batch one size, but
here only images of equal size are batched."""


def read_configs(files: Mapping[str, bytes]) -> Configs:
    """Read the known files among `files`, whose names may include folders."""
    found: dict[str, _Json] = {}
    for name in sorted(files, key=lambda name: (name.count("/"), name)):  # the outermost wins
        base = posixpath.basename(name)
        if base in FILES and base not in found:
            try:
                content = msgspec.json.decode(files[name])
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                return Configs(refusal=f"{name} is not JSON: {error}")
            found[base] = content if isinstance(content, dict) else {}
    config = found.get(CONFIG, {})
    sources: dict[str, str] = {}
    labels = _labels(config)
    if labels:
        sources["labels"] = CONFIG
    source, refusal, image = "", "", dict[str, Any]()
    try:
        if PREPROCESSOR in found:
            source, image = PREPROCESSOR, _hugging_face(found[PREPROCESSOR], config)
        elif isinstance(nested := found.get(NESTED_PREPROCESSOR, {}).get("image_processor"), dict):
            source, image = NESTED_PREPROCESSOR, _hugging_face(nested, config)
        elif isinstance(config.get("pretrained_cfg"), dict):
            source, image = CONFIG, _timm_fields(config["pretrained_cfg"])
    except _Refused as error:
        refusal = f"{source or PREPROCESSOR} specifies {error}: set the preprocessing in [image] of a model.toml"
    except (TypeError, ValueError, KeyError, IndexError, ZeroDivisionError, OverflowError) as error:
        refusal = f"{source or PREPROCESSOR} has an invalid value: {error!r}"
    if image:
        # transformers (`load_image`) and timm open each file with Pillow's `convert("RGB")`.
        image, sources[IMAGE] = image | {"like_pillow": True}, source
    return Configs(image, labels, sources, refusal)


def _labels(config: _Json) -> tuple[str, ...]:
    """`id2label` in order of id; () if ids are missing, or all names are defaults (LABEL_0)."""
    names = config.get("id2label")
    if not isinstance(names, dict) or not names:
        return ()
    labels = tuple(names.get(str(n)) for n in range(len(names)))
    if not all(isinstance(label, str) for label in labels):
        return ()
    named = any(label != f"LABEL_{n}" for n, label in enumerate(labels))
    return tuple(str(label) for label in labels) if named else ()


def _hugging_face(own: _Json, config: _Json) -> _Json:
    """The preprocessing in a preprocessor_config.json. {}: it is for audio or text."""
    kind = own.get("image_processor_type") or own.get("feature_extractor_type") or ""
    family = re.sub("(ImageProcessor|FeatureExtractor)(Fast|Pil)?$", "", str(kind)).lower()
    if not kind:
        model = re.sub("[-_]", "", str(config.get("model_type", "")))
        family = _FAMILIES.get(model, model if model in _DEFAULTS else "")
    elif family not in _DEFAULTS:
        if "sampling_rate" in own or not {"size", "image_mean", "do_resize", "do_rescale"} & own.keys():
            return {}
        raise _Refused(f"{str(kind)[:60]}, which is not known")
    unknown = [
        key
        for key, value in own.items()
        if not (_SUPPORTED_KEYS.fullmatch(key) or _IGNORED_KEYS.fullmatch(key) or _has_no_effect(value))
    ]
    if unknown:
        raise _Refused(", ".join(f"{key} = {str(own[key])[:40]}" for key in sorted(unknown)[:5]))
    settings = _BASE | {"resample": 2} | _DEFAULTS.get(family, {}) | {k: v for k, v in own.items() if v is not None}
    return _rule(settings, family, own)


def _has_no_effect(value: object) -> bool:
    """Whether a key with this value has no effect: false, null, {} or a multiple of 1."""
    return value is None or value is False or value in ((), [], {}, "") or (value is not True and value == 1)


def _rule(settings: _Json, family: str, own: _Json) -> _Json:
    crop = _pair(settings.get("crop_size")) if settings.get("do_center_crop") else None
    resized: _Json = {}
    if settings["do_resize"]:
        resized = _size_fields(settings, family, own)
        crop = resized.pop("crop", crop)
    scale = settings["rescale_factor"] if settings["do_rescale"] else 1.0
    mean: tuple[float, ...] = (0.0,) * 3
    stds: tuple[float, ...] = (1.0,) * 3
    if settings["do_normalize"]:
        if "image_mean" not in settings or "image_std" not in settings:
            raise _Refused("do_normalize without image_mean and image_std")
        mean, stds = _triple(settings["image_mean"]), _triple(settings["image_std"])
    if settings.get("rescale_offset"):
        mean = tuple(value + 1 for value in mean)
    if settings.get("include_top"):  # EfficientNet's image processor divides twice
        stds = tuple(value * std for value, std in zip(stds, _triple(settings["image_std"]), strict=True))
    if crop is not None:
        resized |= {"crop": crop, "crop_down": True}
    if settings.get("do_flip_channel_order"):
        resized["channels"] = "BGR"
    return resized | {
        "resample": RESAMPLES[settings["resample"]],
        "scale": scale,
        "mean": mean if any(mean) else (),
        STD: stds if set(stds) != {1.0} else (),
    }


def _size_fields(settings: _Json, family: str, own: _Json) -> _Json:
    """The fields of ImagePreprocessing that set an image's size."""
    size = settings["size"]
    if isinstance(size, int):
        edge = "shortest_edge" in _DEFAULTS.get(family, {}).get("size", {})
        if edge or (not family and own.get("do_center_crop")):
            size = {"shortest_edge": size}
            if own.get("max_size"):
                size["longest_edge"] = own["max_size"]
        else:
            size = {"height": size, "width": size}
    elif isinstance(size, list):
        size = dict(zip(("height", "width"), size, strict=True))
    match size:
        case {"height": int(height), "width": int(width)}:
            if family == "poolformer" and settings.get("crop_pct"):
                return {"shortest_edge": int(height / settings["crop_pct"])}
            return {"size": (height, width)}
        case {"shortest_edge": int(short), "longest_edge": int(long)}:
            return {"shortest_edge": short, "longest_edge": long}
        case {"shortest_edge": int(short)} if family == "convnext":
            if short >= 384:
                return {"size": (short, short)}
            return {"shortest_edge": int(short / settings["crop_pct"]), "crop": (short, short)}
        case {"shortest_edge": int(short)} if family == "poolformer" and settings.get("crop_pct"):
            return {"shortest_edge": int(short / settings["crop_pct"])}
        case {"shortest_edge": int(short)}:
            return {"shortest_edge": int(256 / 224 * short) if family == "levit" else short}
        case _:
            raise _Refused(f"size = {str(size)[:60]}")


def _timm_fields(settings: _Json) -> _Json:
    """The preprocessing in timm's `pretrained_cfg`."""
    _, height, width = settings.get("input_size") or (3, 224, 224)
    part, mode = settings.get("crop_pct") or 0.875, settings.get("crop_mode") or "center"
    resized: _Json = {"size": (math.floor(height / part), math.floor(width / part))}
    if mode == "center" and height == width:
        resized = {"shortest_edge": math.floor(height / part)}
    elif mode != "squash":
        raise _Refused(f"crop_mode = {str(mode)[:20]} for images of {height} x {width}")
    resample = settings.get("interpolation") or "bicubic"
    if resample not in RESAMPLES:
        raise _Refused(f"interpolation = {str(resample)[:20]}")
    return resized | {
        "crop": (height, width),
        "resample": resample,
        "scale": 1 / 255,
        "mean": _triple(settings.get("mean") or _IMAGENET["image_mean"]),
        STD: _triple(settings.get("std") or _IMAGENET["image_std"]),
    }


def _pair(size: object) -> tuple[int, int]:
    match size:
        case int():
            return size, size
        case {"height": int(height), "width": int(width)} | [int(height), int(width)]:
            return height, width
        case _:
            raise _Refused(f"crop_size = {str(size)[:60]}")


def _triple(values: object) -> tuple[float, ...]:
    if isinstance(values, int | float):
        return (float(values),) * 3
    if not isinstance(values, list | tuple):
        raise _Refused(f"image_mean or image_std = {str(values)[:60]}")
    return tuple(float(value) for value in values)
