# What jobs need of a database. A connector's `database` module is a Database.
from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import IO, Protocol

from idunno.plugins.connectors.interface import Progress

# The results of a job.
from idunno.client.tables.result_table import ResultTable
from idunno.formats.table_builder import TableBuilder
from idunno.models.results import UNTYPED

# Arrow's arrays and batches.
from idunno.formats import cells
from idunno.formats.writers import in_groups, write_parquet

# The names of columns.
from idunno.inputs.common.column_matching import fold_name
from idunno.models.columns import listed

type ColumnUses = Callable[[list[str]], tuple[set[str], set[str]]]
"""Gets the names of a query's columns. Returns those that the model gets, and those that are kept
in the results. Raises InvalidArgument."""


class Database(Protocol):
    async def read(self, url: str, query: str, uses: ColumnUses, progress: Progress | None) -> IO[bytes]:
        """All rows as a temporary Parquet file, at its beginning. `progress` counts bytes."""

    async def check(self, url: str, table: str, keep: Sequence[str] | None) -> None:
        """Raise now what `write` would raise after the job, as far as that can be known. `keep`:
        the kept columns, or None if they are not known."""

    async def write(
        self,
        url: str,
        table: str,
        results: AbstractAsyncContextManager[ResultTable],
        progress: Progress | None,
        limit_s: float,
    ) -> None:
        """Write all rows or none, with the kept columns as their key. Entering `results` waits for
        the job, and `limit_s` begins after that. `progress` counts rows."""
