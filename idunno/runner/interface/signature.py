# Builds the signature of a model of any kind from its declared tensors and its metadata files.
#
# Rule 1: model.toml takes precedence, then the folder's config files, then the model itself.
# Rule 2: a setting in model.toml that does not fit the model is an error. One in a config file is
#         ignored, because the user did not write that file.
from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, Protocol
from unicodedata import normalize

from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.text import document_text
from idunno.inputs.images.preprocessing import default_rule, settle
from idunno.models import model_toml
from idunno.models.batching import BatchPolicy, Mode, Reason
from idunno.models.columns import IMPUTED_MARKERS, MISSING_MARKERS, samples_of
from idunno.models.configs import CONFIG, IMAGENET, Configs, read_configs
from idunno.models.parts import Parts, TensorSpecParts
from idunno.models.signature import (
    BYTES,
    BYTES_MAX,
    DEFAULT,
    IMAGE,
    JSON,
    STD,
    TEXT,
    ImagePreprocessing,
    Signature,
    TensorSpec,
    encode,
    fits_labels,
    row_size,
)
from idunno.runner.interface import axes as batch_axes
from idunno.runner.interface.axes import Length

TYPES: Final[Mapping[str, str]] = {
    "tensor(float)": "float32",
    "tensor(double)": "float64",
    "tensor(float16)": "float16",
    "tensor(int8)": "int8",
    "tensor(int16)": "int16",
    "tensor(int32)": "int32",
    "tensor(int64)": "int64",
    "tensor(uint8)": "uint8",
    "tensor(uint16)": "uint16",
    "tensor(uint32)": "uint32",
    "tensor(uint64)": "uint64",
    "tensor(bool)": "bool",
    "tensor(string)": TEXT,
    "tensor(json)": JSON,  # these two are not ONNX types
    "tensor(bytes)": BYTES,
}
_NO_RANGE: Final = (
    "the range of the model's pixel values is not known: add scale, mean or std under [image] in its .toml file, as in "
    f"`scale = {1 / 255}` for pixels divided by 255; see `idunno docs images`"
)
METADATA_SUFFIXES: Final = (".toml", ".json", ".txt", ".yaml", ".yml")
MODEL: Final = "the model"
SAFE_MARKERS: Final = frozenset(("", "nan", "None")) | IMPUTED_MARKERS
"""Unambiguous markers for a missing string. Others, such as NA, may be real categories."""
SIZE_FIELDS: Final = ("shortest_edge", "longest_edge", "size", "letterbox", "crop")
"""Fields of ImagePreprocessing that mean something only together: they all come from one source."""


class Argument(Protocol):
    """An input or an output as a model declares it. Types are in ONNX notation, for all kinds."""

    @property
    def name(self) -> str: ...

    @property
    def type(self) -> str: ...

    @property
    def shape(self) -> Sequence[Length]: ...


def signature_of(
    inputs: Sequence[Argument],
    outputs: Sequence[Argument],
    files: Mapping[str, bytes],
    categories: Mapping[str, frozenset[str]] = MappingProxyType({}),
    *,
    kind: str = "onnx",
    second_axis: bool = False,
    no_axis: bool = False,
    settings: Parts | None = None,
) -> tuple[Signature, frozenset[str]]:
    """The signature before the batch-invariance check, and the outputs whose batch axis must be
    measured.

    `files`: the model's metadata files. `categories`: those of each text input. `second_axis`: take
    the second axis as the batch axis where it is as likely as the first. `no_axis`: take none, so
    that a call serves one row. `settings`: replaces model.toml. Raises ModelFailed, and
    InvalidArgument for an error in model.toml."""
    for one in inputs:
        if one.type not in TYPES:
            raise ModelFailed(f"input {one.name} is of type {one.type}, which is not supported")
    if not inputs:
        raise ModelFailed("the model has no inputs")
    if settings is None:
        settings = model_toml.read(files[model_toml.NAME]) if model_toml.NAME in files else Parts()
    _refuse_unapplied(settings)
    by_input = _by_position(settings.inputs, inputs, "input")
    by_output = _by_position(settings.outputs, outputs, "output")
    shapes = [one.shape for one in inputs]
    output_shapes = [one.shape if one.type.startswith("tensor(") else [None] for one in outputs]
    specified_axes = _specified_axes(by_input)
    axes = batch_axes.input_axes(shapes, output_shapes, specified_axes)
    if second_axis:
        axes = batch_axes.input_axes(shapes, output_shapes, batch_axes.second_axes(shapes, axes) | specified_axes)
    if no_axis:
        axes = [specified_axes.get(i) for i in range(len(inputs))]
    fixed = batch_axes.fixed_batch(shapes, axes)
    if len(fixed) > 1:
        raise InvalidArgument(f"{model_toml.NAME}: the inputs' batch axes have the lengths {sorted(fixed)}")
    batch = fixed.pop() if fixed else 0
    signature = Signature(
        kind=kind,
        inputs=tuple(
            _input_spec(one, axis, by_input.get(i)) for i, (one, axis) in enumerate(zip(inputs, axes, strict=True))
        ),
        outputs=(),
        typed=True,
        accelerate=settings.accelerate,
        timeout_s=settings.timeout_s or 0.0,
        load_timeout_s=settings.load_timeout_s or 0.0,
        processes=settings.processes,
        threads=settings.threads,
    )
    policy = BatchPolicy(merged=True, whole=settings.batch == "request", size=batch)
    if settings.batch is not None:
        mode = Mode.TOGETHER if settings.batch is True else Mode.ALONE
        policy = policy.decide(mode, Reason.OTHER, f"{model_toml.NAME} specifies it")
    names, measured, specs = batch_axes.batch_names(shapes, axes), set[str](), []
    specified_axes = _specified_axes(by_output)
    for i, one in enumerate(outputs):
        axis, shown = (
            (specified_axes[i], True) if i in specified_axes else batch_axes.output_axis(one.shape, names, batch)
        )
        if not shown:
            measured.add(one.name)
        specs.append(_spec(one, axis))
    signature = replace(signature.with_batching(policy), outputs=tuple(specs))
    signature = _with_spellings(_with_parts(signature, settings, files), settings, by_input, categories)
    if (size := len(encode(signature))) > BYTES_MAX:
        raise InvalidArgument(f"the model's labels and names take {size} bytes: the limit is {BYTES_MAX}")
    return signature, frozenset(measured)


