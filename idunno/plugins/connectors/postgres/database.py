# PostgreSQL as the input and output of jobs (docs/integrations/postgresql.md). It is a Database.
from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from typing import IO, Final

from idunno.plugins.connectors.interface import DeadlineExceeded, InvalidArgument, Progress
from idunno.plugins.connectors.interface.databases import ColumnUses, ResultTable
from idunno.plugins.connectors.postgres.core.sql import table_name
from idunno.plugins.connectors.postgres.reading import read_query
from idunno.plugins.connectors.postgres.session import Session
from idunno.plugins.connectors.postgres.writing import NO_KEY, check_table, write_table
from idunno.plugins.connectors.registry import without_secrets

CHECK_S: Final = 60.0
"""For connecting, which has a shorter timeout of its own, and a few reads of the catalog."""


async def read(url: str, query: str, uses: ColumnUses, progress: Progress | None) -> IO[bytes]:
    if "\0" in query:  # libpq would run the part before it
        raise InvalidArgument("the query has the character NUL: remove it")
    session, report = Session(url), _reporter(progress, 0)
    file = tempfile.TemporaryFile()  # noqa: SIM115 - handed to the caller
    try:
        await session.run(lambda _: read_query(session, query, uses, file, report))
        file.seek(0)
    except BaseException:
        file.close()
        raise
    return file


async def check(url: str, table: str, keep: Sequence[str] | None) -> None:
    parts = table_name(table)
    if keep is not None and not keep:
        raise InvalidArgument(NO_KEY)
    await _run(url, table, lambda session: check_table(session, parts, keep), CHECK_S)


async def write(
    url: str, table: str, results: AbstractAsyncContextManager[ResultTable], progress: Progress | None, limit_s: float
) -> None:
    parts = table_name(table)
    async with results as rows:
        report = _reporter(progress, rows.rows)
        await _run(url, table, lambda session: write_table(session, parts, rows, report), limit_s)


async def _run(url: str, table: str, work: Callable[[Session], None], limit_s: float) -> None:
    try:
        async with asyncio.timeout(limit_s) as limit:
            await Session(url).run(work)
    except TimeoutError:
        if not limit.expired():
            raise
        raise DeadlineExceeded(
            f"{without_secrets(url)} has not finished within {limit_s:g} s: look for a session that locks {table}, or "
            "give a longer timeout"
        ) from None


def _reporter(progress: Progress | None, total: int) -> Callable[[int], None]:
    """For the session's thread."""
    loop = asyncio.get_running_loop()

    def report(done: int) -> None:
        if progress is not None:
            loop.call_soon_threadsafe(progress, done, total)

    return report
