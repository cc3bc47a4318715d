# The contract of an ONNX model, from its signature and the
# small files beside it.
#
# Rule 1: what model.toml says goes first, then the configuration files of the folder, then the
#         signature.
# Rule 2: a word in model.toml that the model cannot follow is an error. What configuration files
#         say beyond the model is left out, because they come with it unasked.
from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, Protocol
from unicodedata import normalize

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.inputs.images.preprocessing import default_rule, settle
from idunno.models import model_toml
from idunno.models.columns import IMPUTED_MARKERS, MISSING_MARKERS
from idunno.models.configs import CONFIG, Configs, read_configs
from idunno.models.parts import Parts, TensorSpecParts
from idunno.models.signature import (
    BYTES,
    BYTES_MAX,
    DEFAULT,
    JSON,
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
    "tensor(json)": JSON,  # these two are of models of other kinds
    "tensor(bytes)": BYTES,
}
MODEL: Final = "the model"
MISSING: Final = frozenset(("", "nan", "None")) | IMPUTED_MARKERS
"""What a missing text is called by those who train models. Of other words for gaps, such as NA, a
model may mean what they say."""
SIZES: Final = ("shortest_edge", "longest_edge", "size", "letterbox", "crop")
"""Fields of ImagePreprocessing that mean something only together: they all come from one source."""


class Argument(Protocol):
    """An input or an output, as onnxruntime describes it."""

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
    second: bool = False,
    whole: bool = False,
    said: Parts | None = None,
) -> tuple[Signature, frozenset[str]]:
    """The contract before its proof, and the outputs whose batch axis must be measured.

    `files`: the small ones of the model's folder. `categories`: by input of text those that the
    model knows. `second`: take the second axis of inputs for which it is as good a guess as the
    first. `whole`: take none, so that a run answers one query. `said`: what counts instead of
    model.toml. Raises ModelFailed, and InvalidArgument for a mistake in model.toml.
    """
    for one in inputs:
        if one.type not in TYPES:
            raise ModelFailed(f"input {one.name} is of type {one.type}, which is not supported")
    if not inputs:
        raise ModelFailed("the model has no inputs")
    if said is None:
        said = model_toml.read(files[model_toml.NAME]) if model_toml.NAME in files else Parts()
    by_input = _by_place(said.inputs, inputs, "input")
    by_output = _by_place(said.outputs, outputs, "output")
    shapes = [one.shape for one in inputs]
    ends = [one.shape if one.type.startswith("tensor(") else [None] for one in outputs]
    said_axes = _said_axes(by_input)
    axes = batch_axes.input_axes(shapes, ends, said_axes)
    if second:
        axes = batch_axes.input_axes(shapes, ends, batch_axes.second_axes(shapes, axes) | said_axes)
    if whole:
        axes = [said_axes.get(at) for at in range(len(inputs))]
    fixed = batch_axes.fixed_batch(shapes, axes)
    if len(fixed) > 1:
        raise InvalidArgument(f"{model_toml.NAME}: the inputs' batch axes have the lengths {sorted(fixed)}")
    batch = fixed.pop() if fixed else 0
    signature = Signature(
        kind="onnx",
        inputs=tuple(
            _input(one, axis, by_input.get(at)) for at, (one, axis) in enumerate(zip(inputs, axes, strict=True))
        ),
        outputs=(),
        batch=batch,
        batched=said.batch,
        why=f"{model_toml.NAME} says so" if said.batch is not None else "",
        merged=said.batch is not False,
        timeout_s=said.timeout_s or 0.0,
        load_timeout_s=said.load_timeout_s or 0.0,
    )
    names, measured, specs = batch_axes.batch_names(shapes, axes), set[str](), []
    said_axes = _said_axes(by_output)
    for at, one in enumerate(outputs):
        axis, shown = (said_axes[at], True) if at in said_axes else batch_axes.output_axis(one.shape, names, batch)
        if not shown:
            measured.add(one.name)
        specs.append(_spec(one, axis))
    signature = msgspec.structs.replace(signature, outputs=tuple(specs))
    signature = _with_words(_with_parts(signature, said, files), said, by_input, categories)
    if (size := len(encode(signature))) > BYTES_MAX:
        raise InvalidArgument(f"the model's labels and names take {size} bytes: at most {BYTES_MAX} are possible")
    return signature, frozenset(measured)


def in_rows(signature: Signature, rows: int) -> Signature | None:
    """The contract by which the first release took one query as `rows` queries, because its inputs
    and outputs all begin with this length. None if it refused them."""
    specs = (*signature.inputs, *signature.outputs)
    if rows < 2 or any(spec.batch_axis is not None or spec.shape[:1] != (rows,) for spec in specs):
        return None
    inputs, outputs = (
        tuple(msgspec.structs.replace(spec, batch_axis=0) for spec in side)
        for side in (signature.inputs, signature.outputs)
    )
    return msgspec.structs.replace(signature, inputs=inputs, outputs=outputs, batch=rows, batched=True)


