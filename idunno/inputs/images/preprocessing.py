# Converts an image to a row of a model's input, by the signature's ImagePreprocessing.
#
# Rule 1: the steps and their rounding are those of torchvision and Hugging Face, so that a model
#         sees what it was trained on.
# Rule 2: steps that a declared preprocessing omits are inferred from the input: images are
#         stretched to its fixed height and width, and divided by 255 for floating-point types.
# Rule 3: preprocessing that cannot fit the input is refused at load, not image by image.
from __future__ import annotations

import math
from functools import lru_cache, partial
from typing import Final, TypeAlias

import msgspec
import numpy as np
from PIL import Image

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import Array
from idunno.inputs.common.values import RowError
from idunno.inputs.images.decoding import decode
from idunno.models.signature import RESAMPLES, ImagePreprocessing, TensorSpec

CHANNELS: Final = {"RGB": 3, "BGR": 3, "L": 1}
SIDE_MIN: Final = 8
"""The shortest image side in an input without a channel axis: [N, 4] is not 2 x 2 pixels."""
SIDE_MAX: Final = 16_384
"""The longest side of a preprocessed image."""

_Shape: TypeAlias = tuple[str, int | None, int | None, int | None]
"""An image input's layout, channels, height and width. None: any number."""


def default_rule(spec: TensorSpec) -> ImagePreprocessing | None:
    """The steps that hold unless others are declared. None: no image fits the input."""
    if _shape(spec) is None or spec.type == "int8":  # 255 does not fit into int8: only a user knows how
        return None
    return settle(ImagePreprocessing(scale=1 / 255 if spec.type.startswith("float") else 1.0), spec)


def settle(rule: ImagePreprocessing, spec: TensorSpec) -> ImagePreprocessing:
    """`rule`, with its unset fields inferred from the input's shape.

    Raises InvalidArgument if the preprocessed images cannot fit the input.
    """
    shape = _shape(spec, rule.layout)
    if shape is None:
        raise InvalidArgument(f"images do not fit the model's input {spec}")
    layout, count, height, width = shape
    channels = rule.channels or ("L" if count == 1 else "RGB")
    _check_values(rule, channels)
    if count not in (None, CHANNELS[channels]):
        raise InvalidArgument(f"images have the channels {channels}, the model's input is {spec}")
    size = rule.size
    if (rule.shortest_edge or rule.longest_edge or size or rule.letterbox or rule.crop) is None and (height or width):
        size = (height or 0, width or 0)
    settled = msgspec.structs.replace(rule, channels=channels, layout=layout, size=size)
    if rule.reduce_jpeg and not (rule.shortest_edge or rule.longest_edge or size or rule.letterbox):
        raise InvalidArgument("reduce_jpeg is for images that are resized: give a size in [image], or omit it")
    _check_size(settled, height, width, spec)
    _factors(settled, spec)
    return settled


def _check_values(rule: ImagePreprocessing, channels: str) -> None:
    """Raises InvalidArgument for preprocessing that is invalid for any input."""
    if channels not in CHANNELS or rule.resample not in RESAMPLES:
        known = f"channels are {', '.join(CHANNELS)}, and resample is {', '.join(RESAMPLES)}"
        raise InvalidArgument(f"an image's {known}; not {channels[:20]!r} and {rule.resample[:20]!r}")
    for name, values in (("mean", rule.mean), ("std", rule.std)):
        if len(values) not in (0, 1, CHANNELS[channels]) or (name == "std" and 0 in values):
            raise InvalidArgument(f"{name} is {list(values)}: expected a value per channel, and no std of 0")
    edges = rule.shortest_edge or rule.longest_edge
    if (edges, rule.size, rule.letterbox).count(None) < 2:
        raise InvalidArgument(
            "images are resized in one way: specify shortest_edge and longest_edge, size, or letterbox"
        )
    sides = [rule.shortest_edge, rule.longest_edge, *(rule.letterbox or ()), *(rule.crop or ())]
    sides += [side or None for side in rule.size or ()] if any(rule.size or (1,)) else [0]
    if any(side is not None and not 0 < side <= SIDE_MAX for side in sides):
        raise InvalidArgument(f"an image's sides are 1 to {SIDE_MAX} pixels long, not {rule}")


def _check_size(rule: ImagePreprocessing, height: int | None, width: int | None, spec: TensorSpec) -> None:
    """Raises InvalidArgument if no image, or only one of a certain shape, has the input's
    size."""
    made = rule.crop or rule.letterbox or rule.size or (0, 0)  # 0: it depends on the image
    if any(wanted not in (None, side) for wanted, side in zip((height, width), made, strict=True)):
        sides = " x ".join(str(side) if side else "any" for side in made)
        raise InvalidArgument(
            f"images become {sides} pixels (height x width), the model's input is {spec}: "
            f"set size or crop in [image] of its model.toml"
        )


def _shape(spec: TensorSpec, layout: str = "") -> _Shape | None:
    """The image's axes in the input, using `layout` if one is given. None: it does not fit."""
    if not spec.type.startswith(("float", "int", "uint")):
        return None
    shape = spec.row_shape
    while len(shape) > 3 and shape[0] == 1:  # a batch of one that is a single row
        shape = shape[1:]
    match shape:
        case (1 | 3 | None as channels, height, width) if layout == "CHW":
            return layout, channels, height, width
        case (height, width, 1 | 3 | None as channels) if layout == "HWC":
            return layout, channels, height, width
        case (1 | 3 as channels, height, width) if not layout:
            return "CHW", channels, height, width
        case (height, width, 1 | 3 as channels) if not layout:
            return "HWC", channels, height, width
        case (int() as height, int() as width, None) if not layout:
            return "HWC", None, height, width
        case (None, height, width) if not layout:
            return "CHW", None, height, width
        case (height, width) if layout in ("", "HW") and min(height or SIDE_MIN, width or SIDE_MIN) >= SIDE_MIN:
            return "HW", 1, height, width
        case (int() as pixels,) if layout in ("", "flat") and _square_side(pixels) >= SIDE_MIN:
            return "flat", 1, _square_side(pixels), _square_side(pixels)
        case _:
            return None


