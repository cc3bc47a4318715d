"""Which columns of the table a model gets, and the requests that hold them."""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Any

from idunno.base.errors import InvalidArgument
from idunno.features.expect.client.names import is_id, is_output, may_be_output
from idunno.features.expect.client.table import ExpectedTable
from idunno.features.expect.client.values import parsed
from idunno.features.notebook.client.gate import Encode
from idunno.inputs.common.column_matching import column_spec, is_index, is_text_name, match_columns
from idunno.inputs.common.fields import as_spelled_in
from idunno.models.columns import listed
from idunno.models.options import Options
from idunno.models.signature import IMAGE, TEXT, Signature, declared_columns, takes_files, takes_frame, takes_raw


@dataclass(frozen=True, slots=True)
class Inputs:
    """The columns that the model gets."""

    columns: tuple[str, ...]
    is_bare: bool = False  # a row is the value in the only column, not an object that holds it
    is_list: bool = False  # a row is a list of its cells, without their names
    are_files: bool = False  # the only column names the files that are the rows, or holds them

    def without(self, columns: Collection[str]) -> Inputs:
        return replace(self, columns=tuple(name for name in self.columns if name not in columns))


def possible_inputs(table: ExpectedTable, signature: Signature) -> list[Inputs]:
    """The ways to read the table, the likeliest first. There are several if the signature names no
    columns. Raises InvalidArgument if there is none."""
    want, first = column_spec(signature), table.rows[0]
    columns = [name for name in table.columns if not is_index(name) and not is_output(name)]
    features = [name for name in columns if not is_id(name) and not may_be_output(name)] or columns
    is_packed = bool(features) and isinstance(parsed(first.get(features[0])), list | dict)
    if takes_files(signature) or signature.inputs[0].meaning == IMAGE:
        files = [name for name in columns if isinstance(first.get(name), bytes) or table.file_of(first.get(name))]
        if files:
            return [Inputs((files[0],), are_files=True)]
        if not is_packed and (takes_raw(signature) or len(columns) < (want.width or len(columns) + 1)):
            raise InvalidArgument(
                "the model takes files, and no cell of the first row is the path of one: give the paths from the "
                "table's folder, or from the current one"
            )
    if want.names:
        try:
            return [Inputs(tuple(table.columns[at] for at in match_columns(table.columns, want).indices))]
        except InvalidArgument:
            if not is_packed:
                raise
    if not takes_raw(signature) and set(want.inputs) <= set(table.columns):
        return [Inputs(want.inputs, is_bare=len(want.inputs) == 1)]
    if not columns:
        raise InvalidArgument(f"it has only outputs ({listed(table.columns)}): add the inputs")
    bare = Inputs((next(filter(is_text_name, features), features[0]),), is_bare=True)
    if want.names or want.is_one_text or (is_packed and not takes_raw(signature)):
        return [bare]
    found = [Inputs(tuple(some)) for some in _column_choices(table.columns, columns, features, signature) if some]
    if takes_raw(signature) and (is_packed or not takes_frame(signature)):
        found.insert(0 if len(features) == 1 else len(found), bare)
        found.append(Inputs(tuple(features), is_list=True))
    return list(dict.fromkeys(found))


def _column_choices(every: list[str], columns: list[str], features: list[str], signature: Signature) -> list[list[str]]:
    """For a model that names no columns. `columns` lacks the sure outputs, and `features` also the
    ids and the possible outputs."""
    without_ids = [name for name in columns if not is_id(name)]
    if not takes_raw(signature) and (width := column_spec(signature).width):
        choices = features, without_ids, columns, every[:-1]
        return [some[:width] for some in choices if len(some) >= width] or [columns]
    with_ids = [name for name in columns if not may_be_output(name)]
    fields = {column.name for column in declared_columns(as_spelled_in(every, signature))}
    declared = [name for name in every if name in fields]
    as_request = [columns, with_ids] if takes_raw(signature) else []
    return [*as_request, features, without_ids, declared, features[:-1], every[:-1]]


def request_of(
    table: ExpectedTable, inputs: Inputs, rows: range, signature: Signature, encode: Encode
) -> tuple[bytes, str]:
    """These rows as a file, and its kind. It has the table's own format, because a model reads a
    cell of CSV in another way than a string of JSON. Raises InvalidArgument, OSError."""
    records, names = table.rows[rows.start : rows.stop], inputs.columns
    if inputs.are_files:
        return encode([_content(table, row.get(names[0])) for row in records], signature, Options())
    if inputs.is_bare:
        return _json(bare_values(table, records, inputs, signature))
    cells = [[row.get(name) for name in names] for row in records]
    if table.is_text and (inputs.is_list or all(map(str.isdecimal, names))):  # such a header could pass for a row
        return _json([[None if cell == "" else parsed(cell) for cell in row] for row in cells])
    if inputs.is_list:
        return _json(cells)
    if table.arrow is not None:
        return encode(table.arrow.select(names).slice(rows.start, len(rows)), signature, Options())
    if not table.is_text:
        if not (takes_raw(signature) or column_spec(signature).names or len(signature.inputs) > 1 or len(names) == 1):
            return _json(cells)  # the model goes by position, and refuses objects
        return _json([{name: row[name] for name in names if name in row} for row in records])
    text = io.StringIO()
    csv.writer(text, quoting=csv.QUOTE_ALL).writerows([names, *cells])
    return text.getvalue().encode(), "csv"


def bare_values(
    table: ExpectedTable, records: Sequence[dict[str, Any]], inputs: Inputs, signature: Signature
) -> list[Any]:
    """The cells of the only input column. In a text, they may show a list or an object."""
    cells = [row.get(inputs.columns[0]) for row in records]
    return list(map(parsed, cells)) if table.is_text and signature.inputs[0].type != TEXT else cells


def _content(table: ExpectedTable, cell: object) -> bytes:
    if isinstance(cell, bytes):
        return cell
    if (path := table.file_of(cell)) is None:
        raise InvalidArgument(f"there is no file {cell!r:.200}")
    return path.read_bytes()


def _json(rows: Sequence[Any]) -> tuple[bytes, str]:
    """Lines show where a row ends, but a single line is read as a list of rows."""
    lines = [json.dumps(row, default=str) for row in rows]
    return ("\n".join(lines) if len(lines) > 1 else f"[{lines[0]}]").encode(), "jsonl"
