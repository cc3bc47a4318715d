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
from idunno.base.text import document_text
from idunno.base.toml_writer import toml_value
from idunno.models.batching import Mode
from idunno.models.configs import PRESETS
from idunno.models.hosted.needs import CPU, GPU, StatedNeeds
from idunno.models.hosted.variables import checked_variables
from idunno.models.hosted.web import THREADS_MAX
from idunno.models.parts import Parts, TensorSpecParts
from idunno.models.signature import (
    DATETIME,
    IMAGE,
    RESAMPLES,
    STD,
    TEXT,
    ImagePreprocessing,
    Signature,
    TensorSpec,
    declares_tensors,
)
from idunno.models.timeouts import CALL_S, LOAD_S, TIMEOUT_MAX_S, Timeouts

NAME: Final = "model.toml"
FILE_BYTES_MAX: Final = 8 * 1024 * 1024
"""The size limit of this and other metadata files. Larger tokenizer files specify nothing."""
LINE_WIDTH: Final = 100
"""The width at which written lists are wrapped."""
MEANINGS: Final = ("numbers", "text", "image")
_STORED_NAMES: Final = {"image": IMAGE, "std": STD}
_STANDARD_NAMES: Final = {stored: standard for standard, stored in _STORED_NAMES.items()}
TYPES: Final = (
    *("float16", "float32", "float64", "bool", TEXT),
    *(f"{sign}int{bits}" for sign in ("", "u") for bits in (8, 16, 32, 64)),
)
CHOICES: Final[dict[str, tuple[str, ...]]] = {
    "device": (CPU, GPU),
    "type": TYPES,
    "meaning": MEANINGS,
    "channels": ("RGB", "BGR", "L"),
    "resample": RESAMPLES,
    "layout": ("CHW", "HWC", "HW", "flat"),
}
EXPECTED: Final = {
    "batch": (
        'true: rows are independent, so that requests may share a call; false: one row a call; "request": each '
        "request or job is one call"
    ),
    "accelerate": "true or false: whether a scikit-learn or boosted model may be compiled (default true)",
    "parameters": 'a list of strings: the arguments of predict that callers may pass, as in parameters = ["top_k"]',
    "dates": (
        'the date columns of a DataFrame: a list, as in dates = ["signup"], or each with its format, as in '
        'dates = { signup = "%d/%m/%Y" }'
    ),
    "zones": 'the time zone into which a date column is converted, as in zones = { signup = "Europe/Berlin" }',
    "integers": 'the columns of a Spark ML pipeline that held integers in Spark: a list, as in integers = ["age"]',
    "categories": (
        'the columns of a LightGBM model that were pandas categoricals, ordered or not: a list, as in categories = ["size"]'
    ),
    "timeout": f"a number of seconds up to {TIMEOUT_MAX_S:g}: how long one call may take (default {CALL_S:g})",
    "load_timeout": f"a number of seconds up to {TIMEOUT_MAX_S:g}: how long loading may take (default {LOAD_S:g})",
    "processes": "an integer from 0: the most processes on a worker; 0 allows as many as fill its cores",
    "threads": f"an integer from 1 to {THREADS_MAX}: the threads for a web app's handlers (default: as its command says)",
    "require": 'a list of strings: the labels that its nodes must have, as in require = ["ssd", "rack=a"]',
    "device": "what it runs on; a GPU is experimental, and only for admins",
    "env": 'environment variables: a line [env], and below it THRESHOLD = "0.2"',
    "labels": 'a list of strings, or the name of a text file in the model\'s folder, such as "labels.txt"',
    "example": 'an input file in the model\'s folder, such as "rows.csv", on which a new version must succeed',
    "top_k": "an integer from 0: return only this many labels; 0 returns all values",
    "name": 'a string: the name of an input or output, as in name = "x"',
    "batch_axis": "an integer from 0: the batch axis; false: there is none",
    "columns": 'a list of distinct strings: the names of a row\'s values, as in columns = ["age", "income"]',
    "shape": "the shape of one row, with -1 for any length, as in shape = [3, 224, 224]",
    "missing": (
        'a string: the marker for a missing string, as in missing = "nan"; or, only above the first [[inputs]], a '
        "number that XGBoost takes for a missing value, as in missing = 0 after training on a sparse matrix"
    ),
    "offset": (
        "the input column that is added to the raw score of XGBoost, LightGBM or CatBoost, as in "
        'offset = "log_exposure"'
    ),
    "type": "the data type, if the model does not specify it",
    "meaning": "what the input represents",
    "inputs": "a table for each input, each below a line [[inputs]]",
    "outputs": "a table for each output, each below a line [[outputs]]",
    "image": (
        'the preprocessing of image files: "imagenet"; the range of the pixels, as "0..1", "-1..1" or "0..255"; or a '
        "line [image], and its keys below"
    ),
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
    "reduce_jpeg": "true or false: decode large JPEGs at a reduced size, which is faster but changes outputs",
    "like_pillow": "true or false: decode as Pillow's convert does, which drops transparency and clips 16-bit grey",
}
"""Each key's description, for errors, the comments of a written file, and the reference."""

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
    "params": "parameters",
    "node_labels": "require",
    "node_selector": "require",
    "gpu": "device",
    "environment": "env",
    "parse_dates": "dates",
    "categorical_feature": "categories",
    "base_margin": "offset",
    "init_score": "offset",
    "baseline": "offset",
}
"""What other tools call these keys."""

