"""Writes parts that take over rows of earlier ones, so that those need no model and no input."""

from __future__ import annotations

from idunno.base.errors import InvalidArgument
from idunno.ipc.control import Rewrite, TaskResult
from idunno.jobs.datasets.pieces import Carry, Types
from idunno.jobs.store import Copy
from idunno.worker.datasets.inspector import INSPECT_S
from idunno.worker.datasets.run import Run


async def carry_over(run: Run, carry: Carry, types: Types, path: str) -> TaskResult:
    """Make the file at `path` the new part. Unless `carry` has ranges, it holds the new results.

    Any version of the earlier part will do. If it has the name of the new one, another attempt may
    have replaced it by now, and the same rows then come out again.
    """
    disk, folder = run.scratch.disk, run.spec.output
    if (earlier := await run.output.stat(carry.part)) is None:
        raise InvalidArgument(f"its earlier part {carry.part} was deleted during the run: run again")
    new_bytes = await run.scratch.size(path)
    await run.store.fetch(folder, [Copy(earlier, 0, earlier.size, new_bytes)], path)
    async with run.scratch.file() as both:
        await disk.rename(path, both)
        request = Rewrite(disk.local_path(both), new_bytes, carry, run.spec, types)
        async with run.runs.inspectors.texts.process() as process:
            return await process.rewrite(request, disk.local_path(path), timeout_s=INSPECT_S)