def _by_place(said: Sequence[TensorSpecParts], specs: Sequence[Argument], what: str) -> dict[int, TensorSpecParts]:
    """What is said of each port, by its place. Raises InvalidArgument for a name that the model
    lacks."""
    names = [one.name for one in specs]
    found: dict[int, TensorSpecParts] = {}
    for part in said:
        if not part.name and len(names) > 1:
            raise InvalidArgument(
                f"{model_toml.NAME}: the model has several {what}s, {', '.join(names)}: say below a line "
                f"[[{what}s]] which one is meant"
            )
        if part.name and part.name not in names:
            raise InvalidArgument(f"{model_toml.NAME}: the model has no {what} {part.name}, only {', '.join(names)}")
        found[names.index(part.name) if part.name else 0] = part
    for at, part in found.items():
        axis, axes = part.batch_axis, 1 if specs[at].type.startswith("seq(") else len(specs[at].shape)
        if type(axis) is int and axis >= axes:
            raise InvalidArgument(
                f"{model_toml.NAME}: batch_axis of {names[at]} is {axis}, but it has only {axes} axes"
            )
    return found


def _said_axes(parts: Mapping[int, TensorSpecParts]) -> dict[int, int | None]:
    """By place; None: the user says that there is none."""
    return {
        at: part.batch_axis if type(part.batch_axis) is int else None
        for at, part in parts.items()
        if part.batch_axis is not None
    }


def _spec(one: Argument, axis: int | None) -> TensorSpec:
    shape = tuple(n if isinstance(n, int) and n > 0 else None for n in one.shape)
    return TensorSpec(one.name, TYPES.get(one.type, one.type), shape, axis)


def _input(one: Argument, axis: int | None, said: TensorSpecParts | None) -> TensorSpec:
    spec = _spec(one, axis)
    rule = default_rule(spec)
    meaning = "picture" if rule is not None and rule.layout in ("CHW", "HWC") else "numbers"
    meaning = "text" if spec.type == TEXT else meaning
    if said is None:
        return msgspec.structs.replace(spec, meaning=meaning)
    if said.type not in ("", spec.type) or said.shape not in (None, spec.row_shape):
        raise InvalidArgument(f"{model_toml.NAME}: the model says type and shape itself, {spec}: leave them out")
    if said.columns and row_size(spec) not in (None, len(said.columns)):
        raise InvalidArgument(
            f"{model_toml.NAME}: columns has {len(said.columns)} names, but {spec} takes {row_size(spec)} values"
        )
    if said.meaning and (said.meaning == "text") != (spec.type == TEXT):
        raise InvalidArgument(f"{model_toml.NAME}: {spec} cannot mean {said.meaning}")
    return msgspec.structs.replace(spec, meaning=said.meaning or meaning, columns=said.columns)


def _with_words(
    signature: Signature, said: Parts, by_input: Mapping[int, TensorSpecParts], categories: Mapping[str, frozenset[str]]
) -> Signature:
    """The contract with the model's words for missing texts, whole numbers and truth values.
    Raises InvalidArgument."""
    specs, sources = list(signature.inputs), dict(signature.sources)
    if said.missing is not None and not any(spec.type == TEXT for spec in specs):
        raise InvalidArgument(f"{model_toml.NAME}: missing is for inputs of text, and the model has none")
    for at, spec in enumerate(specs):
        own = by_input[at].missing if at in by_input else None
        if own is not None and spec.type != TEXT:
            raise InvalidArgument(f"{model_toml.NAME}: missing is for inputs of text, and {spec} is none")
        word = said.missing if own is None else own
        words = categories.get(spec.name, frozenset())
        known = words & (MISSING_MARKERS | IMPUTED_MARKERS)
        if word is None and len(known) == 1 and known <= MISSING:
            (word,) = known
        elif word is None and len(known) > 1:
            sources["missing"] = f"{spec.name} knows the categories {', '.join(map(repr, sorted(known)))}"
        if spec.type == TEXT:
            specs[at] = msgspec.structs.replace(
                spec, missing=word, numbers=_written(words), truths=_truths(words), bare=_are_bare(words)
            )
    return msgspec.structs.replace(signature, inputs=tuple(specs), sources=sources)


def _written(categories: Iterable[str]) -> str:
    """How the whole numbers among categories are written: pandas has 1.0 where a column has
    gaps."""
    numbers = [word for word in categories if re.fullmatch(r"-?\d+(\.\d+)?", word)]
    kinds = {word.partition(".")[2] for word in numbers}
    return "1" if kinds == {""} else "1.0" if kinds == {"0"} else ""


def _truths(categories: Iterable[str]) -> tuple[str, ...]:
    """The categories for false and true, if each has one spelling."""
    found = sorted((word for word in categories if word.lower() in ("false", "true")), key=str.lower)
    return tuple(found) if [word.lower() for word in found] == ["false", "true"] else ()


def _are_bare(categories: Collection[str]) -> bool:
    return bool(categories) and all(word == normalize("NFC", word.strip()) for word in categories)


