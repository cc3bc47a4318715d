# Reads and writes model.toml, in which a user specifies what a model's own files do not: column
# names, image preprocessing, labels and batch axes.
#
# Rule 1: every error is an InvalidArgument that names the line or the key, and the allowed values.
#         An unknown key is refused: a misspelt one would be silently ignored.
# Rule 2: `read` restores the signature that `write` wrote.
# Rule 3: users see `image` and `std`. Signatures store IMAGE and STD, which are accepted too.
from __future__ import annotations

import difflib
import re
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Annotated, Any, Final, TypeAlias, get_type_hints

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.base.toml_writer import toml_value
from idunno.models.parts import Parts, TensorSpecParts
from idunno.models.signature import (
    IMAGE,
    RESAMPLES,
    STD,
    TEXT,
    ImagePreprocessing,
    Signature,
    TensorSpec,
    batching_reason,
    declares_tensors,
)
from idunno.models.timeouts import CALL_S, LOAD_S, TIMEOUT_MAX_S, Timeouts

NAME: Final = "model.toml"
FILE_BYTES_MAX: Final = 8 * 1024 * 1024
"""For this file and other metadata files beside the model. The largest tokenizer files exceed it,
but specify nothing."""
COLUMNS: Final = 100
"""The width at which written lists are wrapped."""
MEANINGS: Final = ("numbers", "text", "image")
_STORED: Final = {"image": IMAGE, "std": STD}
_STANDARD: Final = {stored: standard for standard, stored in _STORED.items()}
TYPES: Final = (
    *("float16", "float32", "float64", "bool", TEXT),
    *(f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)),
)
CHOICES: Final[dict[str, tuple[str, ...]]] = {
    "type": TYPES,
    "meaning": MEANINGS,
    "channels": ("RGB", "BGR", "L"),
    "resample": RESAMPLES,
    "layout": ("CHW", "HWC", "HW", "flat"),
}
EXPECTED: Final = {
    "batch": "true: rows are independent, so that requests may share a call; false: one row a call",
    "timeout": f"a number of seconds up to {TIMEOUT_MAX_S:g}: how long one call may take (default {CALL_S:g})",
    "load_timeout": f"a number of seconds up to {TIMEOUT_MAX_S:g}: how long loading may take (default {LOAD_S:g})",
    "labels": 'a list of strings, or the name of a text file in the model\'s folder, such as "labels.txt"',
    "example": 'an input file in the model\'s folder, such as "rows.csv", on which a new version must succeed',
    "top_k": "an integer from 0: return only this many labels; 0 returns all values",
    "name": 'a string: the name of an input or output, as in name = "x"',
    "batch_axis": "an integer from 0: the batch axis; false: there is none",
    "columns": 'a list of distinct strings: the names of a row\'s values, as in columns = ["age", "income"]',
    "shape": "the shape of one row, with -1 for any length, as in shape = [3, 224, 224]",
    "missing": 'a string: the marker for a missing string, as in missing = "nan"',
    "type": "the data type, if the model does not specify it",
    "meaning": "what the input represents",
    "inputs": "a table for each input, each below a line [[inputs]]",
    "outputs": "a table for each output, each below a line [[outputs]]",
    "image": "a table: a line [image], and its keys below",
    "channels": "the colour channels to convert to (L is greyscale)",
    "shortest_edge": "an integer, in pixels: resize proportionally to this shorter edge",
    "longest_edge": "an integer, in pixels: resize to this longer edge; with shortest_edge, a maximum",
    "size": "[height, width] in pixels: stretch to this size; 0 keeps the aspect ratio",
    "letterbox": "[height, width] in pixels: resize to fit into this size, and pad the rest",
    "resample": "the filter for resizing (default bilinear)",
    "crop": "[height, width] in pixels: crop the centre; smaller images are padded with black",
    "crop_down": "true or false: whether an odd margin is rounded down, as Hugging Face does",
    "fill": "a grey level from 0 to 255: the padding of a letterbox (default 114)",
    "scale": "a number above 0, such as 0.00392156862745098 for 1/255: multiplies the pixel values",
    "mean": "one number, or a list with one for each channel: subtracted after scaling",
    "std": "one number above 0, or a list with one for each channel: the divisor after that",
    "layout": "the order of the axes, if the input's shape does not show it",
}
"""For errors, for the comments of a written file, and for the reference."""

