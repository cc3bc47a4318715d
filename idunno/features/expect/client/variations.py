"""Other ways in which clients send the table's rows. A right model answers all of them alike."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, Final

import pyarrow as pa

from idunno.features.expect.client.inputs import Inputs, bare_values
from idunno.features.expect.client.table import ExpectedTable
from idunno.inputs.common.cells import is_empty
from idunno.inputs.common.column_matching import column_spec
from idunno.inputs.common.fields import as_spelled_in
from idunno.inputs.tables.records import category_columns, text_reading
from idunno.inputs.tables.schemas import Evidence, values_of
from idunno.inputs.tensors.raw_inputs import as_bodies
from idunno.models.columns import MISSING_MARKERS
from idunno.models.signature import BYTES, DATETIME, TEXT, Column, Signature, takes_frame, takes_raw

ALONE_ROWS_MAX: Final = 1_000
_JSON_TYPES: Final = (pa.null(), pa.bool_(), pa.int64(), pa.float64(), pa.string(), pa.large_string())
type _Order = Callable[[list[str]], list[str]]


def rows_to_send_alone(table: ExpectedTable, inputs: Inputs) -> list[int]:
    """A sample in a fixed order. It begins with a missing value of each column, since those are
    rare, and often filled in from the other rows."""
    rows = range(len(table.rows))
    with_gaps = {name: row for row in rows for name in inputs.columns if is_empty(table.rows[row].get(name))}
    sample = random.Random(0).sample(rows, min(len(rows), ALONE_ROWS_MAX))
    return list(dict.fromkeys([*with_gaps.values(), *sample]))[:ALONE_ROWS_MAX]


def is_positional(inputs: Inputs, signature: Signature) -> bool:
    """Whether the model is meant to take its columns by their order."""
    has_names = takes_raw(signature) or bool(column_spec(signature).names) or len(signature.inputs) > 1
    return inputs.is_list or inputs.are_files or not has_names or all(map(str.isdecimal, inputs.columns))


def other_key_orders(table: ExpectedTable, inputs: Inputs, signature: Signature) -> list[tuple[ExpectedTable, Inputs]]:
    """The columns and the keys in their cells reversed, and rotated, which also moves the one in
    the middle. An order that changes nothing is left out."""
    rows = [{name: row[name] for name in inputs.columns if name in row} for row in table.rows]
    if inputs.is_bare:
        rows = [{inputs.columns[0]: value} for value in bare_values(table, table.rows, inputs, signature)]
    found, seen = [], {repr((inputs.columns, rows))}  # == ignores the order of keys
    for order in (_reversed, _rotated):
        columns, its_rows = tuple(order(list(inputs.columns))), _with_keys(order, rows)
        if (key := repr((columns, its_rows))) not in seen:
            seen.add(key)
            arrow = None if table.arrow is None else _with_fields(order, table.arrow.select(columns))
            changed = replace(table, rows=its_rows, arrow=arrow, is_text=table.is_text and not inputs.is_bare)
            found.append((changed, replace(inputs, columns=columns)))
    return found


def _reversed(keys: list[str]) -> list[str]:
    return keys[::-1]


def _rotated(keys: list[str]) -> list[str]:
    return keys[1:] + keys[:1]


def _with_keys(order: _Order, value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_keys(order, value[key]) for key in order(list(value))}
    return [_with_keys(order, one) for one in value] if isinstance(value, list) else value


def _with_fields(order: _Order, arrow: Any) -> Any:
    """In an Arrow table, the order of a cell's keys is a part of its column's type."""

    def reordered(kind: Any) -> Any:
        if pa.types.is_struct(kind):
            return pa.struct([(name, reordered(kind.field(name).type)) for name in order([one.name for one in kind])])
        return pa.list_(reordered(kind.value_type)) if pa.types.is_list(kind) else kind

    for at, (name, kind) in enumerate(zip(arrow.schema.names, arrow.schema.types, strict=True)):
        if reordered(kind) != kind:
            arrow = arrow.set_column(at, name, pa.array(arrow[name].to_pylist(), reordered(kind)))
    return arrow


def as_json(table: ExpectedTable, inputs: Inputs, signature: Signature) -> ExpectedTable:
    """The inputs as a client writes them in JSON. The table stays as it is if JSON cannot hold its
    cells, or if the model gets the same tensors from every format."""
    if inputs.is_bare or inputs.are_files or inputs.is_list or all(map(str.isdecimal, inputs.columns)):
        return table
    is_json = not table.is_text and table.arrow is None
    if is_json and takes_raw(signature) and not takes_frame(signature):
        return table  # to such a model, an absent key is not null
    signature = as_spelled_in(inputs.columns, signature, column_spec(signature).names)
    categories = category_columns(signature, inputs.columns)
    if not is_json and not (takes_raw(signature) and _fits_json(table, inputs, categories)):
        return table
    columns = [_json_cells(table, name, signature, categories) for name in inputs.columns]
    rows: list[Any] = [dict(zip(inputs.columns, cells, strict=True)) for cells in zip(*columns, strict=True)]
    if signature.route or signature.validated:
        rows = list(as_bodies(rows, signature))
    return replace(table, rows=rows, is_text=False, arrow=None)


def _fits_json(table: ExpectedTable, inputs: Inputs, categories: Collection[str | int]) -> bool:
    if table.arrow is not None:
        return all(kind in _JSON_TYPES for kind in table.arrow.select(inputs.columns).schema.types)
    # Only the estimator knows whether NA is one of its categories, or a missing value.
    return not any(cell and cell in MISSING_MARKERS for name in categories for cell in table.cells(str(name)))


def _json_cells(table: ExpectedTable, name: str, signature: Signature, categories: Collection[str | int]) -> list[Any]:
    """The cells with the type that the whole column has: beside a word, 12 is text too."""
    cells = table.cells(name)
    if not table.is_text:
        return [cell if cell == cell else None for cell in cells]
    declared = next((column for column in signature.schema if column.name == name), None)
    if name in categories or (declared is not None and declared.type in (DATETIME, BYTES)):
        declared = Column(name, TEXT)
    reading = text_reading(signature, [name])[1]._replace(parses=True)
    evidence = Evidence(name, declared, reading)
    evidence.add(Counter(cells).items())
    column, _ = evidence.column(len(cells))
    return values_of(cells, column, reading, {})
