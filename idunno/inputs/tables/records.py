# Finds the columns of a text file or sheet for a model that takes any. The table is then read like
# one for a model that names them.
from __future__ import annotations

import csv
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import IO, Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.column_matching import (
    ColumnSpec,
    find_column,
    has_expected_name,
    is_index,
    match_columns,
    with_unnamed,
)
from idunno.inputs.common.fields import as_spelled_in
from idunno.inputs.common.rows import HEAD_ROWS, NoRows
from idunno.inputs.tables.delimited import decode_sample
from idunno.inputs.tables.layout import TITLES_MAX, Record, find_any_header, given_header, is_blank, names_of
from idunno.inputs.tables.schemas import is_text
from idunno.models.columns import listed
from idunno.models.signature import BYTES, DATETIME, TEXT, Signature, declared_columns

HEAD_BYTES: Final = 1024 * 1024


def infer_columns(records: Sequence[Record], want: ColumnSpec, signature: Signature) -> ColumnSpec:
    """`want` with the columns in these first records. Raises InvalidArgument."""
    filled = [record for record in records if not is_blank(record)]
    if not filled:
        raise NoRows
    width = max(map(len, filled[: HEAD_ROWS // 20]), key=[len(record) for record in filled].count)
    header: list[str] | None
    if want.header:
        first, header = given_header(records, width, want.header)
        at = first - 1
    elif want.names:
        named = (i for i, record in enumerate(records[:TITLES_MAX]) if len(record) in (width, width - 1))
        found = next((i for i in named if has_expected_name(names_of(records[i]), want)), None)
        at, header = (-1, None) if found is None else (found, names_of(records[found]))
    else:
        at, header = find_any_header(records, width)
    body = [record for record in records[at + 1 :] if len(record) == width]
    names, indices = want.names, tuple(range(len(want.names) or width))
    if header is not None:
        if len(header) < width:  # R omits the index's name, or the rows end in a separator
            header = [*header, ""] if all(is_blank(record[-1:]) for record in body) else ["", *header]
        signature = as_spelled_in(header, signature)
        indices = match_columns(header, want).indices if names else _used(header, body, want, signature)
        names = names or tuple(with_unnamed(header)[index] for index in indices)
        if len(set(names)) < len(names):
            raise InvalidArgument(f"several columns have the same name ({listed(header)}): give each a unique name")
    elif len(indices) != width:
        top = listed(names_of(next(record for record in filled if len(record) == width)))
        raise InvalidArgument(f"the input has {width} columns ({top}), the model expects {listed(names, 9)}")
    texts = {column.name for column in signature.schema if column.type in (TEXT, DATETIME, BYTES)}
    texts |= category_columns(signature, names)
    mask = tuple(
        name in texts or any(is_text(record[index]) for record in body)
        for name, index in zip(names or indices, indices, strict=True)
    )
    mask = mask if len(set(mask)) > 1 else mask[:1]
    return replace(want, width=len(indices), text_mask=mask, names=names, is_untyped=True)


def category_columns(signature: Signature, names: Sequence[str]) -> frozenset[str | int]:
    """The columns that stay text, since 1.10 and NA may be categories. `names`: of the columns that
    the model gets, which it may know only by position."""
    columns = () if signature.training is None else signature.training.categories
    return frozenset(names[one] if isinstance(one, int) and one < len(names) else one for one in columns)


def _used(header: Sequence[str], body: Sequence[Record], want: ColumnSpec, signature: Signature) -> tuple[int, ...]:
    """All columns but an index, kept ones, and those with neither a name nor a value."""
    declared = {column.name for column in declared_columns(signature)}
    kept = {index for index in (find_column(header, name) for name in want.keep) if header[index] not in declared}
    unused = kept | ({0} if is_index(header[0]) and len(header) > 1 else set())
    filled = (i for i, name in enumerate(header) if name or not all(is_blank(record[i : i + 1]) for record in body))
    if used := tuple(index for index in filled if index not in unused):
        return used
    raise InvalidArgument("the model gets no kept column, and the input has no others: use --keep-all")


def head_of_text(file: IO[bytes]) -> list[list[str]]:
    """The first records of a text table. `file` stays where it is."""
    start = file.tell()
    lines = [decode_sample(line) for line in file.readlines(HEAD_BYTES)[:HEAD_ROWS]]
    file.seek(start)
    separators = "\t;|,"
    if lines and lines[0].lower().startswith("sep=") and len(lines[0].rstrip("\r\n")) == 5:
        separators = lines.pop(0)[4]
    return max((list(_records(lines, separator)) for separator in separators), key=_evenness)


def _records(lines: list[str], separator: str) -> Iterator[list[str]]:
    reader = csv.reader(lines, delimiter=separator, skipinitialspace=True)
    while reader.line_num < len(lines):
        with suppress(csv.Error):  # it gets a row error later
            yield next(reader, [])


def _evenness(records: Sequence[Record]) -> int:
    """How many records have the most common number of cells, if that is more than one."""
    widths = [len(record) for record in records]
    return max((widths.count(width) for width in set(widths) if width > 1), default=0)
