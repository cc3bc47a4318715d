# The results of a job, as rows, lines or a table.
#
# Rule 1: results come in input order, with one line for each row. It is a line from the file of a
#         finished task, or an error line if there is none (the task failed, the job was cancelled).
# Rule 2: the reasons for failed rows are read from the first parts that hold errors, never from all
#         of a large job.
# Rule 3: memory is bounded. Only a few parts are fetched ahead, and a part goes to a temporary file
#         when it is larger than SPOOL_BYTES.
from __future__ import annotations

import asyncio
import logging
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import aclosing, asynccontextmanager, closing
from dataclasses import dataclass, replace
from typing import IO, TYPE_CHECKING, Any, Final

import msgspec

from idunno.base.errors import IdunnoError, ModelFailed, NotFound
from idunno.base.tasks import in_thread
from idunno.client.connection.base import JOB_S, Base, Deadline
from idunno.client.files.files import get_file
from idunno.client.files.transfer import sink_of
from idunno.client.jobs.control import FINISHED, input_name, next_state
from idunno.client.jobs.result_parts import blocks_of, in_batches, lines_of, run_from
from idunno.client.serving.failures import FinishedJob, by_reason, check_succeeded, errors_in
from idunno.client.serving.signatures import stored_signature
from idunno.client.tables.formats import JSON_LINES, new_table
from idunno.jobs.error_limit import excess
from idunno.jobs.pipeline import common_labels
from idunno.models import options
from idunno.models.results import Block
from idunno.scheduler.api.calls import (
    GET_JOB,
    OUTPUTS,
    GetJob,
    JobInfo,
    JobRequest,
    OutputInfo,
)
from idunno.sdfs.core.api import STAT, FileInfo, Stat

if TYPE_CHECKING:
    from idunno.client.tables.result_table import ResultTable

FETCH_AHEAD: Final = 4
"""The number of parts that are fetched at once, whatever their size."""
SMALL_AHEAD: Final = 64
"""The same for parts that fit into SPOOL_BYTES together. A large cluster finishes many in the time
of one round trip."""
SPOOL_BYTES: Final = 4 * 1024 * 1024
"""The most that one part takes in memory."""
PAGES_SEARCHED: Final = 10
"""How many pages of a finished job's parts are searched for errors. They list about 70,000
tasks."""
FILES_SEARCHED: Final = 16
SEARCHED_BYTES_MAX: Final = 16 * 1024 * 1024
"""The limit for all of those files together. It takes a second over a slow line."""
LIMITS_KEPT: Final = 10_000
"""A client remembers the `max_errors` of so many jobs."""
UNCHECKED: Final = "; check=False gives its results without this error"

type Part = tuple[OutputInfo, IO[bytes] | None]
"""A task's results, and their file unless it failed."""

log = logging.getLogger("idunno.client")