_Natural: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]
_Length: TypeAlias = Annotated[int, msgspec.Meta(ge=-1, le=1_000_000_000)]
_Threads: TypeAlias = Annotated[int, msgspec.Meta(ge=1, le=THREADS_MAX)]
_Name: TypeAlias = Annotated[str, msgspec.Meta(min_length=1)]
_Seconds: TypeAlias = Annotated[float, msgspec.Meta(gt=0, le=TIMEOUT_MAX_S)]
_IMAGE_KEYS: Final = tuple(_STANDARD_NAMES.get(field, field) for field in ImagePreprocessing.__struct_fields__)
_IMAGE_TYPES: Final = get_type_hints(ImagePreprocessing)
_TOP_KEYS: Final = (
    "batch",
    "accelerate",
    "parameters",
    "dates",
    "zones",
    "integers",
    "categories",
    "offset",
    "timeout",
    "load_timeout",
    "processes",
    "threads",
    "require",
    "device",
    "env",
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
_INPUT_KEYS: Final = ("name", "batch_axis", "columns", "meaning", "missing", "type", "shape")
_OUTPUT_KEYS: Final = ("name", "batch_axis")
KEYS: Final = {"": _TOP_KEYS, "[[inputs]]": _INPUT_KEYS, "[[outputs]]": _OUTPUT_KEYS, "[image]": _IMAGE_KEYS}
_SOLE_INPUT_KEYS: Final = ("batch_axis", "columns", "meaning", "type", "shape")


def read(content: bytes) -> Parts:
    """Raises InvalidArgument."""
    try:
        table = tomllib.loads(document_text(content).replace("\r\n", "\n"))
    except UnicodeDecodeError as error:
        line = content[: error.start].count(b"\n") + 1
        raise InvalidArgument(f"{NAME}: line {line} is not UTF-8: save the file as UTF-8") from None
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise InvalidArgument(f"{NAME} is not valid TOML: {error}") from None
    table = _with_standard_keys(table, "image", "")
    _check_keys(table, _TOP_KEYS, "")
    inputs = tuple(_read_spec(one, _INPUT_KEYS, f"inputs[{at}]") for at, one in enumerate(_tables(table, "inputs")))
    outputs = tuple(_read_spec(one, _OUTPUT_KEYS, f"outputs[{at}]") for at, one in enumerate(_tables(table, "outputs")))
    only: dict[str, Any] = {key: table[key] for key in _SOLE_INPUT_KEYS if key in table}
    if only:
        if inputs:
            raise InvalidArgument(
                f"{NAME}: {' and '.join(only)} at the top level apply only without [[inputs]]: put them below a line [[inputs]]"
            )
        inputs = (_read_spec(only, _SOLE_INPUT_KEYS, ""),)
    for what, specs in (("inputs", inputs), ("outputs", outputs)):
        if len({spec.name for spec in specs}) < len(specs):
            raise InvalidArgument(f"{NAME}: each of [[{what}]] needs a unique name")
    labels, example = table.get("labels", ()), _read_value(table, "example", str, "")
    missing, offset = _read_value(table, "missing", str | float, ""), _read_value(table, "offset", _Name, "") or ""
    if offset and len(inputs) == 1 and inputs[0].columns and offset not in inputs[0].columns:
        inputs = (msgspec.structs.replace(inputs[0], columns=(*inputs[0].columns, offset)),)
    return Parts(
        inputs=inputs,
        outputs=outputs,
        image=_read_image(image := table.get("image", {})),
        image_preset=image if isinstance(image, str) else "",
        labels=() if isinstance(labels, str) else _read_value(table, "labels", tuple[str, ...], "") or (),
        labels_file=_file_name(labels, "labels") if isinstance(labels, str) else "",
        example="" if example is None else _file_name(example, "example"),
        top_k=_read_value(table, "top_k", _Natural, ""),
        batch="request" if table.get("batch") == "request" else _read_value(table, "batch", bool, ""),
        missing=missing if isinstance(missing, str) else None,
        missing_number=missing if isinstance(missing, float) else None,
        offset=offset,
        timeout_s=_read_value(table, "timeout", _Seconds, ""),
        load_timeout_s=_read_value(table, "load_timeout", _Seconds, ""),
        processes=_read_value(table, "processes", _Natural, "") or 0,
        threads=_read_value(table, "threads", _Threads, "") or 0,
        parameters=_read_value(table, "parameters", tuple[str, ...], "") or (),
        dates=_read_dates(table),
        zones=_read_value(table, "zones", dict[str, str], "") or {},
        integers=_read_value(table, "integers", tuple[str, ...], "") or (),
        lists_integers="integers" in table,
        categories=_read_value(table, "categories", tuple[str, ...], "") or (),
        accelerate=_read_value(table, "accelerate", bool, "") is not False,
        needs=_read_needs(table),
        env=_read_env(table),
    )


def of_folder(folder: Path) -> Parts:
    """The model.toml in a model's folder, if there is one. Raises InvalidArgument."""
    path = folder / NAME
    return read(path.read_bytes()) if path.is_file() and path.stat().st_size <= FILE_BYTES_MAX else Parts()


def timeouts(folder: Path) -> Timeouts:
    """Raises InvalidArgument."""
    settings = of_folder(folder)
    return Timeouts(settings.timeout_s or CALL_S, settings.load_timeout_s or LOAD_S)


def with_labels(folder: Path, labels: list[str], top_k: int) -> str:
    """The folder's own model.toml, if there is one, after those of these settings that it lacks."""
    own, path = of_folder(folder), folder / NAME
    lines = [] if own.labels or own.labels_file else [f"labels = {toml_value(labels)}"]
    lines += [f"top_k = {top_k}"] if own.top_k is None else []
    return "\n".join([*lines, document_text(path.read_bytes()) if path.exists() else ""])


def write(signature: Signature) -> str:
    """The signature as a model.toml with comments."""
    specs = [*signature.inputs, *signature.outputs]
    lines = [
        "# This model's inputs and outputs. An omitted setting comes from the model's own files.",
        *(f"# {line}" for line in _summary(signature)),
        "",
    ]
    policy = signature.batching
    why = f"  # {_comment(policy.explanation)}" if policy.explanation else ""
    if policy.mode is Mode.ALONE and not policy.whole:
        lines.append(f"batch = false{why}")
    elif policy.is_specified:
        together = "batch = true  # rows are independent, so that requests may share a call"
        lines.append('batch = "request"  # each request or job is one call' if policy.whole else together)
    else:
        lines.append("# batch = true  # true: requests may share a call; false: one row a call")
    if signature.processes:
        lines.append(f"processes = {signature.processes}  # the most on a worker")
    if signature.threads:
        lines.append(f"threads = {signature.threads}  # for the app's handlers")
    if not signature.accelerate:
        lines.append("accelerate = false  # the model's own library runs every call")
    if signature.sources.get("parameters") == NAME:
        lines.append(_format_list("parameters", [one.name for one in signature.parameters]))
    if signature.sources.get("dates") == NAME:
        dates = (one for one in signature.schema if one.type == DATETIME)
        lines += [f"dates.{toml_value(one.name)} = {toml_value(one.format)}" for one in dates]
    lines += [f"zones.{toml_value(one.name)} = {toml_value(one.zone)}" for one in signature.schema if one.zone]
    if signature.sources.get("integers") == NAME:
        lines.append(_format_list("integers", [str(one.name) for one in signature.schema if one.type == "int64"]))
    if signature.categories:
        lines.append(_format_list("categories", signature.categories))
    if signature.missing_number:
        lines.append(f"missing = {signature.missing_number}  # the number that stands for a missing value")
    if signature.offset:
        lines.append(f"offset = {toml_value(signature.offset)}  # this column is added to the raw score")
    for key, seconds, default_s, what in (
        ("timeout", signature.timeout_s, CALL_S, "one call"),
        ("load_timeout", signature.load_timeout_s, LOAD_S, "loading"),
    ):
        lines.append(f"{'' if seconds else '# '}{key} = {seconds or default_s:g}  # seconds that {what} may take")
    if signature.labels:
        lines.append(_format_list("labels", signature.labels))
    else:
        lines.append('# labels = "labels.txt"  # the names of an output\'s values, one a line')
    lines.append(f"top_k = {signature.top_k}" if signature.top_k else "# top_k = 5  # return the top labels")
    lines.append('# example = "rows.csv"  # an input on which a new version must succeed before it serves')
    if signature.image is None and any(spec.meaning == IMAGE and spec.type in TYPES for spec in specs):
        lines.append(f'# image = "imagenet"  # lets it take image files: {" | ".join(PRESETS)}')
    for what, some in (("inputs", signature.inputs), ("outputs", signature.outputs)):
        for spec in some:
            lines += ["", f"[[{what}]]", f"name = {toml_value(spec.name)}", f"batch_axis = {_format_axis(spec)}"]
            if spec.columns:
                lines.append(_format_list("columns", spec.columns))
            elif what == "inputs" and spec.meaning == "numbers" and len(spec.row_shape) == 1 and spec.row_shape != (1,):
                lines.append('# columns = ["age", "income"]  # the names of a row\'s values, in this order')
            if what == "inputs" and not declares_tensors(signature.kind) and spec.type in TYPES:
                shape = f"shape = {toml_value([n or -1 for n in spec.row_shape])}  # of one row; -1: any length"
                lines += [f"type = {toml_value(spec.type)}", f"# {shape}" if spec.loose else shape]
            if what == "inputs" and (meaning := _STANDARD_NAMES.get(spec.meaning, spec.meaning)) in MEANINGS:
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


def _read_env(table: Mapping[str, Any]) -> dict[str, str]:
    env = _read_value(table, "env", dict[str, Any], "") or {}
    try:
        if misplaced := [name for name in env if name in _TOP_KEYS]:
            raise InvalidArgument(f"put {misplaced[0]} above the line [env]")
        return checked_variables(env)
    except InvalidArgument as error:
        raise InvalidArgument(f"{NAME}: env: {error}") from None


def _read_needs(table: Mapping[str, Any]) -> StatedNeeds:
    require, device = _read_value(table, "require", tuple[str, ...], ""), _read_value(table, "device", str, "")
    try:
        return StatedNeeds.of(require, device or "")
    except InvalidArgument as error:
        raise InvalidArgument(f"{NAME}: require: {error}") from None


def _with_standard_keys(table: dict[str, Any], key: str, where: str) -> dict[str, Any]:
    """`table` with `key` instead of its alias. Raises InvalidArgument if it has both."""
    alias = _STORED_NAMES[key]
    if key in table and alias in table:
        raise InvalidArgument(f"{NAME}: {_path(where, key)} and {alias} are the same setting: keep only {key}")
    return {key if name == alias else name: value for name, value in table.items()}


def _check_keys(table: Mapping[str, Any], allowed: Iterable[str], where: str) -> None:
    """Raises InvalidArgument for a key that is not known."""
    for key in table:
        if key not in allowed:
            meant = (SYNONYMS | _STANDARD_NAMES).get(key.lower(), key.lower())
            near = [meant] if meant in allowed else difflib.get_close_matches(meant, allowed, 1, 0.5)
            hint = f"do you mean {near[0]}? " if near else ""
            if not where and meant in _IMAGE_KEYS:
                hint = f"put {meant} below a line [image]. "
            elif where.endswith("]") and meant in _TOP_KEYS and meant not in _INPUT_KEYS:
                hint = f"put {meant} at the top of the file. "
            elif where == "image" and meant in _TOP_KEYS:
                hint = f"put {meant} above the line [image]. "
            raise InvalidArgument(f"{NAME}: unknown key {_path(where, key)}: {hint}Known keys: {', '.join(allowed)}")


def _read_value(table: Mapping[str, Any], key: str, kind: Any, where: str) -> Any:
    """The value of `key`, None if it is not there. Raises InvalidArgument."""
    if key not in table:
        return None
    try:
        value = msgspec.convert(table[key], kind)
    except msgspec.ValidationError:
        value = None
    choices = CHOICES.get(key)
    if value is None or (choices is not None and value not in choices):
        possible = " or ".join(map(toml_value, choices)) if choices is not None else EXPECTED.get(key, str(kind))
        raise InvalidArgument(f"{NAME}: {_path(where, key)} is {_format_value(table[key])}: expected {possible}")
    return value


def _tables(table: Mapping[str, Any], key: str) -> list[dict[str, Any]]:
    return _read_value(table, key, list[dict[str, Any]], "") or []


def _read_spec(table: Mapping[str, Any], allowed: tuple[str, ...], where: str) -> TensorSpecParts:
    _check_keys(table, allowed, where)
    columns = _read_value(table, "columns", tuple[str, ...], where) or ()
    if len(set(columns)) < len(columns) or ("columns" in table and not columns):
        raise InvalidArgument(f"{NAME}: {_path(where, 'columns')} is invalid: expected {EXPECTED['columns']}")
    axis = table.get("batch_axis")
    if axis is not None and axis is not False:
        axis = _read_value(table, "batch_axis", _Natural, where)
    if "name" in allowed and "name" not in table:
        raise InvalidArgument(f"{NAME}: {where} has no name: name is {EXPECTED['name']}")
    shape = _read_value(table, "shape", tuple[_Length, ...], where)
    meaning = IMAGE if table.get("meaning") in ("image", IMAGE) else _read_value(table, "meaning", str, where)
    return TensorSpecParts(
        name=_read_value(table, "name", str, where) or "",
        batch_axis=axis,
        columns=columns,
        meaning=meaning or "",
        missing=_read_value(table, "missing", str, where) if "missing" in allowed else None,
        type=_read_value(table, "type", str, where) or "",
        shape=None if shape is None else tuple(n if n > 0 else None for n in shape),
    )


def _read_dates(table: Mapping[str, Any]) -> dict[str, str]:
    dates = _read_value(table, "dates", list[str] | dict[str, str], "") or {}
    formats: dict[str, str] = dates if isinstance(dates, dict) else dict.fromkeys(dates, "")
    for name, format_ in formats.items():
        if format_ and "%" not in format_:
            raise InvalidArgument(
                f'{NAME}: dates.{name} is {_format_value(format_)}: expected a format of strptime, such as "%d/%m/%Y"'
            )
    return formats


def _read_image(table: Any) -> dict[str, Any]:
    """The given fields of ImagePreprocessing."""
    if isinstance(table, str) and table in PRESETS:
        return dict(PRESETS[table])
    if not isinstance(table, dict):
        raise InvalidArgument(f"{NAME}: image is {_format_value(table)}: expected {EXPECTED['image']}")
    table = {key: _expand_scalar(key, value) for key, value in _with_standard_keys(table, "std", "image").items()}
    _check_keys(table, _IMAGE_KEYS, "image")
    fields = {key: _STORED_NAMES.get(key, key) for key in table}
    return {field: _read_value(table, key, _IMAGE_TYPES[field], "image") for key, field in fields.items()}


def _expand_scalar(key: str, value: Any) -> Any:
    """Expand a single number to a list: both sides of a square, or all channels."""
    if type(value) not in (int, float):
        return value
    return {"size": [value] * 2, "letterbox": [value] * 2, "crop": [value] * 2}.get(
        key, [value] if key in ("mean", "std") else value
    )


def _file_name(name: str, key: str) -> str:
    if not name or "/" in name or name.startswith("."):
        raise InvalidArgument(f"{NAME}: {key} is {_format_value(name)}: expected {EXPECTED[key]}")
    return name


def _path(where: str, key: str) -> str:
    return f"{where}.{key}" if where else key


def _format_value(value: Any) -> str:
    text = toml_value(value) if isinstance(value, (str, bool, int, float, list)) else "a table or a time"
    return text if len(text) <= 60 else f"{text[:57]}..."


# -- writing ---------------------------------------------------------------------------------------


def _format_list(key: str, texts: Iterable[str]) -> str:
    """A key with a list of strings, in lines that a terminal can show."""
    items = list(map(toml_value, texts))
    line = f"{key} = [{', '.join(items)}]"
    if len(line) <= LINE_WIDTH:
        return line
    lines = [""]
    for item in items:
        if len(lines[-1]) + len(item) + 2 > LINE_WIDTH or not lines[-1]:
            lines.append("   ")
        lines[-1] += f" {item},"
    return "\n".join([f"{key} = [", *lines[1:], "]"])


def _steps(rule: ImagePreprocessing) -> Iterable[tuple[str, Any]]:
    """The preprocessing steps, defaults included: a config beside the model may specify others."""
    sized = rule.shortest_edge or rule.longest_edge or rule.size or rule.letterbox
    defaults = ImagePreprocessing()
    unused = {"resample": not sized, "fill": not rule.letterbox, "crop_down": not rule.crop}
    unused |= {"reduce_jpeg": True, "like_pillow": True}
    for key in _IMAGE_KEYS:
        value = getattr(rule, key)
        if value not in (None, "") and not (unused.get(key) and value == getattr(defaults, key)):
            yield key, value


def _format_axis(spec: TensorSpec) -> str:
    return "false  # all rows share one value" if spec.batch_axis is None else str(spec.batch_axis)


def _comment(text: str) -> str:
    return re.sub(r"[^\x20-\x7e\x80-\U0010ffff]+", " ", text)


def _summary(signature: Signature) -> Iterable[str]:
    for word, specs in (("input", signature.inputs), ("output", signature.outputs)):
        yield from (f"{word} {_comment(str(spec))}" for spec in specs)
