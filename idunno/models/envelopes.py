# Finds the parameters in a request's JSON body: in an object beside the rows, as Hugging Face and
# MLflow send them, or as fields beside the model's input.
#
# Rule 1: what a model takes as data stays data. A column is never read as a parameter, and a model
#         of arbitrary values gets the body as it came.
from __future__ import annotations

import json
import re
from collections.abc import Collection, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.models.columns import listed
from idunno.models.parameters import CONTRIBUTIONS
from idunno.models.signature import IMAGE, TEXT, Signature, declared_columns, takes_frame, takes_raw

WRAPPERS: Final = ("instances", "inputs", "data", "rows", "records", "dataframe_records", "dataframe_split")
"""The keys that wrap rows in TensorFlow Serving, MLflow, pandas and others."""
ENVELOPES: Final = ("parameters", "params")
NON_STANDARD_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limit on a body with NaN or Infinity. Its parser is slow, and other requests wait."""
_start: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*(\[\s*)?\{").match
_has_envelope: Final = re.compile(rb'"(?:param(?:eter)?|contribution)s"').search
_decode: Final = msgspec.json.Decoder(dict[str, msgspec.Raw] | list[dict[str, msgspec.Raw]]).decode

Fields = dict[str, msgspec.Raw]


class Split(NamedTuple):
    content: bytes
    """The body for the input readers."""
    params: dict[str, Any]
    """The model must declare these."""
    offered: dict[str, Any]
    """The model gets those of these that it declares."""


def split(content: bytes, signature: Signature | None, declared: Collection[str] | None) -> Split | None:
    """`declared`: the names of the model's parameters, if they are known. Returns None if the body
    has no parameters. Raises InvalidArgument, TooLarge."""
    start = _start(content)
    if start is None or not (declared or (not start[1] and _has_envelope(content))):
        return None
    found = _fields(content.removeprefix(b"\xef\xbb\xbf"))
    try:
        if isinstance(found, dict):
            return _of_object(content, found, signature, declared)
        return _of_rows(found, signature, declared or ()) if found and signature is not None else None
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidArgument(f"a parameter is not a JSON value: {error}") from error


def check_none_left(content: bytes, signature: Signature, passed: Collection[str]) -> None:
    """Raises InvalidArgument for a parameter that is still in the body. A gateway misses it if an
    earlier release runs there, or has stored the signature."""
    declared = [one.name for one in signature.parameters]
    if (found := split(content, signature, declared)) is None:
        return
    if left := [name for name in found.params | found.offered if name in declared and name not in passed]:
        raise InvalidArgument(
            f"the parameter {listed(left)} cannot be read from this body: pass it in the query string of "
            "/models/NAME, or upgrade all nodes and deploy the model again"
        )


def _fields(content: bytes) -> Fields | list[Fields] | None:
    """None: it is neither an object nor a list of objects. The input readers report any error."""
    try:
        found: Fields | list[Fields] = _decode(content)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        if "invalid character" not in str(error) or not (b"NaN" in content or b"Infinity" in content):
            return None
    else:
        return found
    if len(content) > NON_STANDARD_BYTES_MAX:
        raise TooLarge(f"JSON with NaN or Infinity is limited to {NON_STANDARD_BYTES_MAX >> 20} MiB here: write null")
    try:
        value = json.loads(content)  # Python and pandas write NaN, which JSON lacks
        rows = [value] if isinstance(value, dict) else value
        raw = [{name: msgspec.Raw(json.dumps(part)) for name, part in row.items()} for row in rows]
    except (ValueError, RecursionError, AttributeError):
        return None
    return raw[0] if isinstance(value, dict) else raw


def _of_object(
    content: bytes, fields: Fields, signature: Signature | None, declared: Collection[str] | None
) -> Split | None:
    is_wrapped = "inputs" in fields or any(memoryview(fields[name])[0] in b"[{" for name in WRAPPERS if name in fields)
    data = _data_names(signature, None if is_wrapped else fields)
    is_converted = signature is not None and (not takes_raw(signature) or takes_frame(signature))
    may_remove = is_converted and signature is not None and (is_wrapped or _picks_fields(signature, fields))
    params: dict[str, Any] = {}
    offered: dict[str, Any] = {}
    rest = dict(fields)
    for name in ENVELOPES:
        if name in fields and name not in data and len(fields) > 1 and memoryview(fields[name])[0] in b"{n":
            # Earlier releases refused `params` beside a wrapper, and ignored the others.
            (params if name == "params" and is_wrapped else offered).update(msgspec.json.decode(rest.pop(name)) or {})
    if not may_remove:
        offered = {name: value for name, value in (params | offered).items() if declared is None or name in declared}
        return Split(content, {}, offered) if offered else None
    is_switch = is_wrapped or bytes(rest.get(CONTRIBUTIONS, b"")) == b"true"  # else it is a further column
    names = (*(declared or ()), *([CONTRIBUTIONS] if is_switch else []))
    beside = [name for name in rest if name in names and name.casefold() not in data]
    if len(beside) < len(rest):
        check_once(params | offered, beside)
        offered |= {name: msgspec.json.decode(rest.pop(name)) for name in beside}
    return Split(msgspec.json.encode(rest), params, offered) if len(rest) < len(fields) else None


def parameter_fields(rows: Sequence[Collection[str]], signature: Signature, declared: Collection[str]) -> list[str]:
    """The fields of these rows that are parameters, and not data."""
    data = _data_names(signature, rows[0])
    beside = [name for name in declared if name.casefold() not in data and any(name in row for row in rows)]
    return beside if _picks_fields(signature, rows[0]) and not set(rows[0]) <= set(beside) else []


def _of_rows(rows: list[Fields], signature: Signature, declared: Collection[str]) -> Split | None:
    if not (beside := parameter_fields(rows, signature, declared)):
        return None
    offered = {}
    for name in beside:
        first, *others = (row.pop(name, None) for row in rows)
        if first is None or any(other != first for other in others):
            raise InvalidArgument(f"the parameter {name} differs between the rows: send a request for each value")
        offered[name] = msgspec.json.decode(first)
    return Split(msgspec.json.encode(rows), {}, offered)


def _picks_fields(signature: Signature, fields: Collection[str]) -> bool:
    """Whether the model takes certain fields of an object, and not all."""
    first = signature.inputs[0]
    if takes_raw(signature):
        return bool(first.columns) or (bool(signature.schema) and "dates" not in signature.sources)
    is_named = bool(first.columns) or len(signature.inputs) > 1 or first.name in fields
    return is_named or first.type == TEXT or first.meaning == IMAGE


def _data_names(signature: Signature | None, row: Collection[str] | None) -> set[str]:
    """`row`: the fields, if they are those of one row."""
    if signature is None:
        return set()
    names = [name for spec in signature.inputs for name in (spec.name, *spec.columns)]
    if signature.kind == "encoder" and row is not None and prompt_may_be_text(signature, row):
        names.append("prompt")
    return {str(name).casefold() for name in (*names, *(column.name for column in declared_columns(signature)))}


def prompt_may_be_text(signature: Signature, row: Collection[str]) -> bool:
    """For a text encoder, `prompt` is a prefix only beside the text. It is a common name of the
    text too."""
    return signature.inputs[0].name not in map(str.casefold, row)


def check_once(some: Collection[str], others: Collection[str]) -> None:
    """Raises InvalidArgument for a parameter that two parts of a request give."""
    if twice := [name for name in others if name in some]:
        raise InvalidArgument(f"the request gives the parameter {listed(twice)} twice")