@dataclass(frozen=True, slots=True)
class JobResults:
    """The results of one job. Each method waits for those that are missing."""

    client: Base
    job: str
    progress: Callable[[JobInfo], object] | None = None
    keep: Sequence[str] = ()
    """A table has only these of the kept columns."""
    warn: Callable[[str], object] = log.warning
    """Gets the notes of a table."""
    reword: Callable[[str], str] = str
    """Changes each row's error in a table."""
    check: bool = False
    """Whether a job that has not succeeded is an error, after its results."""

    async def rows(self) -> AsyncGenerator[list[dict[str, Any]]]:
        """In batches of those that are there."""
        last: JobInfo | None = None

        def on_info(info: JobInfo) -> None:
            nonlocal last
            last = info
            if self.progress is not None:
                self.progress(info)

        async with aclosing(replace(self, progress=on_info).lines()) as batches:
            async for lines in batches:
                yield [msgspec.json.decode(line) for line in lines]
        if last is not None:
            check_was_read(last)
            await self.conclude(last)

    async def conclude(self, info: JobInfo | None = None) -> None:
        """With `check`, raises ModelFailed unless the finished job has succeeded."""
        if not self.check:
            return
        info = judged(self.client, info or await self.client._call(GET_JOB, GetJob(self.job)))
        if info.state != "success":
            check_succeeded(await with_failures(self.client, info, self.client._deadline()), UNCHECKED)

    async def lines(self) -> AsyncGenerator[list[bytes]]:
        """The rows as JSON lines, in batches."""
        async with aclosing(self.parts(self.client._deadline(JOB_S))) as parts:
            async for part, file in parts:
                for batch in in_batches(lines_of(part, file)):
                    yield batch

    @asynccontextmanager
    async def table(self) -> AsyncIterator[ResultTable]:
        """The table has all rows when the block begins."""
        async with self._empty_table() as table:
            await self._fill(table, table.extend)
            yield table

    @asynccontextmanager
    async def _empty_table(self) -> AsyncIterator[ResultTable]:
        # While the job runs, since pyarrow takes a moment to import.
        with await asyncio.to_thread(new_table, self.keep) as table:
            yield table
        for note in table.notes:
            self.warn(note)

    async def _fill(self, table: ResultTable, extend: Callable[[Iterable[Block]], None]) -> None:
        deadline = self.client._deadline(JOB_S)
        async with aclosing(self.parts(deadline)) as parts:
            async for part, file in parts:
                await in_thread(extend, map(self.reworded, blocks_of(part, file)))
        await self._describe(table, deadline)

    def reworded(self, block: Block) -> Block:
        return msgspec.structs.replace(block, errors={at: self.reword(text) for at, text in block.errors.items()})

    async def _describe(self, table: ResultTable, deadline: Deadline) -> JobInfo:
        """Tell the table what the job and its model say about its columns."""
        response = await self.client._call(OUTPUTS, JobRequest(self.job, first=table.rows, columnar=True), deadline)
        check_was_read(response.job)
        versions = [(response.job.model, response.model_version)]
        if response.application is not None:
            versions = [step.key for step in response.application.labelling]
        table.labels = common_labels([await stored_signature(self.client, *key, deadline) for key in versions])
        chosen = options.decode(response.options)
        table.wants_kept, table.keeps_all = chosen.keeps_columns, chosen.keep_all and not self.keep
        return response.job

    async def _write_table(self, file: IO[bytes], format: str, escape_formulas: bool, *, is_temporary: bool) -> None:
        async with self._empty_table() as table:
            from idunno.client.tables.draft import Draft

            may_draft = is_temporary and format != "xlsx"
            if may_draft and (await self._describe(table, self.client._deadline(JOB_S))).state not in FINISHED:
                with closing(Draft(table, file, format, escape_formulas=escape_formulas)) as draft:
                    await self._fill(table, draft.extend)
                    await in_thread(draft.finish)
            else:
                await self._fill(table, table.extend)
                await in_thread(table.write, file, format, escape_formulas=escape_formulas)

    async def write(self, file: IO[bytes], format: str, *, escape_formulas: bool, is_temporary: bool = False) -> None:
        """`is_temporary`: the file is new and nobody reads it yet, so a table can be written while
        the job runs, and again if its columns change."""
        if format != JSON_LINES:
            await self._write_table(file, format, escape_formulas, is_temporary=is_temporary)
            return
        async with aclosing(self.lines()) as batches:
            async for lines in batches:
                file.writelines(lines)
        check_was_read(await self.client._call(GET_JOB, GetJob(self.job)))

    async def stored_input(self) -> FileInfo | None:
        """What was uploaded as the input; None if the job was given a stored file."""
        try:
            return (await self.client._call(STAT, Stat(input_name(self.job)))).versions[0]
        except NotFound:
            return None

    async def parts(self, deadline: Deadline) -> AsyncGenerator[Part]:
        async with aclosing(self.runs(deadline)) as runs:
            async for run in runs:
                async with aclosing(_fetched(self.client, run, deadline)) as parts:
                    async for part in parts:
                        yield part

    async def runs(self, deadline: Deadline) -> AsyncGenerator[list[OutputInfo]]:
        """The job's parts in input order without gaps, as they become available.

        In a finished job, the gaps are filled with errors.
        """
        first = 0  # the first row not yet yielded
        while True:
            response = await self.client._call(OUTPUTS, JobRequest(self.job, first=first, columnar=True), deadline)
            info = response.job
            finished = info.state in FINISHED
            more = response.more and bool(response.outputs)
            until = response.outputs[-1].last if more else info.queries
            run = run_from(first, response.outputs, info if finished else None, until)
            if run:
                first = run[-1].last
                yield run
            if more and run:
                continue  # the next page may hold parts that are done already
            if not finished:
                info = await next_state(self.client, info, deadline)
            if self.progress is not None:
                self.progress(info)
            if finished:
                return


