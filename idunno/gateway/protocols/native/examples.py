# Example requests for a model, made from its signature.
#
# Rule 1: every caller sees them, so no value comes from a row. An owner's example gives only types.
# Rule 2: a category that the model knows beats a synthetic one. Synthetic numbers are 1, which is
#         also a valid count, index and mask, and has a logarithm.
from __future__ import annotations

import base64
import csv
import io
import math
import re
import wave
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any, Final

import msgspec

from idunno.models import openai
from idunno.models.signature import (
    BYTES,
    DATETIME,
    IMAGE,
    JSON,
    SPEECH,
    TEXT,
    Column,
    Parameter,
    Signature,
    TensorSpec,
)

VALUES_MAX: Final = 10_000
"""A page cannot show a larger row, and the description has one for each model."""
LENGTH: Final = 8
"""Of an axis that may have any length."""
TOKENS: Final = 32
"""A language model may write for minutes without a limit."""
SENTENCE: Final = "Hello, world."
GREY_PNG: Final = (
    "iVBORw0KGgoAAAANSUhEUgAAACAAAAAgCAAAAABWESUoAAAAGElEQVR42mNsYMAPmBhGFYwqGFUwQhUAAJe+AMD8WknZAAAAAElFTkSuQmCC"
)
"""32 by 32 pixels, in base64."""
OPENAI: Final[dict[str, dict[str, Any]]] = {
    openai.EMBEDDINGS: {"input": [SENTENCE]},
    openai.RERANK: {"query": "a greeting", "documents": [SENTENCE, "The invoice is overdue."]},
    openai.CHAT: {"messages": [{"role": "user", "content": SENTENCE}], "max_tokens": TOKENS},
    openai.RESPONSES: {"input": SENTENCE, "max_output_tokens": TOKENS},
    openai.MESSAGES: {"messages": [{"role": "user", "content": SENTENCE}], "max_tokens": TOKENS},
    openai.COUNT_TOKENS: {"messages": [{"role": "user", "content": SENTENCE}]},
    openai.COMPLETIONS: {"prompt": "Once upon a time", "max_tokens": TOKENS},
}
"""The body for each endpoint that takes JSON, without the model's name."""
_NAME: Final = re.compile(r"[^\W\d][\w ()%/.-]{0,63}")
_CELLS: Final[dict[str, Any]] = {TEXT: SENTENCE, "bool": True, BYTES: "SGVsbG8="}
_PARAMETERS: Final[dict[str, Any]] = {"bool": True, "int": 1, "float": 1, "number": 1, "dict": {}}


def body(signature: Signature, input_type: str = "") -> Any:
    """A JSON value; None if a row is too large. `input_type`: what an application restricts its
    requests to."""
    if signature.kind == "mlflow" or signature.mlflow_version:  # its samples may be a logged row
        signature = msgspec.structs.replace(signature, samples={})
    first = signature.inputs[0]
    is_open = (first.loose or first.type == JSON) and not (signature.schema or first.columns or first.meaning == IMAGE)
    if is_open and first.type != BYTES and (rows := _like_example(signature)):
        return rows
    shapes = [_shape(spec) for spec in signature.inputs if not _is_image(signature, spec)]
    if sum(math.prod(max(1, length) for length in shape) for shape in shapes) > VALUES_MAX:  # empty lists count too
        return None
    if input_type in ("integers", "floats", "doubles") and (first.columns or first.meaning == "values"):
        return [[1] * (len(first.columns) or LENGTH)]
    return [_row(signature)]


def is_guessed(signature: Signature) -> bool:
    """Whether the signature says too little about the input for a synthetic one to be right."""
    first = signature.inputs[0]
    if signature.samples or signature.endpoints or _is_image(signature, first):
        return False
    return first.loose or first.type in (JSON, BYTES) or signature.batching.is_untried


