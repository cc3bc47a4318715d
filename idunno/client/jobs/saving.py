# Writes the results of a job to a local file, or through a connector.
from __future__ import annotations

import asyncio
import os
from pathlib import Path

from idunno.client.connection.base import Base
from idunno.client.files.local_files import is_replaceable, replacing_aside
from idunno.client.jobs.connectors import Source, Target
from idunno.client.jobs.control import whole_id
from idunno.client.jobs.results import JobResults
from idunno.client.tables.formats import format_of
from idunno.sdfs.core.api import FileInfo
from idunno.sdfs.core.block_id import block_id


def _is_copy(path: Path, stored: FileInfo) -> bool:
    """Whether the local file has the same bytes."""
    if path.stat().st_size != stored.size:
        return False
    with path.open("rb") as file:
        if stored.content is not None:
            return file.read() == stored.content
        return all(block_id(file.read(block.size)) == block.block for block in stored.blocks)


async def is_input_of(client: Base, job: str, path: Path) -> bool:
    """Whether the local file has the content that was uploaded as the job's input."""
    if not await asyncio.to_thread(path.is_file):
        return False
    stored = await JobResults(client, await whole_id(client, job)).stored_input()
    return stored is not None and await asyncio.to_thread(_is_copy, path, stored)


async def save(
    results: JobResults,
    to: Target | str | os.PathLike[str],
    format: str,
    escape_formulas: bool,
    source: Source | None = None,
) -> None:
    if isinstance(to, Target):
        await to.check(source=source)
        await to.write(results)
    else:
        format = format_of(Path(to), format)
        is_temporary = await asyncio.to_thread(is_replaceable, Path(to))
        async with replacing_aside(Path(to)) as file:
            await results.write(file, format, escape_formulas=escape_formulas, is_temporary=is_temporary)
    await results.conclude()
