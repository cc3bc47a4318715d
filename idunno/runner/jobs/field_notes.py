"""The signs that a job's columns miss a model of objects, which then answers with its defaults."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import one_line
from idunno.inputs.common.fields import fields_of, is_record, with_field_names
from idunno.inputs.common.rows import Chunk
from idunno.inputs.tensors.feeds import Group
from idunno.models.columns import listed
from idunno.models.openai import GENERATING
from idunno.models.results import OUTPUT
from idunno.models.signature import Signature
from idunno.runner.interface.model import CallContext, Observer

SHOWN_CHARACTERS: Final = 80


def unfilled_fields(signature: Signature, read_head: Callable[[], Chunk]) -> str:
    """A note on the fields that the first rows lack; "" if there are none. Raises InvalidArgument
    if they lack all, so that each row would get the output of the defaults."""
    if not set(GENERATING).isdisjoint(signature.endpoints):
        return ""  # a chat model takes a prompt or messages, and has no default for either
    if not (fields := fields_of(signature)):
        return ""
    head = read_head()
    rows = with_field_names(head.rows, signature, head.origin) if isinstance(head.rows, Iterable) else ()
    columns = {str(name) for row in rows if is_record(row, signature, head.origin) for name in row}
    filled = columns | {name.partition("=")[0] for name in columns}  # a DictVectorizer also takes zone=north
    unfilled = [name for name in fields if name not in filled]
    if not columns or not unfilled:
        return ""
    note = f"no column fills the model's {'fields' if unfilled[1:] else 'field'} {listed(unfilled, 9)}"
    others = sorted(columns - set(fields))
    note = f"{note}, and it has none for {listed(others)}" if others else note
    if others and len(unfilled) == len(fields):
        raise InvalidArgument(f"{note}: give the columns the names of its fields")
    return note


class ConstantOutput:
    """An Observer that notices if rows differ, but all get the same output."""

    def __init__(self, other: Observer | None) -> None:
        self._other = other
        self._first_row: object = None
        self._first_output: Mapping[str, Any] = {}
        self._count = 0
        self._rows_differ = self._outputs_differ = False

    def __call__(self, context: CallContext, rows: Group, outputs: Callable[[int], Mapping[str, Any]]) -> None:
        for at, row in enumerate(rows.rows[context.signature.inputs[0].name]):
            if self._outputs_differ:
                break
            if output := outputs(at):  # a rejected row has none
                self._add(row, output)
        if self._other is not None:
            self._other(context, rows, outputs)

    def _add(self, row: object, output: Mapping[str, Any]) -> None:
        if not self._count:
            self._first_row, self._first_output = row, output
        self._count += 1
        self._rows_differ = self._rows_differ or row != self._first_row
        self._outputs_differ = output != self._first_output

    def note(self) -> str:
        if self._outputs_differ or not self._rows_differ:
            return ""
        output = self._first_output.get(OUTPUT, self._first_output)
        shown = one_line(json.dumps(output, default=str), characters_max=SHOWN_CHARACTERS)
        return (
            f"{self._count:,} rows differ, but all got the output {shown!r}: "
            "if that is unexpected, check that the app reads their JSON body"
        )