def parameter(declared: Parameter) -> Any:
    """As it goes into a query string; None if the example leaves it out."""
    if not declared.required:
        return TOKENS if (declared.name, declared.type) == ("max_tokens", "int") else None
    kind, _, item = declared.type.removesuffix("]").partition("[")
    value = [_PARAMETERS.get(item, "a")] if kind == "list" else _PARAMETERS.get(kind, "a, b")
    return msgspec.json.encode(value).decode() if isinstance(value, list | dict) else value


def _like_example(signature: Signature) -> Any:
    """Synthetic rows of the example's form; None if that is not known."""
    try:
        found = _synthetic(msgspec.json.decode(signature.example), signature.samples)
    except RecursionError:
        return None
    except msgspec.DecodeError:
        return _like_csv(signature)
    return found if isinstance(found, list | dict) else [found]


def _like_csv(signature: Signature) -> list[Any] | None:
    with suppress(csv.Error, ValueError):  # it is not a header and a row
        separator = max(",;\t|", key=signature.example.partition("\n")[0].count)
        names, cells = csv.reader(io.StringIO(signature.example), delimiter=separator)
        if len(names) > 1 and all(map(_NAME.fullmatch, names)):
            values = (1 if re.fullmatch(r"-?[\d.]+", cell) else cell for cell in cells)
            return [_synthetic(dict(zip(names, values, strict=True)), signature.samples)]
    return None


def _synthetic(value: Any, samples: Mapping[str, Any]) -> Any:
    """A value of the same type. A key that is no name, such as an address, is data too."""
    if isinstance(value, dict):
        return {key: samples.get(key, _synthetic(one, {})) for key, one in value.items() if _NAME.fullmatch(key)}
    if isinstance(value, list):
        return [_synthetic(one, samples) for one in value]
    if isinstance(value, str):
        return "2025-01-31" if re.match(r"\d{4}-\d\d-\d\d", value) else SENTENCE
    return None if value is None else type(value)(1)


def _row(signature: Signature) -> Any:
    first, samples = signature.inputs[0], signature.samples
    if first.type == BYTES and first.meaning != IMAGE:
        return {"b64": _silence() if signature.task == SPEECH else _CELLS[BYTES]}
    if first.type == JSON:
        columns = dict.fromkeys(first.columns, 1) | {str(one.name): _cell(one) for one in signature.schema}
        return (
            columns | samples if signature.schema or (first.meaning == "columns" and (columns or samples)) else SENTENCE
        )
    if len(signature.inputs) == 1 and not first.columns:
        return _value(signature, first)
    row: dict[str, Any] = {}
    for spec in signature.inputs:
        if spec.columns:
            row |= {name: samples.get(name, samples.get(spec.name, _CELLS.get(spec.type, 1))) for name in spec.columns}
        else:
            row[spec.name] = _value(signature, spec)
    return row


def _value(signature: Signature, spec: TensorSpec) -> Any:
    if _is_image(signature, spec):
        return {"b64": GREY_PNG}
    synthetic = 0 if spec.name == "token_type_ids" else _CELLS.get(spec.type, 1)  # many models know one type
    value, shape = signature.samples.get(spec.name, synthetic), _shape(spec)
    for length in reversed(shape if math.prod(shape) > 1 or len(signature.inputs) == 1 else ()):
        value = [value] * length
    return value


def _shape(spec: TensorSpec) -> list[int]:
    return [(1 if spec.type == TEXT else LENGTH) if length is None else length for length in spec.row_shape]


def _is_image(signature: Signature, spec: TensorSpec) -> bool:
    return spec.meaning == IMAGE and (spec.type == BYTES or signature.image is not None)


def _cell(column: Column) -> Any:
    if column.type == DATETIME:
        return datetime(2025, 1, 31).strftime(column.format if "%" in column.format else "%Y-%m-%d")
    return _CELLS.get(column.type, 1)


def _silence() -> str:
    """A tenth of a second as a WAV file, in base64."""
    file = io.BytesIO()
    with wave.open(file, "wb") as sound:
        sound.setparams((1, 1, 8000, 0, "NONE", ""))
        sound.writeframes(b"\x80" * 800)
    return base64.b64encode(file.getvalue()).decode()