def _refuse_unapplied(settings: Parts) -> None:
    """Raises InvalidArgument for a setting of boosters. A model that applies one has removed it."""
    if settings.missing_number is not None:
        raise InvalidArgument(
            f"{model_toml.NAME}: missing takes a number only for a model of XGBoost that idunno calls itself: omit it, "
            "and send null for a missing value"
        )
    if settings.offset:
        raise InvalidArgument(
            f"{model_toml.NAME}: offset is only for the file or the pickle of an XGBoost, LightGBM or CatBoost model: "
            "deploy that, or add the offset in a model.py"
        )


def metadata_files(folder: Path) -> dict[str, bytes]:
    """The metadata files beside the model."""
    return {
        path.name: path.read_bytes()
        for path in folder.iterdir()
        if path.name.endswith(METADATA_SUFFIXES) and path.is_file() and path.stat().st_size <= model_toml.FILE_BYTES_MAX
    }


def _by_position(
    settings: Sequence[TensorSpecParts], specs: Sequence[Argument], what: str
) -> dict[int, TensorSpecParts]:
    """The settings of each input or output. Raises InvalidArgument for an unknown name."""
    names = [one.name for one in specs]
    found: dict[int, TensorSpecParts] = {}
    for part in settings:
        if not part.name and len(names) > 1:
            raise InvalidArgument(
                f"{model_toml.NAME}: the model has several {what}s, {', '.join(names)}: specify below a line "
                f"[[{what}s]] which one is meant"
            )
        if part.name and part.name not in names:
            raise InvalidArgument(f"{model_toml.NAME}: the model has no {what} {part.name}, only {', '.join(names)}")
        found[names.index(part.name) if part.name else 0] = part
    for i, part in found.items():
        axis, axes = part.batch_axis, 1 if specs[i].type.startswith("seq(") else len(specs[i].shape)
        if type(axis) is int and axis >= axes:
            raise InvalidArgument(f"{model_toml.NAME}: batch_axis of {names[i]} is {axis}, but it has only {axes} axes")
    return found


def _specified_axes(parts: Mapping[int, TensorSpecParts]) -> dict[int, int | None]:
    """By position; None: the user specifies that there is none."""
    return {
        i: part.batch_axis if type(part.batch_axis) is int else None
        for i, part in parts.items()
        if part.batch_axis is not None
    }


def _spec(one: Argument, axis: int | None) -> TensorSpec:
    shape = tuple(n if isinstance(n, int) and n > 0 else None for n in one.shape)
    return TensorSpec(one.name, TYPES.get(one.type, one.type), shape, axis)


