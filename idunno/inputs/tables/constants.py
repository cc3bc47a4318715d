"""Adds the columns that a CSV file's KEY=VALUE folders name to the rows that the model gets."""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, NamedTuple, TypeVar

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import TypedText, Value
from idunno.inputs.common.column_matching import ColumnSpec, fold_name

T = TypeVar("T")


class Constant(NamedTuple):
    position: int  # among the model's columns
    name: str
    value: Value
    is_text: bool

    @property
    def cell(self) -> str:
        return "" if self.value is None else str(self.value)


def set_apart(want: ColumnSpec, header: Sequence[str], *, is_untyped: bool) -> tuple[ColumnSpec, list[Constant]]:
    """What is wanted of the file itself, and the rest."""
    values = {fold_name(name): (name, value) for name, value in want.constants if name not in header}
    stored = want.without(values)
    if not want.names:
        unused = set(map(fold_name, want.drop if want.is_open else (*want.keep, *want.drop)))
        return stored, [Constant(sys.maxsize, *pair, True) for key, pair in values.items() if key not in unused]
    added = [
        Constant(at, name, values[fold_name(name)][1], is_untyped or want.is_text(at))
        for at, name in enumerate(want.names)
        if fold_name(name) in values
    ]
    rest = [at for at, name in enumerate(want.names) if fold_name(name) not in values]
    mask = tuple(map(want.is_text, rest))
    names = tuple(want.names[at] for at in rest)
    return replace(stored, names=names, width=len(rest), text_mask=mask if len(set(mask)) > 1 else mask[:1]), added


def inserted(items: Sequence[T], constants: Sequence[Constant], added: Sequence[T]) -> list[T]:
    """`added` has an item for each constant."""
    result = list(items)
    for constant, item in zip(constants, added, strict=True):
        result.insert(constant.position, item)
    return result


def key_type(name: str) -> Any:
    """The Arrow type of a TypedText. Raises ValueError."""
    import pyarrow

    if digits := re.fullmatch(r"decimal128\((\d+), ?(\d+)\)", name):
        return pyarrow.decimal128(*map(int, digits.groups()))
    return pyarrow.timestamp("us", "UTC") if "UTC" in name else pyarrow.type_for_alias(name)


def scalar_of(value: Value) -> Any:
    """A key's value as an Arrow scalar. Raises InvalidArgument."""
    import pyarrow

    if not isinstance(value, TypedText):
        return pyarrow.scalar(value)
    try:
        return pyarrow.scalar(value.text).cast(key_type(value.type))
    except ValueError as error:
        raise InvalidArgument(f"its partition's value {value.text[:80]!r} is not {value.type}") from error


def with_columns(table: Any, constants: Sequence[Constant]) -> Any:
    import pyarrow

    for constant in constants:
        column = pyarrow.repeat(constant.cell if constant.is_text else scalar_of(constant.value), len(table))
        table = table.add_column(min(constant.position, table.num_columns), constant.name, column)
    return table
