# Writes the results of a job to a local file, or through a connector.
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TYPE_CHECKING

from idunno.base.errors import InvalidArgument, NotFound
from idunno.client.files.local_files import in_thread, replacing_aside
from idunno.client.jobs.connectors import Source, Target, target_of
from idunno.client.jobs.control import HasId, input_name
from idunno.client.jobs.results import JobResults, check_was_read
from idunno.client.tables.formats import JSON_LINES, format_of
from idunno.scheduler.api.calls import (
    JobInfo,
)
from idunno.sdfs.core.api import STAT, FileInfo, Stat
from idunno.sdfs.core.block_id import block_id

if TYPE_CHECKING:
    from idunno.client.tables.result_table import ResultTable

log = logging.getLogger("idunno.client")


@dataclass(frozen=True, slots=True)
class Results:
    """The results of one job, for whoever writes them. Each method waits for the job."""

    cluster: Saving
    job: str
    progress: Callable[[JobInfo], object] | None = None
    keep: Sequence[str] = ()
    """Only these of the kept columns."""
    warn: Callable[[str], object] = log.warning

    def table(self) -> AbstractAsyncContextManager[ResultTable]:
        """The table has all rows when the block begins."""
        return self.cluster._table(self.job, self.progress, keep=self.keep, warn=self.warn)

    async def write(self, file: IO[bytes], format: str, *, escape_formulas: bool) -> None:
        if format != JSON_LINES:
            async with self.table() as table:
                await in_thread(table.write, file, format, escape_formulas=escape_formulas)
            return
        async with aclosing(self.cluster._line_batches(self.job, self.progress)) as batches:
            async for lines in batches:
                file.writelines(lines)
        check_was_read(await self.cluster.job(self.job))

    async def stored_input(self) -> FileInfo | None:
        """What was uploaded as the input; None if the job was given a stored file."""
        try:
            return (await self.cluster._call(STAT, Stat(input_name(self.job)))).versions[0]
        except NotFound:
            return None


def has_content(file: IO[bytes], stored: FileInfo) -> bool:
    """Whether `file`, which is as long as `stored`, has the same bytes."""
    if stored.content is not None:
        return file.read() == stored.content
    return all(block_id(file.read(block.size)) == block.block for block in stored.blocks)


def _is_copy(path: Path, stored: FileInfo) -> bool:
    if path.stat().st_size != stored.size:
        return False
    with path.open("rb") as file:
        return has_content(file, stored)


class Saving(JobResults):
    async def save_results(
        self,
        job: str | HasId,
        path: str | os.PathLike[str],
        *,
        format: str = "",
        escape_formulas: bool = True,
        table: str = "",
    ) -> None:
        """Wait for a job's results, and write them to a file (see `idunno docs tables`).

        `path` is local, or "s3://BUCKET/KEY", or the URL of a PostgreSQL database in which `table`
        gets the rows. `format` is csv, parquet, xlsx or jsonl. By default the suffix selects it,
        and any other suffix means JSON Lines. `escape_formulas` puts an apostrophe before text in a
        CSV file that a spreadsheet would run. A failed write leaves nothing, and can be repeated.
        Raises NotFound, ModelFailed (the input could not be read), InvalidArgument (`path` is the
        job's input), TooLarge, OSError, and for a URL also Unavailable and PermissionDenied.

        >>> await cluster.save_results(job.id, "scored.parquet")
        """
        target = target_of(path, table=table, format=format, escape_formulas=escape_formulas)
        results = Results(self, await self._whole(job))
        if target is None and await self._is_input_of(results.job, Path(path)):
            raise InvalidArgument(
                f"writing to {path} would overwrite the input of job {results.job}: name another file"
            )
        await self._save(results, target or path, format, escape_formulas)

    async def _is_input_of(self, job: str, path: Path) -> bool:
        """Whether the local file has the content that was uploaded as the job's input."""
        if not await asyncio.to_thread(path.is_file):
            return False
        stored = await Results(self, await self._whole(job)).stored_input()
        return stored is not None and await asyncio.to_thread(_is_copy, path, stored)

    async def _save(
        self,
        results: Results,
        to: Target | str | os.PathLike[str],
        format: str,
        escape_formulas: bool,
        source: Source | None = None,
    ) -> None:
        if isinstance(to, Target):
            await to.check(source=source)
            await to.write(results)
            return
        format = format_of(Path(to), format)
        async with replacing_aside(Path(to)) as file:
            await results.write(file, format, escape_formulas=escape_formulas)