async def _fetched(client: Base, run: Sequence[OutputInfo], deadline: Deadline) -> AsyncGenerator[Part]:
    waiting: deque[tuple[OutputInfo, asyncio.Task[IO[bytes]] | None]] = deque()
    todo = deque(run)
    try:
        while todo or waiting:
            while todo and len(waiting) < (SMALL_AHEAD if todo[0].size * SMALL_AHEAD <= SPOOL_BYTES else FETCH_AHEAD):
                part = todo.popleft()
                waiting.append((part, asyncio.create_task(fetch_part(client, part, deadline)) if part.name else None))
            part, task = waiting.popleft()
            if task is None:
                yield part, None
                continue
            with await task as file:
                yield part, file
    finally:
        tasks = [task for _, task in waiting if task is not None]
        for task in tasks:
            task.cancel()
        for outcome in await asyncio.gather(*tasks, return_exceptions=True):
            if not isinstance(outcome, BaseException):
                outcome.close()


async def fetch_part(client: Base, part: OutputInfo, deadline: Deadline) -> IO[bytes]:
    """One part's content, at its beginning."""
    import tempfile

    file = tempfile.SpooledTemporaryFile(SPOOL_BYTES)  # noqa: SIM115 - handed to the caller
    try:
        await get_file(client, part.name, sink_of(file), deadline=deadline)
        file.seek(0)
    except BaseException:
        file.close()
        raise
    return file


def judged(client: Base, info: JobInfo) -> JobInfo:
    """A cluster that is not yet upgraded stores no `max_errors`, so the submitter applies it."""
    limit = client._error_limits.get(info.job)
    why = limit and info.state == "success" and excess(limit, info.errors, info.queries)
    return msgspec.structs.replace(info, state="failed", reason=why) if why else info


async def with_failures(client: Base, info: JobInfo, deadline: Deadline) -> FinishedJob:
    errors: Counter[str] = Counter()
    if info.dataset is None and (info.errors or info.tasks.failed):
        try:
            await _count_errors(client, info.job, errors, deadline)
        except IdunnoError as error:  # the job is finished in any case
            unknown = info.queries - info.done + info.errors - errors.total()
            errors[f"the reason cannot be read: {error}"] += unknown
    failures = by_reason(errors) if errors else []
    return FinishedJob(**msgspec.structs.asdict(info), failures=failures)


async def _count_errors(client: Base, job: str, errors: Counter[str], deadline: Deadline) -> None:
    """Add failed rows to `errors`, by reason and in input order, as far as rule 2 allows."""
    first, files, left_bytes = 0, FILES_SEARCHED, SEARCHED_BYTES_MAX
    for _ in range(PAGES_SEARCHED):
        response = await client._call(OUTPUTS, JobRequest(job, first=first, columnar=True), deadline)
        for part in response.outputs:
            if part.error:
                errors[part.error] += part.last - part.first
            elif part.errors and part.size <= left_bytes:
                left_bytes -= part.size
                files -= 1
                with await fetch_part(client, part, deadline) as file:
                    errors.update(errors_in(file))
            if not files:
                return
        if not response.more or not response.outputs:
            return
        first = response.outputs[-1].last


def check_was_read(job: JobInfo) -> None:
    if job.state == "failed" and not job.queries:  # there is no row that could have the error
        raise ModelFailed(f"job {job.job} failed: {job.reason}")