SYNONYMS: Final = {
    "stddev": "std",
    "image_std": "std",
    "image_mean": "mean",
    "rescale_factor": "scale",
    "interpolation": "resample",
    "resize": "size",
    "image_size": "size",
    "crop_size": "crop",
    "center_crop": "crop",
    "names": "labels",
    "classes": "labels",
    "class_names": "labels",
    "features": "columns",
    "feature_names": "columns",
    "topk": "top_k",
    "dtype": "type",
    "datatype": "type",
    "response_timeout": "timeout",
    "startup_timeout": "load_timeout",
}
"""What other tools call these keys."""

_Natural: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]
_Length: TypeAlias = Annotated[int, msgspec.Meta(ge=-1, le=1_000_000_000)]
_Seconds: TypeAlias = Annotated[float, msgspec.Meta(gt=0, le=TIMEOUT_MAX_S)]
_IMAGE: Final = tuple(_STANDARD.get(field, field) for field in ImagePreprocessing.__struct_fields__)
_IMAGE_TYPES: Final = get_type_hints(ImagePreprocessing)
_TOP: Final = (
    "batch",
    "timeout",
    "load_timeout",
    "labels",
    "top_k",
    "example",
    "batch_axis",
    "columns",
    "meaning",
    "missing",
    "type",
    "shape",
    "inputs",
    "outputs",
    "image",
)
_INPUT: Final = ("name", "batch_axis", "columns", "meaning", "missing", "type", "shape")
_OUTPUT: Final = ("name", "batch_axis")
KEYS: Final = {"": _TOP, "[[inputs]]": _INPUT, "[[outputs]]": _OUTPUT, "[image]": _IMAGE}
_OF_THE_ONLY_INPUT: Final = ("batch_axis", "columns", "meaning", "type", "shape")


def read(content: bytes) -> Parts:
    """Raises InvalidArgument."""
    try:
        given = tomllib.loads(content.decode("utf-8-sig").replace("\r\n", "\n"))
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise InvalidArgument(f"{NAME}: line {line} is not UTF-8: save the file as UTF-8") from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise InvalidArgument(f"{NAME} is not valid TOML: {error}") from None
    given = _with_standard_keys(given, "image", "")
    _check_keys(given, _TOP, "")
    inputs = tuple(_spec(one, _INPUT, f"inputs[{at}]") for at, one in enumerate(_tables(given, "inputs")))
    outputs = tuple(_spec(one, _OUTPUT, f"outputs[{at}]") for at, one in enumerate(_tables(given, "outputs")))
    only: dict[str, Any] = {key: given[key] for key in _OF_THE_ONLY_INPUT if key in given}
    if only:
        if inputs:
            raise InvalidArgument(
                f"{NAME}: {' and '.join(only)} at the top level apply only without [[inputs]]: put them below a line [[inputs]]"
            )
        inputs = (_spec(only, _OF_THE_ONLY_INPUT, ""),)
    for what, specs in (("inputs", inputs), ("outputs", outputs)):
        if len({spec.name for spec in specs}) < len(specs):
            raise InvalidArgument(f"{NAME}: each of [[{what}]] needs a unique name")
    labels, example = given.get("labels", ()), _value(given, "example", str, "")
    return Parts(
        inputs=inputs,
        outputs=outputs,
        image=_image(given.get("image", {})),
        labels=() if isinstance(labels, str) else _value(given, "labels", tuple[str, ...], "") or (),
        labels_file=_file_name(labels, "labels") if isinstance(labels, str) else "",
        example="" if example is None else _file_name(example, "example"),
        top_k=_value(given, "top_k", _Natural, ""),
        batch=_value(given, "batch", bool, ""),
        missing=_value(given, "missing", str, ""),
        timeout_s=_value(given, "timeout", _Seconds, ""),
        load_timeout_s=_value(given, "load_timeout", _Seconds, ""),
    )


def of_folder(folder: Path) -> Parts:
    """The model.toml in a model's folder, if there is one. Raises InvalidArgument."""
    path = folder / NAME
    return read(path.read_bytes()) if path.is_file() and path.stat().st_size <= FILE_BYTES_MAX else Parts()


def timeouts(folder: Path) -> Timeouts:
    """Raises InvalidArgument."""
    settings = of_folder(folder)
    return Timeouts(settings.timeout_s or CALL_S, settings.load_timeout_s or LOAD_S)


