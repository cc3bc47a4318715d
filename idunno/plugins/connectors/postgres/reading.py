# Writes the rows of a query to a Parquet file, as the input of a job.
from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from itertools import chain
from typing import IO, Any, Final

import pyarrow as pa

from idunno.plugins.connectors.interface import InvalidArgument
from idunno.plugins.connectors.interface.databases import ColumnUses, write_parquet
from idunno.plugins.connectors.postgres.core.columns import SOURCE_TYPE, Column, select
from idunno.plugins.connectors.postgres.core.sql import as_subquery, quoted
from idunno.plugins.connectors.postgres.session import Session

DRIVER_TYPE: Final = b"POSTGRESQL:type"
ENUMS: Final = "SELECT typname FROM pg_catalog.pg_type WHERE typtype = 'e'"


def read_query(
    session: Session, query: str, uses: ColumnUses, file: IO[bytes], progress: Callable[[int], None]
) -> None:
    """`progress` gets the bytes that were read. Raises IdunnoError, OSError."""
    session.begin("READ ONLY")
    enums = {name for (name,) in session.rows(ENUMS)}
    columns = _columns(session.schema(query), enums, uses)
    references = [f"c{at}" for at in range(len(columns))]
    selected = list(map(select, columns, references, strict=True))
    refusals = {condition: why for one in selected for condition, why in one.refusals.items()}
    cases = "".join(f" WHEN {condition} THEN {at}" for at, condition in enumerate(refusals))
    values = [*(one.value for one in selected), f"CASE{cases} END" if cases else "NULL::int"]
    statement = f"SELECT {', '.join(values)} FROM {as_subquery(query)} AS query ({', '.join(references)})"
    with closing(session.batches(statement)) as batches:
        checked = _checked(batches, columns, list(refusals.values()), progress)
        if (first := next(checked, None)) is None:
            raise InvalidArgument(f"the query returned no rows from {session.name}, so no job was started")
        write_parquet(file, first.schema, chain([first], checked))


def _columns(schema: Any, enums: set[str], uses: ColumnUses) -> list[Column]:
    """Raises InvalidArgument."""
    names: list[str] = schema.names
    if not names:
        raise InvalidArgument("the query returns no columns: give a SELECT")
    name, count = Counter(names).most_common(1)[0]
    if count > 1:
        raise InvalidArgument(
            f"the query has {count} columns named {quoted(name)}: leave one out, or rename it with AS"
        )
    inputs, kept = uses(names)
    types = [field.metadata[DRIVER_TYPE].decode() for field in schema]
    return [
        Column(name, kind, is_enum=kind.removeprefix("_") in enums, is_kept=name in kept, is_input=name in inputs)
        for name, kind in zip(names, types, strict=True)
    ]


def _checked(
    batches: Iterator[Any], columns: Sequence[Column], reasons: Sequence[str], progress: Callable[[int], None]
) -> Iterator[Any]:
    """The batches with their names, and without the last column, which flags refused rows."""
    read_bytes = 0
    for batch in filter(len, batches):
        *arrays, refused = batch.columns
        if refused.null_count < len(refused):
            raise InvalidArgument(reasons[refused.drop_null()[0].as_py()])
        fields = [
            pa.field(column.name, array.type, metadata={SOURCE_TYPE: column.type})
            for column, array in zip(columns, arrays, strict=True)
        ]
        read_bytes += batch.nbytes
        progress(read_bytes)
        yield pa.RecordBatch.from_arrays(arrays, schema=pa.schema(fields))