def _input_spec(one: Argument, axis: int | None, settings: TensorSpecParts | None) -> TensorSpec:
    spec = _spec(one, axis)
    rule = default_rule(spec)
    meaning = IMAGE if rule is not None and rule.layout in ("CHW", "HWC") else "numbers"
    meaning = "text" if spec.type == TEXT else meaning
    if settings is None:
        return replace(spec, meaning=meaning)
    if settings.type not in ("", spec.type) or settings.shape not in (None, spec.row_shape):
        raise InvalidArgument(f"{model_toml.NAME}: the model declares type and shape itself, {spec}: omit them")
    if settings.columns and row_size(spec) not in (None, len(settings.columns)):
        raise InvalidArgument(
            f"{model_toml.NAME}: columns has {len(settings.columns)} names, but {spec} takes {row_size(spec)} values"
        )
    if settings.meaning and (settings.meaning == "text") != (spec.type == TEXT):
        meaning = "image" if settings.meaning == IMAGE else settings.meaning
        raise InvalidArgument(f"{model_toml.NAME}: {spec} cannot mean {meaning}")
    return replace(spec, meaning=settings.meaning or meaning, columns=settings.columns)


def _with_spellings(
    signature: Signature,
    settings: Parts,
    by_input: Mapping[int, TensorSpecParts],
    categories: Mapping[str, frozenset[str]],
) -> Signature:
    """Add the spellings of missing values, integers and booleans. Raises InvalidArgument."""
    specs, sources = list(signature.inputs), dict(signature.sources)
    if settings.missing is not None and not any(spec.type == TEXT for spec in specs):
        raise InvalidArgument(f"{model_toml.NAME}: missing is for text inputs, and the model has none")
    for i, spec in enumerate(specs):
        own = by_input[i].missing if i in by_input else None
        if own is not None and spec.type != TEXT:
            raise InvalidArgument(f"{model_toml.NAME}: missing is for text inputs, and {spec} is not one")
        marker = settings.missing if own is None else own
        words = categories.get(spec.name, frozenset())
        known = words & (MISSING_MARKERS | IMPUTED_MARKERS)
        if marker is None and len(known) == 1 and known <= SAFE_MARKERS:
            (marker,) = known
        elif marker is None and len(known) > 1:
            sources["missing"] = f"{spec.name} knows the categories {', '.join(map(repr, sorted(known)))}"
        if spec.type == TEXT:
            specs[i] = replace(
                spec,
                missing=marker,
                numbers=_int_spelling(words),
                truths=_bool_spellings(words),
                bare=_are_normalized(words),
            )
    return replace(signature, inputs=tuple(specs), sources=sources, samples=samples_of(categories))


def _int_spelling(categories: Iterable[str]) -> str:
    """How integer categories are spelled: pandas writes 1.0 in a column with missing values."""
    numbers = [word for word in categories if re.fullmatch(r"-?\d+(\.\d+)?", word)]
    kinds = {word.partition(".")[2] for word in numbers}
    return "1" if kinds == {""} else "1.0" if kinds == {"0"} else ""


def _bool_spellings(categories: Iterable[str]) -> tuple[str, ...]:
    """The categories for false and true, if each has one spelling."""
    found = sorted((word for word in categories if word.lower() in ("false", "true")), key=str.lower)
    return tuple(found) if [word.lower() for word in found] == ["false", "true"] else ()


def _are_normalized(categories: Collection[str]) -> bool:
    return bool(categories) and all(word == normalize("NFC", word.strip()) for word in categories)


def _with_parts(signature: Signature, settings: Parts, files: Mapping[str, bytes]) -> Signature:
    """Add image preprocessing, labels and their sources."""
    configs = read_configs(files)
    sources = {
        "inputs": model_toml.NAME if settings.inputs else MODEL,
        "outputs": model_toml.NAME if settings.outputs else MODEL,
    }
    if settings.batch is not None:
        sources["batch"] = model_toml.NAME
    image = _image_rule(signature, configs, settings, sources)
    labels = settings.labels or (_read_labels(settings.labels_file, files) if settings.labels_file else ())
    if labels:
        sources["labels"] = settings.labels_file or model_toml.NAME
    elif configs.labels:
        labels, sources["labels"] = configs.labels, configs.sources["labels"]
    top_k = settings.top_k or 0
    if top_k and not labels:
        raise InvalidArgument(f"{model_toml.NAME}: top_k is {top_k}, but there are no labels")
    return replace(signature, picture=image, labels=labels, top_k=top_k, sources=sources)


def validate_labels(signature: Signature) -> Signature:
    """Call this once the outputs' axes are known.

    Raises InvalidArgument if no output has a value for each label that the user specified. An
    output of unknown width may fit. Labels from a config or the model that fit no output are
    dropped: a classifier need not have probabilities.
    """
    source, count = signature.sources.get("labels", ""), len(signature.labels)
    if not count or any(fits_labels(spec, count) is not False for spec in signature.outputs):
        return signature
    if source in (CONFIG, MODEL) and not signature.top_k:
        sources = {part: source for part, source in signature.sources.items() if part != "labels"}
        return replace(signature, labels=(), sources=sources)
    raise InvalidArgument(
        f"{source} has {count} labels, but the outputs are {', '.join(map(str, signature.outputs))}: give one for "
        "each value of an output, in their order"
    )