def write(signature: Signature) -> str:
    """The signature as a model.toml with comments."""
    specs = [*signature.inputs, *signature.outputs]
    lines = [
        "# This model's inputs and outputs. An omitted setting comes from the model's own files.",
        *(f"# {line}" for line in _summary(signature)),
        "",
    ]
    why = f"  # {_comment(batching_reason(signature))}" if signature.why else ""
    if signature.batched is False and not signature.whole:
        lines.append(f"batch = false{why}")
    elif signature.sources.get("batch") == NAME:
        lines.append("batch = true  # rows are independent, so that requests may share a call")
    else:
        lines.append("# batch = true  # true: requests may share a call; false: one row a call")
    for key, seconds, default_s, what in (
        ("timeout", signature.timeout_s, CALL_S, "one call"),
        ("load_timeout", signature.load_timeout_s, LOAD_S, "loading"),
    ):
        lines.append(f"{'' if seconds else '# '}{key} = {seconds or default_s:g}  # seconds that {what} may take")
    if signature.labels:
        lines.append(_strings("labels", signature.labels))
    else:
        lines.append('# labels = "labels.txt"  # the names of an output\'s values, one a line')
    lines.append(f"top_k = {signature.top_k}" if signature.top_k else "# top_k = 5  # return the top labels")
    lines.append('# example = "rows.csv"  # an input on which a new version must succeed before it serves')
    for what, some in (("inputs", signature.inputs), ("outputs", signature.outputs)):
        for spec in some:
            lines += ["", f"[[{what}]]", f"name = {toml_value(spec.name)}", f"batch_axis = {_axis(spec)}"]
            if spec.columns:
                lines.append(_strings("columns", spec.columns))
            elif what == "inputs" and spec.meaning == "numbers" and len(spec.row_shape) == 1 and spec.row_shape != (1,):
                lines.append('# columns = ["age", "income"]  # the names of a row\'s values, in this order')
            if what == "inputs" and not declares_tensors(signature.kind) and spec.type in TYPES:
                shape = f"shape = {toml_value([n or -1 for n in spec.row_shape])}  # of one row; -1: any length"
                lines += [f"type = {toml_value(spec.type)}", f"# {shape}" if spec.loose else shape]
            if what == "inputs" and (meaning := _STANDARD.get(spec.meaning, spec.meaning)) in MEANINGS:
                lines.append(f"meaning = {toml_value(meaning)}  # {' | '.join(MEANINGS)}")
            if spec.missing is not None:
                lines.append(f"missing = {toml_value(spec.missing)}  # the model's marker for a missing string")
    if signature.image is not None:
        lines += ["", "[image]"]
        for key, value in _steps(signature.image):
            about = " | ".join(CHOICES[key]) if key in CHOICES else EXPECTED[key]
            lines.append(f"{key} = {toml_value(value)}  # {about}")
    assert specs, "a model has inputs and outputs"
    return "\n".join(lines) + "\n"


# -- reading ---------------------------------------------------------------------------------------


def _with_standard_keys(given: dict[str, Any], key: str, where: str) -> dict[str, Any]:
    """`given` with `key` instead of its alias. Raises InvalidArgument if it has both."""
    alias = _STORED[key]
    if key in given and alias in given:
        raise InvalidArgument(f"{NAME}: {_path(where, key)} and {alias} are the same setting: keep only {key}")
    return {key if name == alias else name: value for name, value in given.items()}


def _check_keys(given: Mapping[str, Any], known: Iterable[str], where: str) -> None:
    """Raises InvalidArgument for a key that is not known."""
    for key in given:
        if key not in known:
            meant = (SYNONYMS | _STANDARD).get(key.lower(), key.lower())
            near = [meant] if meant in known else difflib.get_close_matches(meant, known, 1, 0.5)
            hint = f"do you mean {near[0]}? " if near else ""
            if not where and meant in _IMAGE:
                hint = f"put {meant} below a line [image]. "
            elif where == "image" and meant in _TOP:
                hint = f"put {meant} above the line [image]. "
            raise InvalidArgument(f"{NAME}: unknown key {_path(where, key)}: {hint}Known keys: {', '.join(known)}")


def _value(given: Mapping[str, Any], key: str, kind: Any, where: str) -> Any:
    """The value of `key`, None if it is not there. Raises InvalidArgument."""
    if key not in given:
        return None
    try:
        value = msgspec.convert(given[key], kind)
    except msgspec.ValidationError:
        value = None
    choices = CHOICES.get(key)
    if value is None or (choices is not None and value not in choices):
        possible = " or ".join(map(toml_value, choices)) if choices is not None else EXPECTED.get(key, str(kind))
        raise InvalidArgument(f"{NAME}: {_path(where, key)} is {_shown(given[key])}: expected {possible}")
    return value


