"""Blocks of results, and the tables that they become."""

from __future__ import annotations

import io

import msgspec
import pyarrow as pa

from idunno.client.tables.result_table import ResultTable
from idunno.models import results
from idunno.models.results import UNTYPED, Block, OutputColumn


def of_json(*outputs, first=0, **fields):
    return msgspec.structs.replace(results.of_values(first, list(map(msgspec.json.encode, outputs))), **fields)


def of_arrays(first=0, **arrays):
    columns = [OutputColumn(name, one.dtype.name, list(one.shape[1:]), one.tobytes()) for name, one in arrays.items()]
    return Block(first, len(next(iter(arrays.values()))), columns)


def kept(untyped=False, **columns):
    table, sink = pa.table(columns), io.BytesIO()
    schema = pa.schema([field.with_metadata({UNTYPED: b"1"} if untyped else {}) for field in table.schema])
    with pa.ipc.new_stream(sink, schema) as writer:
        writer.write_table(table)
    return sink.getvalue()


def keeping(untyped=False, **columns):
    return of_json(*[1] * len(next(iter(columns.values()))), kept=kept(untyped, **columns))


def arrow(*blocks, labels=(), keep=()):
    with ResultTable(keep) as table:
        table.labels = labels
        table.extend(blocks)
        return table.to_arrow()


def written(format, *blocks, **options):
    file = io.BytesIO()
    with ResultTable() as table:
        table.wants_kept = any(block.kept for block in blocks)
        table.extend(blocks)
        table.write(file, format, **options)
    file.seek(0)
    return file, table.notes
