# Finds the columns of a text file or sheet for a model that takes any. The table is then read like
# one for a model that names them.
from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import IO

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.cells import is_missing, is_number
from idunno.inputs.common.column_matching import (
    ColumnSpec,
    has_expected_name,
    is_index,
    match_columns,
    numbered,
)
from idunno.inputs.common.fields import as_spelled_in, dropped_columns
from idunno.inputs.common.rows import HEAD_ROWS, NoRows
from idunno.inputs.common.text_head import decode_sample, read_head
from idunno.inputs.tables.dialects import detect_any_table
from idunno.inputs.tables.layout import TITLES_MAX, Record, find_any_header, given_header, is_blank, names_of
from idunno.inputs.tables.schemas import Reading
from idunno.models.columns import MISSING_MARKERS, PANDAS_MARKERS, listed
from idunno.models.signature import BYTES, DATETIME, TEXT, Column, Signature, takes_frame


def infer_columns(records: Sequence[Record], want: ColumnSpec, signature: Signature) -> ColumnSpec:
    """`want` with the columns in these first records. Raises InvalidArgument."""
    filled = [record for record in records if not is_blank(record)]
    if not filled:
        raise NoRows
    width = max(map(len, filled[: HEAD_ROWS // 20]), key=Counter(map(len, filled)).__getitem__)
    header: list[str] | None
    if want.header:
        first, header = given_header(records, width, want.header)
        at = first - 1
    elif want.names:
        fitting = (i for i, record in enumerate(records[:TITLES_MAX]) if len(record) in (width, width - 1))
        found = next((i for i in fitting if has_expected_name(names_of(records[i]), want)), None)
        at, header = (-1, None) if found is None else (found, names_of(records[found]))
    else:
        at, header = find_any_header(records, width)
    body = [record for record in records[at + 1 :] if len(record) == width]
    names, indices = want.names, tuple(range(len(want.names) or width))
    if header is not None:
        header, named = header if want.is_literal else [name.strip() for name in header], range(width)
        if len(header) < width:  # R omits the index's name, or the rows end in a separator
            ends_empty = all(is_blank(record[-1:]) for record in body)
            header, named = ([*header, ""], named[:-1]) if ends_empty else (["", *header], named[1:])
        signature = as_spelled_in(header, signature)
        indices = _used(header, named, body, want, signature)
        names = names or tuple(map(numbered(header).__getitem__, indices))
    elif len(indices) != width:
        top = listed(names_of(next(record for record in filled if len(record) == width)))
        raise InvalidArgument(f"the input has {width} columns ({top}), the model expects {listed(names, 9)}")
    texts = {column.name for column in signature.schema if column.type in (TEXT, DATETIME, BYTES)}
    texts |= category_columns(signature, names)
    mask = tuple(
        name in texts or any(map(_is_text, {record[index] for record in body}))
        for name, index in zip(names or indices, indices, strict=True)
    )
    declared = {column.name for column in signature.schema} | texts
    is_declared_in_order = not names and len(signature.schema) == width
    inferred = frozenset(
        at for at, name in enumerate(names or indices) if not (name in declared or is_declared_in_order)
    )
    mask = mask if len(set(mask)) > 1 else mask[:1]
    return replace(want, width=len(indices), text_mask=mask, names=names, is_untyped=True, inferred=inferred)


def _is_text(cell: object) -> bool:
    return not is_number(cell) and not is_missing(cell)


def category_columns(signature: Signature, names: Sequence[str]) -> frozenset[str | int]:
    """The columns that stay text, since 1.10 and NA may be categories. `names`: of the columns that
    the model gets, which it may know only by position."""
    columns = () if signature.training is None else signature.training.categories
    return frozenset(names[one] if isinstance(one, int) and one < len(names) else one for one in columns)


def text_reading(signature: Signature, names: Sequence[str]) -> tuple[Signature, Reading]:
    """How the cells of a text file or sheet with these columns are read, and the signature that
    declares their types."""
    signature = as_spelled_in(names, signature)
    is_pandas = signature.typed and takes_frame(signature)
    usual = PANDAS_MARKERS if signature.training is None else MISSING_MARKERS  # code may look for \N itself
    categories = category_columns(signature, names)
    markers: dict[str | int, Collection[str]] = {one.name: usual if is_pandas else () for one in signature.schema}
    schema = (*(Column(name, TEXT) for name in categories), *signature.schema)
    reading = Reading(not signature.stepwise, markers | dict.fromkeys(categories, ()), is_pandas)
    return msgspec.structs.replace(signature, schema=schema), reading


def _used(
    header: Sequence[str], named: range, body: Sequence[Record], want: ColumnSpec, signature: Signature
) -> tuple[int, ...]:
    """The columns that the model gets. `named`: those that have a cell in the header."""
    if not want.is_open:
        return match_columns(header, want).indices
    unused = dropped_columns(header, want, signature)
    if not want.is_literal:  # neither an index nor an empty column is one of its fields
        unused |= {0} if is_index(header[0]) and len(header) > 1 else set()
        unused |= {i for i in named if not header[i] and all(is_blank(record[i : i + 1]) for record in body)}
    if used := tuple(index for index in named if index not in unused):
        return used
    raise InvalidArgument("--drop leaves no column for the model")


def head_of_text(file: IO[bytes], names: Sequence[str] = ()) -> tuple[str, list[list[str]]]:
    """As `detect_any_table`. `file` stays where it is."""
    lines, is_whole, _ = read_head(file)
    return detect_any_table(list(map(decode_sample, lines)), names, at_eof=is_whole)