def _tables(given: Mapping[str, Any], key: str) -> list[dict[str, Any]]:
    return _value(given, key, list[dict[str, Any]], "") or []


def _spec(given: Mapping[str, Any], known: tuple[str, ...], where: str) -> TensorSpecParts:
    _check_keys(given, known, where)
    columns = _value(given, "columns", tuple[str, ...], where) or ()
    if len(set(columns)) < len(columns) or ("columns" in given and not columns):
        raise InvalidArgument(f"{NAME}: {_path(where, 'columns')} is invalid: expected {EXPECTED['columns']}")
    axis = given.get("batch_axis")
    if axis is not None and axis is not False:
        axis = _value(given, "batch_axis", _Natural, where)
    if "name" in known and "name" not in given:
        raise InvalidArgument(f"{NAME}: {where} has no name: name is {EXPECTED['name']}")
    shape = _value(given, "shape", tuple[_Length, ...], where)
    meaning = IMAGE if given.get("meaning") in ("image", IMAGE) else _value(given, "meaning", str, where)
    return TensorSpecParts(
        name=_value(given, "name", str, where) or "",
        batch_axis=axis,
        columns=columns,
        meaning=meaning or "",
        missing=_value(given, "missing", str, where) if "missing" in known else None,
        type=_value(given, "type", str, where) or "",
        shape=None if shape is None else tuple(n if n > 0 else None for n in shape),
    )


def _image(given: Any) -> dict[str, Any]:
    """The given fields of ImagePreprocessing."""
    if not isinstance(given, dict):
        raise InvalidArgument(f"{NAME}: image is {_shown(given)}: expected {EXPECTED['image']}")
    given = {key: _listed(key, value) for key, value in _with_standard_keys(given, "std", "image").items()}
    _check_keys(given, _IMAGE, "image")
    fields = {key: _STORED.get(key, key) for key in given}
    return {field: _value(given, key, _IMAGE_TYPES[field], "image") for key, field in fields.items()}


def _listed(key: str, value: Any) -> Any:
    """Expand a single number to a list: both sides of a square, or all channels."""
    if type(value) not in (int, float):
        return value
    return {"size": [value] * 2, "letterbox": [value] * 2, "crop": [value] * 2}.get(
        key, [value] if key in ("mean", "std") else value
    )


def _file_name(name: str, key: str) -> str:
    if not name or "/" in name or name.startswith("."):
        raise InvalidArgument(f"{NAME}: {key} is {_shown(name)}: expected {EXPECTED[key]}")
    return name


def _path(where: str, key: str) -> str:
    return f"{where}.{key}" if where else key


def _shown(value: Any) -> str:
    text = toml_value(value) if isinstance(value, (str, bool, int, float, list)) else "a table or a time"
    return text if len(text) <= 60 else f"{text[:57]}..."


# -- writing ---------------------------------------------------------------------------------------


def _strings(key: str, texts: Iterable[str]) -> str:
    """A key with a list of strings, in lines that a terminal can show."""
    items = list(map(toml_value, texts))
    line = f"{key} = [{', '.join(items)}]"
    if len(line) <= COLUMNS:
        return line
    lines = [""]
    for item in items:
        if len(lines[-1]) + len(item) + 2 > COLUMNS or not lines[-1]:
            lines.append("   ")
        lines[-1] += f" {item},"
    return "\n".join([f"{key} = [", *lines[1:], "]"])


def _steps(rule: ImagePreprocessing) -> Iterable[tuple[str, Any]]:
    """The preprocessing steps, defaults included: a config beside the model may specify others."""
    sized = rule.shortest_edge or rule.longest_edge or rule.size or rule.letterbox
    plain, unused = (
        ImagePreprocessing(),
        {"resample": not sized, "fill": not rule.letterbox, "crop_down": not rule.crop},
    )
    for key in _IMAGE:
        value = getattr(rule, key)
        if value not in (None, "") and not (unused.get(key) and value == getattr(plain, key)):
            yield key, value


def _axis(spec: TensorSpec) -> str:
    return "false  # all rows share one value" if spec.batch_axis is None else str(spec.batch_axis)


def _comment(text: str) -> str:
    return re.sub(r"[^\x20-\x7e\x80-\U0010ffff]+", " ", text)


def _summary(signature: Signature) -> Iterable[str]:
    for word, specs in (("input", signature.inputs), ("output", signature.outputs)):
        yield from (f"{word} {_comment(str(spec))}" for spec in specs)
