"""Checks, divides and compares the rows of an application's request."""

from __future__ import annotations

import json
import math
import re
import struct
from collections.abc import Sequence
from typing import Any, Final, Literal

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.formats import stages
from idunno.formats.values import as_list
from idunno.gateway.applications.core import typed_outputs
from idunno.gateway.applications.core.typed_outputs import StageBody
from idunno.gateway.inference.core.packing import STRUCT_CODES
from idunno.gateway.inference.core.request import ROWS_MAX, Body, Outputs, PackedRows, Tensor
from idunno.models.envelopes import NON_STANDARD_BYTES_MAX

READ_BYTES_MAX: Final = 100 * 1024
"""Larger bodies are not parsed for a statistic or a default: that would block other requests."""
TOLERANCE: Final = 1e-3
"""As in the batch-invariance check."""
_INTEGER_CHARS: Final = b"0123456789+-[], \t\r\n"
_ALLOWED_CHARS: Final = {
    "integers": _INTEGER_CHARS,
    "floats": _INTEGER_CHARS + b".eE",
    "doubles": _INTEGER_CHARS + b".eE",
}
_BOM: Final = b"\xef\xbb\xbf"
_is_text: Final = re.compile(rb'[\s\[]*"').match
_npy_header: Final = re.compile(
    rb"(?s)\x93NUMPY.{4,6}\{'descr': '.(.)\d+', 'fortran_order': \w+, 'shape': \((\d{1,9}, \d)?"
).match
"""The header of an .npy file: the kind of its items, and the first axis if there are several."""
_NPY_KINDS: Final = {"integers": b"iu", "floats": b"iuf", "doubles": b"iuf", "strings": b"U"}
_decode_list: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_decode_lines: Final = msgspec.json.Decoder(msgspec.Raw).decode_lines
_DECODE_ERRORS: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)


def check_type(body: Body, input_type: str) -> Body:
    """Check the body against `input_type`, and set its kind. Raises InvalidArgument."""
    content = body.content.removeprefix(_BOM)
    if (array := _npy_header(content)) is not None and array[1] in _NPY_KINDS.get(input_type, b""):
        return body
    if input_type == "strings" and not _is_text(content):
        raise InvalidArgument("it takes strings: send a JSON string, or a list of them")
    if input_type in _ALLOWED_CHARS and content.translate(None, _ALLOWED_CHARS[input_type]):
        raise InvalidArgument(f"it takes {input_type}: send a list of them as JSON, or a list of such lists")
    if input_type == "strings" and body.kind != "jsonl" and b"\n" not in content.strip():
        return Body(body.content, "json", body.options)  # as a plain text it would keep its quotes
    return body


def divided(body: Body | PackedRows, routes: Sequence[Sequence[int]]) -> list[Body]:
    """An input for each of these lists of rows. Raises IdunnoError."""
    if type(body) is StageBody and routes:
        typed = as_list(typed_outputs.decode(body.outputs))
        parts = (typed_outputs.encode([typed[at] for at in route], [body.outputs]) for route in routes)
        return [typed_outputs.as_input(part, body.options) for part in parts]
    rows = rows_of(body) if isinstance(body, Body) else None
    if not routes or rows is None or len(rows) != sum(map(len, routes)):
        raise InvalidArgument("the rows go to different models: send them as a JSON list or JSON lines, or each alone")
    return [Body(*stages.as_input([rows[at] for at in route]), body.options) for route in routes]


def merged(responses: Sequence[Outputs], routes: Sequence[Sequence[int]]) -> list[Any]:
    """The rows of the responses to `divided` inputs, in their first order. Raises IdunnoError."""
    by_index: dict[int, Any] = {}
    for response, route in zip(responses, routes, strict=True):
        by_index.update(zip(route, as_list(typed_outputs.decode(response)), strict=True))
    return [by_index[index] for index in sorted(by_index)]


def rows_of(body: Body) -> list[bytes] | None:
    """The items of a JSON list, or lines of JSON; None for everything else."""
    try:
        if body.kind == "jsonl":
            return list(map(bytes, _decode_lines(body.content)))
        return list(map(bytes, _decode_list(body.content)))
    except _DECODE_ERRORS:
        if len(body.content) > NON_STANDARD_BYTES_MAX:
            return None
    try:  # Python and pandas write NaN and Infinity, which JSON lacks
        rows = list(map(json.loads, body.content.splitlines())) if body.kind == "jsonl" else json.loads(body.content)
        return [json.dumps(row).encode() for row in rows] if isinstance(rows, list) else None
    except ValueError, RecursionError:
        return None


def estimate_rows(body: Body) -> int:
    """Estimate the number of rows when no model has reported it."""
    if (array := _npy_header(body.content)) is not None:
        return min(int(array[2].partition(b",")[0]), ROWS_MAX) if array[2] else 1
    rows = rows_of(body) if len(body.content) <= READ_BYTES_MAX else None
    return len(rows) if rows and (body.kind == "jsonl" or rows[0][:1] in b'[{"') else 1


def differences(one: Outputs, other: Outputs, part: str = "") -> list[str]:
    """The `difference` of each row, or of this part of it."""
    if sum(len(tensor.data) for tensor in one.tensors) > READ_BYTES_MAX:
        return []
    left, right = one.values or _as_rows(one.tensors), other.values or _as_rows(other.tensors)
    if part:
        try:
            left, right = _parts(left, part), _parts(right, part)
        except ModelFailed:
            return ["different"] * len(left)
    return list(map(difference, left, right, strict=True)) if len(left) == len(right) else ["different"] * len(left)


def _parts(rows: Sequence[bytes], name: str) -> list[bytes]:
    return list(map(bytes, as_list(stages.select_part(list(map(msgspec.Raw, rows)), name))))


def _as_rows(tensors: Sequence[Tensor]) -> list[bytes]:
    rows = min((tensor.shape[0] if tensor.shape else 1 for tensor in tensors), default=0)
    found: list[dict[str, Sequence[Any]]] = [{} for _ in range(rows)]
    for tensor in tensors if rows else ():
        items: Sequence[Any] = list(tensor.data)
        if tensor.type in STRUCT_CODES:
            items = [item for (item,) in struct.iter_unpack(f"<{STRUCT_CODES[tensor.type]}", tensor.data)]
        elif tensor.type != "bool":
            items = msgspec.json.decode(tensor.data)
        width = len(items) // rows
        for index, row in enumerate(found):
            row[tensor.name] = items[index * width : (index + 1) * width]
    return list(map(msgspec.json.encode, found))


def difference(one: bytes, other: bytes) -> Literal["", "deviating", "different"]:
    """ "": the outputs are equal. Deviating: only floats differ."""
    if one == other:
        return ""
    if len(one) + len(other) > READ_BYTES_MAX:
        return "deviating" if one.count(b",") == other.count(b",") and b'"' not in one else "different"
    try:
        pairs: list[tuple[Any, Any]] = [(msgspec.json.decode(one), msgspec.json.decode(other))]
    except _DECODE_ERRORS:
        return "different"
    deviates = False
    while pairs:
        left, right = pairs.pop()
        if isinstance(left, dict) and isinstance(right, dict) and left.keys() == right.keys():
            pairs += [(value, right[name]) for name, value in left.items()]
        elif isinstance(left, list) and isinstance(right, list) and len(left) == len(right):
            pairs += zip(left, right, strict=True)
        elif isinstance(left, float) and isinstance(right, float):
            deviates = deviates or not math.isclose(left, right, rel_tol=TOLERANCE, abs_tol=TOLERANCE**2)
        elif left != right:
            return "different"
    return "deviating" if deviates else ""
