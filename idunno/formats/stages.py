"""What the stages of an application do with their models' outputs, in requests and jobs alike. A
row's output is JSON, which is parsed no further than necessary."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec

from idunno.base.errors import ModelFailed
from idunno.formats import ensembles

_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def as_input(outputs: Sequence[bytes]) -> tuple[bytes, str]:
    """The next stage's input, and its kind."""
    first = next((output for output in outputs if output != b"null"), b"0")
    if len(outputs) > 1 and first[:1] in b"-0123456789":  # a list of numbers would be one row
        return b"\n".join(outputs), "jsonl"
    return b"[%b]" % b",".join(outputs), "json"


def calls_all(mode: str) -> bool:
    """Whether each row goes to all models of such a stage, and not to one."""
    return mode == "join" or mode in ensembles.MODES


def combine(
    mode: str, members: Sequence[ensembles.Member], outputs: Sequence[Sequence[bytes]], part: str
) -> Sequence[bytes]:
    """The stage's outputs for rows that all these members have answered. `part`: the field that it
    passes on. Raises ModelFailed."""
    if mode in ensembles.MODES:
        return ensembles.combine(mode, members, outputs, part)
    if part:
        outputs = [select_part(rows, part) for rows in outputs]
    if mode == "join":
        return _joined({member.name: rows for member, rows in zip(members, outputs, strict=True)})
    return outputs[0]


def select_part(outputs: Sequence[bytes], name: str) -> list[bytes]:
    """Raises ModelFailed."""
    found = []
    for output in outputs:
        parts = _decode_object(output) if output[:1] == b"{" else {}
        if name not in parts:
            has = f"it has {', '.join(parts)[:200]}" if parts else "it is a single value"
            raise ModelFailed(f"its output has no part {name!r}: {has}")
        found.append(bytes(parts[name]))
    return found


def _joined(outputs: Mapping[str, Sequence[bytes]]) -> list[bytes]:
    """For each row, an object with every model's output. Raises ModelFailed."""
    if len(set(map(len, outputs.values()))) > 1:
        counts = ", ".join(f"{name} {len(rows)}" for name, rows in outputs.items())
        raise ModelFailed(f"its models read different numbers of rows: {counts}")
    keys = [msgspec.json.encode(name) + b":" for name in outputs]
    return [b"{%b}" % b",".join(map(bytes.__add__, keys, row)) for row in zip(*outputs.values(), strict=True)]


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
