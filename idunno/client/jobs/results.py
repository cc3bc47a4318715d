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
import tempfile
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from typing import IO, TYPE_CHECKING, Any, Final, TypeAlias

import msgspec

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.client.connection.base import JOB_S, Deadline
from idunno.client.files.local_files import in_thread
from idunno.client.files.transfer import sink_of
from idunno.client.jobs.control import FINISHED, HasId, JobControl, id_of
from idunno.client.jobs.result_parts import blocks_of, in_batches, lines_of, run_from
from idunno.client.serving.failures import FinishedJob, by_reason, errors_in
from idunno.client.tables.formats import new_table
from idunno.models import options, results
from idunno.scheduler.api.calls import (
    GET_JOB,
    OUTPUTS,
    GetJob,
    JobInfo,
    JobRequest,
    OutputInfo,
)

if TYPE_CHECKING:
    from idunno.client.tables.result_table import ResultTable

FETCH_AHEAD: Final = 4
"""The number of parts that are fetched at once, which hides the round trips of small ones."""
SPOOL_BYTES: Final = 4 * 1024 * 1024
"""The most that one part takes in memory. At most FETCH_AHEAD + 1 parts are there at once."""
PAGES_SEARCHED: Final = 10
"""How many pages of a finished job's parts are searched for errors. They list about 70,000
tasks."""
FILES_SEARCHED: Final = 16
SEARCHED_BYTES_MAX: Final = 16 * 1024 * 1024
"""The limit for all of those files together. It takes a second over a slow line."""

Part: TypeAlias = tuple[OutputInfo, IO[bytes] | None]
"""A task's results, and their file unless it failed."""

log = logging.getLogger("idunno.client")


