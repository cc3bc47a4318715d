# PostgreSQL as the input and output of jobs (docs/integrations/postgresql.md). It is a
# JobConnector.
from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable, Sequence
from typing import IO, TYPE_CHECKING, Final

from idunno.base.errors import DeadlineExceeded, InvalidArgument
from idunno.client.connection.base import TRANSFER_S
from idunno.models.options import NO_OPTIONS
from idunno.plugins.connectors.postgres.client.reading import read_query
from idunno.plugins.connectors.postgres.client.session import Session
from idunno.plugins.connectors.postgres.client.writing import NO_KEY, check_table, write_table
from idunno.plugins.connectors.postgres.core.sql import table_name

if TYPE_CHECKING:
    from idunno.client.jobs.connectors import Progress, Source, Target
    from idunno.client.jobs.results import JobResults

CHECK_S: Final = 60.0
"""For connecting, which has a shorter timeout of its own, and a few reads of the catalog."""


async def open_input(source: Source, *, any_files: bool) -> tuple[IO[bytes], str]:
    if not source.query.strip():
        raise InvalidArgument(f"{source.name} is a database: select its rows with `--query 'SELECT ...'` or `query=`")
    if "\0" in source.query:  # libpq would run the part before it
        raise InvalidArgument("the query has the character NUL: remove it")
    session, report = Session(source.url), _reporter(source.progress, 0)
    options = source.options or NO_OPTIONS
    file = tempfile.TemporaryFile()  # noqa: SIM115 - handed to the caller
    try:
        await session.run(lambda _: read_query(session, source.query, source.signature, options, file, report))
        file.seek(0)
    except BaseException:
        file.close()
        raise
    return file, "parquet"


async def check_target(target: Target, *, source: Source | None, keep: Sequence[str] | None) -> None:
    parts = table_name(target.table)
    if keep is not None and not keep:
        raise InvalidArgument(NO_KEY)
    await _run(target, lambda session: check_table(session, parts, keep), CHECK_S)


async def write_results(target: Target, results: JobResults, progress: Progress | None) -> None:
    parts = table_name(target.table)
    async with results.table() as table:
        report, limit_s = _reporter(progress, table.rows), results.client._deadline(TRANSFER_S).total_s
        await _run(target, lambda session: write_table(session, parts, table, report), limit_s)


async def _run(target: Target, work: Callable[[Session], None], limit_s: float) -> None:
    try:
        async with asyncio.timeout(limit_s) as limit:
            await Session(target.url).run(work)
    except TimeoutError:
        if not limit.expired():
            raise
        raise DeadlineExceeded(
            f"{target.name} has not finished within {limit_s:g} s: look for a session that locks {target.table}, or "
            "give a longer timeout"
        ) from None


def _reporter(progress: Progress | None, total: int) -> Callable[[int], None]:
    """For the session's thread."""
    loop = asyncio.get_running_loop()

    def report(done: int) -> None:
        if progress is not None:
            loop.call_soon_threadsafe(progress, done, total)

    return report