def _image_rule(
    signature: Signature, configs: Configs, settings: Parts, sources: dict[str, str]
) -> ImagePreprocessing | None:
    """The image preprocessing. None: the model takes no images, or `sources` has the reason."""
    spec = next((spec for spec in signature.inputs if spec.meaning == IMAGE), signature.inputs[0])
    default, declared = default_rule(spec), settings.image
    of_configs = configs.image if spec.meaning == IMAGE else {}
    steps, is_float = declared.keys() - {"reduce_jpeg"}, spec.type.startswith("float")  # that key declares nothing
    if steps & {"scale", "mean", STD} or (steps and (of_configs or not is_float)):
        sources[IMAGE] = model_toml.NAME
    elif spec.meaning == IMAGE and configs.refusal:  # the model may be used with numbers
        sources[IMAGE] = configs.refusal
        return None
    elif of_configs:
        sources[IMAGE] = model_toml.NAME if declared else configs.sources[IMAGE]
    elif is_float and (steps or default is not None):
        sources[IMAGE] = _NO_RANGE if steps or default is None else _undeclared(default)
        return None
    else:
        sources[IMAGE] = DEFAULT
        if not declared:
            return default
    if settings.image_preset == IMAGENET and default is not None and default.size and all(default.size):
        declared = declared | {"crop": default.size, "shortest_edge": round(max(default.size) * 256 / 224)}
    rule = _override(default or ImagePreprocessing(), {} if settings.image_preset else of_configs, declared)
    try:
        rule = settle(rule, spec)
        if {"scale", "mean", STD} & settings.image.keys():
            _check_scale(rule)
        if rule.mean and max(map(abs, rule.mean)) > 255 * rule.scale:
            raise InvalidArgument(
                f"the mean is {list(rule.mean)}, but pixels are scaled to 0 to {255 * rule.scale:g}: give scale = 1, or a "
                "mean in that range"
            )
    except InvalidArgument as error:
        sources[IMAGE] = f"{sources[IMAGE]}: {error}"
        if settings.image:
            raise InvalidArgument(sources[IMAGE]) from None
        return None
    return rule


def _undeclared(default: ImagePreprocessing) -> str:
    """Why a floating-point input gets no image files: any range of values would give an answer."""
    name, what, other = "0..1", "pixels divided by 255", ""
    if default.channels == "RGB":
        name, what, other = IMAGENET, "that of ImageNet", f'; for {what}, write `image = "{name}"`'
    return (
        f"the model's preprocessing is not known: for {what}, deploy it with `--option image={name}`, or with the line "
        f'`image = "{name}"` in its .toml file{other}; see `idunno docs images`'
    )


def _check_scale(rule: ImagePreprocessing) -> None:
    """Raises InvalidArgument for values that are meant for another pixel range."""
    if 1 < rule.scale <= 256:
        raise InvalidArgument(
            f"scale is {rule.scale:g}, so pixels would be 0 to {255 * rule.scale:g}: they are multiplied by it; write "
            f"scale = {1 / rule.scale!r} to divide by {rule.scale:g}"
        )
    numbers = [abs(number) for number in (*rule.mean, *rule.std)]
    if rule.scale == 1 and any(0 < number < 1 for number in numbers) and max(numbers) <= 1:
        raise InvalidArgument(
            "mean and std are meant for pixels of 0 to 1, but scale = 1 leaves them at 0 to 255: write "
            f"scale = {1 / 255!r}, or multiply mean and std by 255"
        )


def _override(rule: ImagePreprocessing, *sources: Mapping[str, Any]) -> ImagePreprocessing:
    """`rule` overridden by the sources, of which the last wins. Channels and layout that were
    inferred from the input's shape are reset."""
    given: dict[str, Any] = {}
    for source in sources:
        sizes = dict.fromkeys(SIZE_FIELDS) if any(key in source for key in SIZE_FIELDS) else {}
        given = {**given, **sizes, **source}
    return replace(rule, **{"channels": "", "layout": "", **given}) if given else rule


def _read_labels(name: str, files: Mapping[str, bytes]) -> tuple[str, ...]:
    """The lines of a text file. Raises InvalidArgument."""
    if name not in files:
        raise InvalidArgument(f"{model_toml.NAME}: the model's folder has no file {name} with labels")
    try:
        return tuple(line.strip() for line in document_text(files[name]).rstrip().splitlines())
    except UnicodeDecodeError:
        raise InvalidArgument(f"{name} is not UTF-8: save it as UTF-8") from None
