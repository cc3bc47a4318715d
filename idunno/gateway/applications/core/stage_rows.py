# What an application does with the rows between its stages. An
# answer to a row is its JSON, which is taken apart no further than it must be.
from __future__ import annotations

import math
import re
import struct
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, Literal

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.gateway.inference.core.packing import CODES
from idunno.gateway.inference.core.request import ROWS_MAX, Body, Outputs, Tensor

READ_BYTES_MAX: Final = 100 * 1024
"""More is not taken apart for a figure or a default, because all other requests would wait."""
TOLERANCE: Final = 1e-3
"""As in the proof that a model may be batched."""
_WHOLE: Final = b"0123456789+-[], \t\r\n"
_CHARACTERS: Final = {"integers": _WHOLE, "floats": _WHOLE + b".eE", "doubles": _WHOLE + b".eE"}
_BOM: Final = b"\xef\xbb\xbf"
_is_text: Final = re.compile(rb'[\s\[]*"').match
_array: Final = re.compile(
    rb"(?s)\x93NUMPY.{4,6}\{'descr': '.(.)\d+', 'fortran_order': \w+, 'shape': \((\d{1,9}, \d)?"
).match
"""The head of an .npy file: the kind of its items, and the first axis if there are several."""
_ITEMS: Final = {"integers": b"iu", "floats": b"iuf", "doubles": b"iuf", "strings": b"U"}
_rows: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode
_lines: Final = msgspec.json.Decoder(msgspec.Raw).decode_lines
_parts: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_UNREADABLE: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError)


def typed(body: Body, input_type: str) -> Body:
    """The body, to be read as what it was found to be. Raises InvalidArgument."""
    content = body.content.removeprefix(_BOM)
    if (array := _array(content)) is not None and array[1] in _ITEMS.get(input_type, b""):
        return body
    if input_type == "strings" and not _is_text(content):
        raise InvalidArgument("it takes strings: send a text in JSON, or a list of them")
    if input_type in _CHARACTERS and content.translate(None, _CHARACTERS[input_type]):
        raise InvalidArgument(f"it takes {input_type}: send a list of them as JSON, or a list of such lists")
    if input_type == "strings" and body.kind != "jsonl" and b"\n" not in content.strip():
        return Body(body.content, "json")  # as a plain text it would keep its quotes
    return body


def as_input(answers: Sequence[bytes]) -> Body:
    if len(answers) > 1 and answers[0][:1] in b"-0123456789":  # a list of numbers would be one row
        return Body(b"\n".join(answers), "jsonl")
    return Body(b"[%b]" % b",".join(answers), "json")


def rows_of(body: Body) -> list[bytes] | None:
    """The items of a JSON list, or lines of JSON; None for everything else."""
    try:
        if body.kind == "jsonl":
            return list(map(bytes, _lines(body.content)))
        return list(map(bytes, _rows(body.content)))
    except _UNREADABLE:
        return None


def likely_rows(body: Body) -> int:
    """How many rows there are, where no model has said it."""
    if (array := _array(body.content)) is not None:
        return min(int(array[2].partition(b",")[0]), ROWS_MAX) if array[2] else 1
    rows = rows_of(body) if len(body.content) <= READ_BYTES_MAX else None
    return len(rows) if rows and (body.kind == "jsonl" or rows[0][:1] in b'[{"') else 1


def part_of(answers: Sequence[bytes], name: str) -> list[bytes]:
    """Raises ModelFailed."""
    found = []
    for answer in answers:
        parts = _parts(answer) if answer[:1] == b"{" else {}
        if name not in parts:
            has = f"only {', '.join(parts)[:200]}" if parts else "is one value"
            raise ModelFailed(f"its answer has no part {name!r}, but {has}")
        found.append(bytes(parts[name]))
    return found


def joined(answers: Mapping[str, Sequence[bytes]]) -> list[bytes]:
    """For each row an object with the answers of all. Raises ModelFailed."""
    if len(set(map(len, answers.values()))) > 1:
        counts = ", ".join(f"{name} {len(rows)}" for name, rows in answers.items())
        raise ModelFailed(f"its models have read different numbers of rows: {counts}")
    keys = [msgspec.json.encode(name) + b":" for name in answers]
    return [b"{%b}" % b",".join(map(bytes.__add__, keys, row)) for row in zip(*answers.values(), strict=True)]


def choice(answer: bytes, named: Collection[str]) -> str:
    """The `when` that the answer chooses. Raises ModelFailed.

    A text counts without its quotes, 1 is 1.0, and true is True.
    """
    if answer[:1] == b'"':
        spellings = [msgspec.json.decode(answer, type=str)]
    else:
        text = answer.decode(errors="replace")
        spellings = [text, text.removesuffix(".0"), f"{text}.0", text.capitalize()]
    for when in spellings:
        if when in named:
            return when
    said = spellings[0][:80]
    if answer[:1] in (b"{", b"["):  # all rows would go to `else`, and nobody would notice
        raise ModelFailed(f"the answer {said} is no single value: let the stage before name a part, as MODEL/label")
    if "" not in named:
        raise ModelFailed(f"the answer {said} chooses no model: there are {', '.join(named)}")
    return ""


def differences(one: Outputs, other: Outputs, part: str = "") -> list[str]:
    """The `difference` of each row, or of this part of it."""
    if sum(len(tensor.data) for tensor in one.tensors) > READ_BYTES_MAX:
        return []
    left, right = one.values or _as_rows(one.tensors), other.values or _as_rows(other.tensors)
    if part:
        try:
            left, right = part_of(left, part), part_of(right, part)
        except ModelFailed:
            return ["different"] * len(left)
    return list(map(difference, left, right)) if len(left) == len(right) else ["different"] * len(left)


def _as_rows(tensors: Sequence[Tensor]) -> list[bytes]:
    rows = min((tensor.shape[0] if tensor.shape else 1 for tensor in tensors), default=0)
    found: list[dict[str, Sequence[Any]]] = [{} for _ in range(rows)]
    for tensor in tensors if rows else ():
        items: Sequence[Any] = list(tensor.data)
        if tensor.type in CODES:
            items = [item for (item,) in struct.iter_unpack(f"<{CODES[tensor.type]}", tensor.data)]
        elif tensor.type != "bool":
            items = msgspec.json.decode(tensor.data)
        width = len(items) // rows
        for place, row in enumerate(found):
            row[tensor.name] = items[place * width : (place + 1) * width]
    return list(map(msgspec.json.encode, found))


def difference(one: bytes, other: bytes) -> Literal["", "deviating", "different"]:
    """ "": the answers are the same. Deviating: only floats differ."""
    if one == other:
        return ""
    if len(one) + len(other) > READ_BYTES_MAX:
        return "deviating" if one.count(b",") == other.count(b",") and b'"' not in one else "different"
    try:
        pairs: list[tuple[Any, Any]] = [(msgspec.json.decode(one), msgspec.json.decode(other))]
    except _UNREADABLE:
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