def _square_side(pixels: int) -> int:
    """The side of a square with this many pixels; 0: there is none."""
    side = math.isqrt(pixels)
    return side if side * side == pixels else 0


def preprocess(content: bytes, spec: TensorSpec, rule: ImagePreprocessing) -> Array:
    """The image file `content` as one row of `spec`.

    Raises RowError, and InvalidArgument for a rule that cannot fit the input.
    """
    rule = _complete_rule(rule, spec)
    mode, resample = "L" if rule.channels == "L" else "RGB", RESAMPLES.index(rule.resample)
    resize = partial(_target_size, rule)
    image = decode(content, mode, resize, resample, reduce=rule.reduce_jpeg, like_pillow=rule.like_pillow)
    if rule.letterbox is not None:
        image = _center_crop(image, rule.letterbox, rule.fill)
    if rule.crop is not None:
        image = _center_crop(image, rule.crop, 0, down=rule.crop_down)
    return _to_row(np.asarray(image), spec, rule)


def _target_size(rule: ImagePreprocessing, width: int, height: int) -> tuple[int, int]:
    """The (width, height) of an image after the rule's first step."""
    if rule.size is not None:
        high, wide = rule.size
        return wide or max(1, round(width * high / height)), high or max(1, round(height * wide / width))
    if rule.letterbox is not None:
        ratio = min(rule.letterbox[0] / height, rule.letterbox[1] / width)
        return max(1, round(width * ratio)), max(1, round(height * ratio))
    short, long = float(min(width, height)), float(max(width, height))
    edge, most = rule.shortest_edge, rule.longest_edge
    if edge is None and most is None:
        return width, height
    if edge is None or (most is not None and long / short * edge > most):
        assert most is not None
        exact = most * short / long
        new_short, new_long = max(1, round(exact)), int(exact * long / short)
    else:
        new_short, new_long = edge, int(edge * long / short)
    return (new_short, new_long) if width <= height else (new_long, new_short)


def _center_crop(image: Image.Image, size: tuple[int, int], fill: int, *, down: bool = False) -> Image.Image:
    """A center crop to (height, width), padded with `fill` where the image is smaller."""
    height, width = size
    left, top = _crop_offset(image.width - width, down=down), _crop_offset(image.height - height, down=down)
    if image.width >= width and image.height >= height:
        return image.crop((left, top, left + width, top + height))
    framed = Image.new(image.mode, (width, height), fill if image.mode == "L" else (fill, fill, fill))
    framed.paste(image, (-left, -top))
    return framed


def _crop_offset(rest: int, *, down: bool) -> int:
    """The offset of a center crop for a margin of `rest` pixels, negative for padding. An odd
    margin is rounded as Hugging Face does (`down`), or as torchvision does."""
    if down:
        return rest // 2
    return round(rest / 2) if rest >= 0 else -(-rest // 2)


def _to_row(pixels: Array, spec: TensorSpec, rule: ImagePreprocessing) -> Array:
    """The pixels in the input's type, values and layout."""
    planes = pixels[np.newaxis] if pixels.ndim == 2 else pixels.transpose(2, 0, 1)
    if rule.channels == "BGR":
        planes = planes[::-1]
    factor, offset = _factors(rule, spec)
    if rule.layout == "HWC":
        planes, factor, offset = planes.transpose(1, 2, 0), factor.reshape(-1), offset.reshape(-1)
    made = planes.astype(factor.dtype, order="C")
    made *= factor
    if rule.mean:
        made += offset
    row: Array = made.astype(spec.type, copy=False)
    wanted = spec.row_shape
    row = row.reshape(-1) if rule.layout == "flat" else row[0] if rule.layout == "HW" else row
    row = row.reshape((1,) * (len(wanted) - row.ndim) + row.shape)
    if any(n not in (None, m) for n, m in zip(wanted, row.shape, strict=True)):
        raise RowError(f"is an image that becomes {list(row.shape)}, the model's input is {spec}")
    return row


@lru_cache(maxsize=64)
def _complete_rule(rule: ImagePreprocessing, spec: TensorSpec) -> ImagePreprocessing:
    return settle(rule, spec)


@lru_cache(maxsize=64)
def _factors(rule: ImagePreprocessing, spec: TensorSpec) -> tuple[Array, Array]:
    """Scale, mean and std as one factor and one offset per channel, for planes [C, H, W].

    Raises InvalidArgument if an integer input cannot hold the values.
    """
    std = np.asarray(rule.std or 1.0, np.float64)
    factor = np.broadcast_to(rule.scale / std, CHANNELS[rule.channels])
    offset = np.broadcast_to(-np.asarray(rule.mean or 0.0, np.float64) / std, CHANNELS[rule.channels])
    if spec.type.startswith("float"):
        kind = "float64" if spec.type == "float64" else "float32"
    else:
        kind = "int32"
        ends, limits = np.stack([offset, 255 * factor + offset]), np.iinfo(spec.type)
        whole = np.array_equal(factor, factor.round()) and np.array_equal(offset, offset.round())
        if not whole or ends.min() < limits.min or ends.max() > limits.max:
            raise InvalidArgument(
                f"an image's values, 0 to 255, are scaled to what {spec} cannot hold: omit scale, mean and "
                "std from [image] in its model.toml"
            )
    return factor.astype(kind).reshape(-1, 1, 1), offset.astype(kind).reshape(-1, 1, 1)
