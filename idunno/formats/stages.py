"""What the stages of an application do with their models' outputs, in requests and jobs alike. In
the gateway, a row that JSON holds exactly is a msgspec.Raw, parsed no further than necessary."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from typing import Any, Final

import msgspec

from idunno.base.errors import ModelFailed
from idunno.formats import ensembles
from idunno.formats.typed_cells import encode_json, to_json
from idunno.formats.values import Values, as_list, count_of

_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def as_input(outputs: Sequence[bytes]) -> tuple[bytes, str]:
    """Rows of JSON as a model's input, and its kind."""
    first = next((output for output in outputs if output != b"null"), b"0")
    if len(outputs) > 1 and first[:1] in b"-0123456789":  # a list of numbers would be one row
        return b"\n".join(outputs), "jsonl"
    return b"[%b]" % b",".join(outputs), "json"


def calls_all(mode: str) -> bool:
    """Whether each row goes to all models of such a stage, and not to one."""
    return mode == "join" or mode in ensembles.MODES


def combine(mode: str, members: Sequence[ensembles.Member], outputs: Sequence[Values], part: str) -> Values:
    """The stage's outputs for rows that all these members have answered. `part`: the field that it
    passes on. Raises ModelFailed."""
    if len(set(map(count_of, outputs))) > 1:
        counts = ", ".join(f"{member.name} {count_of(rows)}" for member, rows in zip(members, outputs, strict=True))
        raise ModelFailed(f"its models read different numbers of rows: {counts}")
    if mode in ensembles.MODES:
        return ensembles.combine(mode, members, outputs, part)
    if part:
        outputs = [select_part(rows, part) for rows in outputs]
    if mode == "join":
        return {member.name: rows for member, rows in zip(members, outputs, strict=True)}
    return outputs[0]


def select_part(outputs: Values, name: str) -> Values:
    """One field of each row. Raises ModelFailed."""
    if isinstance(outputs, dict) and name in outputs:
        return outputs[name]
    found = []
    for output in as_list(outputs):
        parts = output if type(output) is dict else {}
        if type(output) is msgspec.Raw and bytes(output).startswith(b"{"):
            parts = _decode_object(output)
        if name not in parts:
            has = f"it has {', '.join(parts)[:200]}" if parts else "it is a single value"
            raise ModelFailed(f"its output has no part {name!r}: {has}")
        found.append(parts[name])
    return found


def choice_key(output: Any) -> bytes:
    """What `choice` compares of a row: its JSON, or inf or -inf."""
    key = encode_json(output)
    return repr(to_json(output)).encode() if key == b"null" and to_json(output) in (math.inf, -math.inf) else key


def choice(output: bytes, choices: Collection[str]) -> str:
    """The `when` that the output selects. Raises ModelFailed.

    A string is compared without its quotes, 1 is 1.0, and true is True.
    """
    if output[:1] == b'"':
        spellings = [msgspec.json.decode(output, type=str)]
    else:
        text = output.decode(errors="replace")
        spellings = [text, text.removesuffix(".0"), f"{text}.0", text.capitalize()]
    for when in spellings:
        if when in choices:
            return when
    shown = spellings[0][:80]
    if output[:1] in (b"{", b"["):  # all rows would go to `else`, and nobody would notice
        raise ModelFailed(
            f"the output {shown} is not a single value: name a part in the previous stage, as MODEL/label"
        )
    if "" not in choices:
        raise ModelFailed(f"the output {shown} selects no model: the choices are {', '.join(choices)}")
    return ""