class JobResults(JobControl):
    async def outputs(self, job: str | HasId) -> list[OutputInfo]:
        """List the stored files with the results, one for each finished task, in input order.

        They hold JSON Lines. If the job stores columns, the first call makes a node convert them.

        >>> [row.name for row in await cluster.outputs(job.id)]
        """
        found: list[OutputInfo] = []
        while True:
            response = await self._call(OUTPUTS, JobRequest(id_of(job), first=found[-1].last if found else 0))
            found += response.outputs
            if not response.more or not response.outputs:
                return found

    async def wait(self, job: str | HasId, progress: Callable[[JobInfo], None] | None = None) -> FinishedJob:
        """Wait until a job succeeds, fails or is cancelled.

        `progress` is called on every change, including the reason why the job waits. Raises
        NotFound, DeadlineExceeded; the job keeps running.

        >>> (await cluster.wait(job.id)).errors
        """
        deadline = self._deadline(JOB_S)
        info = await self._call(GET_JOB, GetJob(id_of(job)), deadline)
        while True:
            if progress is not None:
                progress(info)
            if info.state in FINISHED:
                return await self._finished(info, deadline)
            info = await self._changed(info, deadline)

    async def _finished(self, info: JobInfo, deadline: Deadline) -> FinishedJob:
        errors: Counter[str] = Counter()
        if info.errors or info.tasks.failed:
            try:
                await self._count_errors(info.job, errors, deadline)
            except IdunnoError as error:  # the job is finished in any case
                unknown = info.queries - info.done + info.errors - errors.total()
                errors[f"the reason cannot be read: {error}"] += unknown
        failures = by_reason(errors) if errors else []
        finished = FinishedJob(**msgspec.structs.asdict(info), failures=failures)
        return finished.with_results(lambda: self.results(info.job))

    async def _count_errors(self, job: str, errors: Counter[str], deadline: Deadline) -> None:
        """Add failed rows to `errors`, by reason and in input order, as far as rule 2 allows."""
        first, files, left_bytes = 0, FILES_SEARCHED, SEARCHED_BYTES_MAX
        for _ in range(PAGES_SEARCHED):
            response = await self._call(OUTPUTS, JobRequest(job, first=first, columnar=True), deadline)
            for part in response.outputs:
                if part.error:
                    errors[part.error] += part.last - part.first
                elif part.errors and part.size <= left_bytes:
                    left_bytes -= part.size
                    files -= 1
                    with await self._fetch(part, deadline) as file:
                        errors.update(errors_in(file))
                if not files:
                    return
            if not response.more or not response.outputs:
                return
            first = response.outputs[-1].last

    async def results(
        self, job: str | HasId, progress: Callable[[JobInfo], object] | None = None
    ) -> AsyncGenerator[dict[str, Any], None]:
        """Iterate over the result of each row in input order, as results become available.

        A row is `{"query": id, "output": ...}` or `{"query": id, "error": "..."}`. Raises NotFound,
        ModelFailed (the input could not be read).

        >>> async for row in cluster.results(job.id):
        ...     print(row["query"], row.get("output"), row.get("error"))
        """
        async with aclosing(self._result_batches(job, progress)) as batches:
            async for rows in batches:
                for row in rows:
                    yield row

    async def _result_batches(
        self, job: str | HasId, progress: Callable[[JobInfo], object] | None = None
    ) -> AsyncGenerator[list[dict[str, Any]], None]:
        """The same rows as `results`, in batches of those that are there."""
        last: JobInfo | None = None

        def on_info(info: JobInfo) -> None:
            nonlocal last
            last = info
            if progress is not None:
                progress(info)

        async with aclosing(self._line_batches(job, on_info)) as batches:
            async for lines in batches:
                yield [msgspec.json.decode(line) for line in lines]
        if last is not None:
            check_was_read(last)

    @asynccontextmanager
    async def _table(
        self,
        job: str,
        progress: Callable[[JobInfo], object] | None = None,
        *,
        keep: Sequence[str] = (),
        warn: Callable[[str], object] = log.warning,
    ) -> AsyncIterator[ResultTable]:
        """All results as a table. `keep`: only these of the kept columns. `warn` gets its notes."""
        deadline = self._deadline(JOB_S)
        # While the job runs, since pyarrow takes a moment to import.
        with await asyncio.to_thread(new_table, keep) as table:
            async with aclosing(self._parts(job, deadline, progress)) as parts:
                async for part, file in parts:
                    await in_thread(table.extend, blocks_of(part, file))
            last = await self._call(OUTPUTS, JobRequest(job, first=table.rows, columnar=True), deadline)
            check_was_read(last.job)
            signature = await self._signature_of(last.job.model, last.model_version, deadline)
            table.labels = () if signature is None else results.column_labels(signature)
            chosen = options.decode(last.options)
            table.wants_kept, table.keeps_all = chosen.keeps_columns, chosen.keep_all and not keep
            yield table
        for note in table.notes:
            warn(note)

    async def result_lines(
        self, job: str | HasId, progress: Callable[[JobInfo], object] | None = None
    ) -> AsyncGenerator[bytes, None]:
        """The results as JSON lines, each with its newline.

        It waits for missing results, and calls `progress` with the job's state meanwhile.
        """
        async with aclosing(self._line_batches(job, progress)) as batches:
            async for lines in batches:
                for line in lines:
                    yield line

    async def _line_batches(
        self, job: str | HasId, progress: Callable[[JobInfo], object] | None
    ) -> AsyncGenerator[list[bytes], None]:
        async with aclosing(self._parts(id_of(job), self._deadline(JOB_S), progress)) as parts:
            async for part, file in parts:
                for batch in in_batches(lines_of(part, file)):
                    yield batch

    async def _parts(
        self, job: str, deadline: Deadline, progress: Callable[[JobInfo], object] | None
    ) -> AsyncGenerator[Part, None]:
        async with aclosing(self._runs(job, deadline, progress)) as runs:
            async for run in runs:
                async with aclosing(self._fetched(run, deadline)) as parts:
                    async for part in parts:
                        yield part

    async def _runs(
        self, job: str, deadline: Deadline, progress: Callable[[JobInfo], object] | None
    ) -> AsyncGenerator[list[OutputInfo], None]:
        """The job's parts in input order without gaps, as they become available.

        In a finished job, the gaps are filled with errors.
        """
        first = 0  # the first row not yet yielded
        while True:
            response = await self._call(OUTPUTS, JobRequest(job, first=first, columnar=True), deadline)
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
            if finished:
                if progress is not None:
                    progress(info)
                return
            new = await self._changed(info, deadline)
            if progress is not None:
                progress(new)

    async def _fetched(self, run: Sequence[OutputInfo], deadline: Deadline) -> AsyncGenerator[Part, None]:
        waiting: deque[tuple[OutputInfo, asyncio.Task[IO[bytes]] | None]] = deque()
        todo = deque(run)
        try:
            while todo or waiting:
                while todo and len(waiting) < FETCH_AHEAD:
                    part = todo.popleft()
                    waiting.append((part, asyncio.create_task(self._fetch(part, deadline)) if part.name else None))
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

    async def _fetch(self, part: OutputInfo, deadline: Deadline) -> IO[bytes]:
        """One part's content, at its beginning."""
        file = tempfile.SpooledTemporaryFile(SPOOL_BYTES)  # noqa: SIM115 - handed to the caller
        try:
            await self._get_file(part.name, sink_of(file), deadline=deadline)
            file.seek(0)
        except BaseException:
            file.close()
            raise
        return file


def check_was_read(job: JobInfo) -> None:
    if job.state == "failed" and not job.queries:  # there is no row that could have the error
        raise ModelFailed(f"job {job.job} failed: {job.reason}")
