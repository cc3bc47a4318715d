# Calls the connector without a cluster.
from __future__ import annotations

import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pyarrow as pa
import pyarrow.parquet

from idunno.client.connection.base import Deadline
from idunno.client.jobs.connectors import Source, Target
from idunno.client.tables.result_table import ResultTable
from idunno.models import results
from idunno.models.options import Options
from idunno.models.results import Block


async def read(url, query, *, signature=None, timeout_s=30, **options):
    """The input that a job would get."""
    source = Source(url, query, signature=signature, options=Options(**options))
    file, _ = await source.open(any_files=False, deadline=Deadline(timeout_s, 0))
    with file:
        return pyarrow.parquet.ParquetFile(file).read()


def block(kept, outputs):
    """The results of one task. An exception among `outputs` is a row that failed."""
    sink, kept = pa.BufferOutputStream(), kept if isinstance(kept, pa.Table) else pa.table(kept)
    with pa.ipc.new_stream(sink, kept.schema) as writer:
        writer.write_table(kept)
    errors = {at: str(one) for at, one in enumerate(outputs) if isinstance(one, Exception)}
    values = [json.dumps(one).encode() for at, one in enumerate(outputs) if at not in errors]
    columns = results.of_values(0, values).outputs if values else []
    return Block(0, len(outputs), outputs=columns, errors=errors, kept=sink.getvalue().to_pybytes())


async def write(url, *blocks, table="scores", timeout_s=30, **attributes):
    """Returns the notes for the user."""
    with ResultTable() as rows:
        rows.extend(blocks)
        vars(rows).update({"wants_kept": True} | attributes)

        @asynccontextmanager
        async def opened():
            yield rows

        client = SimpleNamespace(_deadline=lambda default_s: Deadline(timeout_s, default_s))
        await Target(url, table).write(SimpleNamespace(table=opened, client=client))
        return rows.notes