def _with_parts(signature: Signature, said: Parts, files: Mapping[str, bytes]) -> Signature:
    """The contract with pictures, labels and their sources."""
    configs = read_configs(files)
    sources = {
        "inputs": model_toml.NAME if said.inputs else MODEL,
        "outputs": model_toml.NAME if said.outputs else MODEL,
    }
    if said.batch is not None:
        sources["batch"] = model_toml.NAME
    image = _image(signature, configs, said, sources)
    labels = said.labels or (_labels(said.labels_file, files) if said.labels_file else ())
    if labels:
        sources["labels"] = said.labels_file or model_toml.NAME
    elif configs.labels:
        labels, sources["labels"] = configs.labels, configs.sources["labels"]
    top_k = said.top_k or 0
    if top_k and not labels:
        raise InvalidArgument(f"{model_toml.NAME}: top_k is {top_k}, but there are no labels")
    return msgspec.structs.replace(signature, picture=image, labels=labels, top_k=top_k, sources=sources)


def with_right_labels(signature: Signature) -> Signature:
    """The contract once the outputs' axes are known.

    Raises InvalidArgument if no output has a value for each label that the user names or wants. An
    output whose width is not known may have them. What a config or the model names in vain is left
    out: a classifier need not have probabilities.
    """
    source, count = signature.sources.get("labels", ""), len(signature.labels)
    if not count or any(fits_labels(spec, count) is not False for spec in signature.outputs):
        return signature
    if source in (CONFIG, MODEL) and not signature.top_k:
        sources = {part: source for part, source in signature.sources.items() if part != "labels"}
        return msgspec.structs.replace(signature, labels=(), sources=sources)
    raise InvalidArgument(
        f"{source} has {count} labels, but the outputs are {', '.join(map(str, signature.outputs))}: give one for "
        "each value of an output, in their order"
    )


def _image(signature: Signature, configs: Configs, said: Parts, sources: dict[str, str]) -> ImagePreprocessing | None:
    """The rule for pictures. None: the model takes none, or `sources` says why it gets none."""
    spec = next((spec for spec in signature.inputs if spec.meaning == "picture"), signature.inputs[0])
    rule = default_rule(spec) or ImagePreprocessing()
    if said.image:
        sources["picture"] = model_toml.NAME
        rule = _merged(rule, configs.image if spec.meaning == "picture" else {}, said.image)
    elif spec.meaning != "picture" or not (configs.image or configs.refusal):
        sources["picture"] = DEFAULT
        return default_rule(spec)
    elif configs.refusal:  # the model may be used with numbers
        sources["picture"] = configs.refusal
        return None
    else:
        sources["picture"] = configs.sources["picture"]
        rule = _merged(rule, configs.image)
    try:
        rule = settle(rule, spec)
        if {"scale", "mean", "deviation"} & said.image.keys():
            _check_scale(rule)
        if rule.mean and max(map(abs, rule.mean)) > 255 * rule.scale:
            raise InvalidArgument(
                f"the mean is {list(rule.mean)}, but pixels are scaled to 0 to {255 * rule.scale:g}: give scale = 1, or a "
                "mean in that range"
            )
    except InvalidArgument as error:
        sources["picture"] = f"{sources['picture']}: {error}"
        if said.image:
            raise InvalidArgument(sources["picture"]) from None
        return None
    return rule


def _check_scale(rule: ImagePreprocessing) -> None:
    """Raises InvalidArgument for numbers that are meant for another range of pixels."""
    if 1 < rule.scale <= 256:
        raise InvalidArgument(
            f"scale is {rule.scale:g}, so pixels would be 0 to {255 * rule.scale:g}: they are multiplied by it; write "
            f"scale = {1 / rule.scale!r} to divide by {rule.scale:g}"
        )
    numbers = [abs(number) for number in (*rule.mean, *rule.deviation)]
    if rule.scale == 1 and any(0 < number < 1 for number in numbers) and max(numbers) <= 1:
        raise InvalidArgument(
            "mean and deviation are meant for pixels of 0 to 1, but scale = 1 leaves them at 0 to 255: write "
            f"scale = {1 / 255!r}, or multiply mean and deviation by 255"
        )


def _merged(rule: ImagePreprocessing, *sources: Mapping[str, Any]) -> ImagePreprocessing:
    """`rule` with what the sources give, the last one first. What the input's shape had settled is
    open again."""
    given: dict[str, Any] = {}
    for source in sources:
        sizes = dict.fromkeys(SIZES) if any(key in source for key in SIZES) else {}
        given = {**given, **sizes, **source}
    return msgspec.structs.replace(rule, **{"channels": "", "layout": "", **given}) if given else rule


def _labels(name: str, files: Mapping[str, bytes]) -> tuple[str, ...]:
    """The lines of a text file. Raises InvalidArgument."""
    if name not in files:
        raise InvalidArgument(f"{model_toml.NAME}: the model's folder has no file {name} with labels")
    try:
        return tuple(line.strip() for line in files[name].decode("utf-8-sig").rstrip().splitlines())
    except UnicodeDecodeError:
        raise InvalidArgument(f"{name} is not UTF-8: save it as UTF-8") from None
