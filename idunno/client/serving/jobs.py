# Jobs from input to results.
#
# Rule 1: the client makes the job's id before it sends anything, so that a retry finds the job.
# Rule 2: results come in input order, with one line for each row. It is a line from the file of a
#         finished task, or an error line if there is none (the task failed, the job was cancelled).
# Rule 3: the reasons for failed rows are read from the first parts that hold errors, never from all
#         of a large job.
# Rule 4: memory is bounded. Only a few parts are fetched ahead, and a part goes to a temporary file
#         when it is larger than SPOOL_BYTES.
from __future__ import annotations

import asyncio
import logging
import os
import tempfile
from collections import Counter, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Final, Protocol, TypeAlias

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError, InvalidArgument, ModelFailed, NotFound
from idunno.client.connection.base import JOB_S, POLL_PAUSE_S, TRANSFER_S, Deadline, new_request
from idunno.client.files.local_files import find_same_file, in_thread, replacing_aside
from idunno.client.files.sources import local_path
from idunno.client.files.transfer import sink_of
from idunno.client.serving.documents import FILE_COLUMN, TEXT_COLUMN, documents_of, pack_documents
from idunno.client.serving.failures import FinishedJob, by_reason, check_deployed, errors_in
from idunno.client.serving.job_input import kind_of_stored, stored_name
from idunno.client.serving.models import Models
from idunno.client.serving.python_input import index_of, open_path, open_value
from idunno.client.serving.result_parts import blocks_of, in_batches, lines_of, run_from
from idunno.client.tables.formats import JSON_LINES, format_of, new_table
from idunno.features.tracing.client import join_trace
from idunno.models import options, parameters, results
from idunno.models.options import Options
from idunno.models.signature import takes_files
from idunno.scheduler.api.calls import (
    CANCEL,
    FORGET,
    GET_JOB,
    GET_MODEL,
    JOB_ID_CHARS,
    JOBS,
    MODELS,
    OUTPUTS,
    SUBMIT,
    SUBMIT_WITH_OPTIONS,
    GetJob,
    GetModel,
    JobInfo,
    JobRequest,
    ListJobs,
    ListModels,
    ModelInfo,
    OutputInfo,
    Submit,
)
from idunno.sdfs.core.api import STAT, FileInfo, Stat
from idunno.sdfs.core.block_id import block_id

if TYPE_CHECKING:
    from idunno.client.tables.result_table import ResultTable

STR_IS_A_PATH: Final = "a str is taken as a local path; to send the string itself, give it in a list"
FINISHED: Final = frozenset({"success", "failed", "cancelled"})
FETCH_AHEAD: Final = 4
"""The number of parts that are fetched at once, which hides the round trips of small ones."""
SPOOL_BYTES: Final = 4 * 1024 * 1024
"""The most that one part takes in memory. At most FETCH_AHEAD + 1 parts are there at once."""
REASON_POLL_S: Final = 2.0
"""A long poll ends when the job changes, but not when the reason for its waiting changes. The user
learns of a new reason at most this much later."""
PAGES_SEARCHED: Final = 10
"""How many pages of a finished job's parts are searched for errors. They list about 70,000
tasks."""
FILES_SEARCHED: Final = 16
SEARCHED_BYTES_MAX: Final = 16 * 1024 * 1024
"""The limit for all of those files together. It takes a second over a slow line."""

Part: TypeAlias = tuple[OutputInfo, IO[bytes] | None]
"""A task's results, and their file unless it failed."""

log = logging.getLogger("idunno.client")


class HasId(Protocol):
    """A Job, of this file or of sync.py."""

    @property
    def id(self) -> str: ...


def _id_of(job: str | HasId) -> str:
    return job if isinstance(job, str) else job.id


def _input_name(job: str) -> str:
    return f".idunno/jobs/{job}/input"


def _has_content(path: Path, stored: FileInfo) -> bool:
    if path.stat().st_size != stored.size:
        return False
    with path.open("rb") as file:
        if stored.content is not None:
            return file.read() == stored.content
        return all(block_id(file.read(block.size)) == block.block for block in stored.blocks)


class Job:
    """A submitted job."""

    def __init__(self, cluster: Jobs, info: JobInfo, index: Any = None, source: Path | None = None) -> None:
        """`index`: of an input from pandas. `source`: the local input file."""
        self._cluster, self._index, self._source = cluster, index, source
        self.id = info.job
        self.model = info.model
        self._info = info

    def __repr__(self) -> str:
        """The last known state of the job. This sends no request."""
        on_info = self._info
        counts = f" {on_info.done}/{on_info.queries}" if on_info.queries else ""
        errors = f", {on_info.errors} with an error" if on_info.errors else ""
        return f"<Job {self.id[:8]} {on_info.state}{counts}{errors}>"

    def _update(self, info: JobInfo) -> JobInfo:
        if info.note and not self._info.note:  # once
            log.warning("job %s: %s", self.id[:8], info.note)
        self._info = info
        return info

    async def info(self) -> JobInfo:
        """Return the job's state and progress.

        >>> (await job.info()).done
        """
        return self._update(await self._cluster.job(self.id))

    async def wait(self, progress: Callable[[JobInfo], None] | None = None) -> FinishedJob:
        """Wait until the job succeeds, fails or is cancelled.

        `progress` is called on every change. `failures` of the result lists why rows failed. Raises
        DeadlineExceeded; the job keeps running.

        >>> (await job.wait()).state
        """

        def on_info(info: JobInfo) -> None:
            self._update(info)
            if progress is not None:
                progress(info)

        return await self._cluster.wait(self.id, on_info)

    def results(self) -> AsyncGenerator[dict[str, Any], None]:
        """Iterate over the result of each row in input order, as results become available.

        A row is `{"query": id, "output": ...}` or `{"query": id, "error": "..."}`. Raises
        ModelFailed if the input could not be read.

        >>> async for row in job.results():
        ...     print(row["query"], row.get("output"), row.get("error"))
        """
        return self._cluster.results(self.id, self._update)

    def _result_batches(self) -> AsyncGenerator[list[dict[str, Any]], None]:
        return self._cluster._result_batches(self.id, self._update)

    async def to_arrow(self) -> Any:
        """Wait for the results, and return them as a pyarrow Table (see `idunno docs tables`).

        Raises ModelFailed if the input could not be read.

        >>> (await job.to_arrow()).column_names
        """
        async with self._cluster._table(self.id, self._update) as table:
            return await in_thread(table.to_arrow)

    async def to_pandas(self) -> Any:
        """Like `to_arrow`, as a DataFrame. If the input came from pandas, it has that index.

        >>> (await job.to_pandas())["label"]
        """
        async with self._cluster._table(self.id, self._update) as table:
            return await in_thread(table.to_pandas, self._index)

    async def save(self, path: str | os.PathLike[str], *, format: str = "", escape_formulas: bool = True) -> None:
        """Wait for the results, and write them to a local file, like `cluster.save_results`.

        >>> await job.save("scored.csv")
        """
        same = await asyncio.to_thread(find_same_file, Path(path), [self._source] if self._source else [])
        if same is not None:
            raise InvalidArgument(f"writing to {path} would overwrite the input of job {self.id}: name another file")
        await self._cluster._save(self.id, Path(path), format, escape_formulas, self._update)

    async def cancel(self) -> JobInfo:
        """Cancel the job. Existing results are kept.

        >>> await job.cancel()
        """
        return self._update(await self._cluster.cancel(self.id))

    async def forget(self) -> None:
        """Delete the finished job with its input and results. Raises NotFound, Conflict.

        >>> await job.forget()
        """
        await self._cluster.forget(self.id)


class Jobs(Models):
    async def infer(
        self,
        model: str,
        data: Any,
        *,
        batch_size: int = 0,
        sent: Callable[[int, int], None] | None = None,
        keep: str | Sequence[str] = (),
        keep_all: bool = False,
        column: str = "",
        params: Mapping[str, Any] | None = None,
        columnar: bool = False,
    ) -> Job:
        """Upload `data` and submit a batch job that runs `model` on each row.

        `data` is a path (a file, or a folder of images), "sdfs:NAME" or "idunno://NAME" for a
        stored file, or an in-memory value: an array or tensor whose first axis is the rows, a
        pandas, polars or pyarrow table, rows as lists or dicts, a dict of arrays by input name, an
        image, or a list of images, image paths or strings (if the model takes text). `batch_size`
        is the rows per task; 0 uses the model's. `sent(done, total)` is called with the bytes
        uploaded. The job is durable once this returns.

        `keep` names the input columns that `to_pandas`, `to_arrow` and `save` repeat; `keep_all`
        keeps all. `column` is the one that a text model gets. `params` are passed to the model.
        `columnar` stores the results as columns, from which a table is made several times faster;
        keeping columns implies it. Raises NotFound, NotReady (the model is not deployed, with the
        reason), InvalidArgument, OSError.

        >>> job = await cluster.infer("digits", "digits.zip")
        >>> job = await cluster.infer("digits", ["a.png", "b.png"], batch_size=64)
        >>> job = await cluster.infer("iris", [{"petal_length": 1.4, "petal_width": 0.2}])
        >>> job = await cluster.infer("churn", "customers.csv", keep="customer_id")
        """
        deadline, source = self._deadline(TRANSFER_S), None
        kept = (keep,) if isinstance(keep, str) else tuple(dict.fromkeys(keep))
        if kept and keep_all:
            raise InvalidArgument("give either the columns to keep, or keep all")
        chosen = Options(dict(params or {}), column, kept, keep_all, columnar or keep_all or bool(kept))
        options.decode(options.encode(chosen))  # before the upload
        stored = stored_name(data)
        if stored is not None:
            kind_of_stored(stored)
        elif isinstance(data, (str, os.PathLike)):
            with local_path(data, STR_IS_A_PATH) as path:
                path.stat()  # before the model is looked up, so that a mistyped path is reported first
                source = path.absolute()
        serving = await self._check_deployed(model, deadline)
        if params and (declared := await self._stored_signature(serving, deadline)) is not None and declared.typed:
            parameters.bind(declared.parameters, params)  # before the upload
        job = new_request()
        if stored is not None:
            kind = kind_of_stored(stored)
            found = await self._call(STAT, Stat(stored), deadline)
            name, version = stored, found.versions[0].version
        else:
            file, kind, chosen = await self._open_input(serving, data, chosen, deadline)
            name = _input_name(job)
            with file:
                put = await self._put_file(file, name, deadline=deadline, system=True, progress=sent)
            version = put.version
        try:
            # A node of an earlier release may ignore `columnar`, but nothing else.
            method = SUBMIT if chosen == Options(columnar=chosen.columnar) else SUBMIT_WITH_OPTIONS
            request = Submit(job, model, name, version, kind, batch_size, options.encode(chosen))
            info = await self._call(method, request, deadline)
        except IdunnoError as error:
            if stored is None:
                await self._discard(name, error)
            raise
        await join_trace(self.session, job)
        return Job(self, info, index_of(data), source)

    async def _open_input(
        self, serving: ModelInfo, data: Any, chosen: Options, deadline: Deadline
    ) -> tuple[IO[bytes], str, Options]:
        """The input as a file, its kind, and the options for reading that."""
        is_path = isinstance(data, (str, os.PathLike))
        if is_path and not await asyncio.to_thread(os.path.isdir, data):
            any_files = await self._takes_files(serving, deadline)
            return *await asyncio.to_thread(open_path, Path(data), any_files=any_files), chosen
        signature = await self._stored_signature(serving, deadline)
        if (documents := await asyncio.to_thread(documents_of, data, signature)) is not None:
            if chosen.columnar:
                chosen = msgspec.structs.replace(chosen, column=TEXT_COLUMN, keep=chosen.keep or (FILE_COLUMN,))
            return await asyncio.to_thread(pack_documents, documents, named=chosen.columnar), "jsonl", chosen
        if is_path:
            return *await asyncio.to_thread(open_path, Path(data), any_files=takes_files(signature)), chosen
        return *await asyncio.to_thread(open_value, data, signature, chosen), chosen

    async def _check_deployed(self, model: str, deadline: Deadline) -> ModelInfo:
        try:
            info = await self._call(GET_MODEL, GetModel(model), deadline)
        except NotFound:
            known = sorted(found.model for found in (await self._call(MODELS, ListModels(), deadline)).models)
            names = ", ".join(known[:20]) if known else "none"
            raise NotFound(
                f"there is no model {model!r}; the models are: {names}; see `idunno deploy --help`"
            ) from None
        check_deployed(info)
        return info

    async def jobs(self, *, all: bool = False) -> list[JobInfo]:
        """List your jobs, or with `all` those of all users, in order of submission.

        >>> [row.job for row in await cluster.jobs() if row.state == "running"]
        """
        return (await self._call(JOBS, ListJobs(all))).jobs

    async def job(self, job: str | HasId) -> JobInfo:
        """Return a job's state and progress.

        `job` is a Job, its id or a prefix of the id, as in all methods that take a job. Raises
        NotFound, InvalidArgument.

        >>> (await cluster.job(job.id)).state
        """
        return await self._call(GET_JOB, GetJob(_id_of(job)))

    async def cancel(self, job: str | HasId) -> JobInfo:
        """Cancel a job. Existing results are kept. Raises NotFound.

        >>> await cluster.cancel(job.id)
        """
        return await self._call(CANCEL, JobRequest(await self._whole(job), new_request()))

    async def forget(self, job: str | HasId) -> str:
        """Delete a finished job with its input and results. Returns its full id.

        Raises NotFound, Conflict.

        >>> await cluster.forget(job.id)
        """
        whole = await self._whole(job)
        await self._call(FORGET, JobRequest(whole, new_request()))
        return whole

    async def _whole(self, job: str | HasId) -> str:
        """The full id that begins with `job`, so that a repeated change is about the same job."""
        begun = _id_of(job)
        return begun if len(begun) >= JOB_ID_CHARS else (await self.job(begun)).job

    async def _is_input_of(self, job: str, path: Path) -> bool:
        """Whether the local file has the content that was uploaded as the job's input."""
        if not await asyncio.to_thread(path.is_file):
            return False
        name = _input_name(await self._whole(job))
        try:
            stored = (await self._call(STAT, Stat(name))).versions[0]
        except NotFound:  # the job was given a stored file
            return False
        return await asyncio.to_thread(_has_content, path, stored)

    async def outputs(self, job: str | HasId) -> list[OutputInfo]:
        """List the stored files with the results, one for each finished task, in input order.

        They hold JSON Lines. If the job stores columns, the first call makes a node convert them.

        >>> [row.name for row in await cluster.outputs(job.id)]
        """
        found: list[OutputInfo] = []
        while True:
            response = await self._call(OUTPUTS, JobRequest(_id_of(job), first=found[-1].last if found else 0))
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
        info = await self._call(GET_JOB, GetJob(_id_of(job)), deadline)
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
        """Add failed rows to `errors`, by reason and in input order, as far as rule 3 allows."""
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

    async def _changed(self, info: JobInfo, deadline: Deadline) -> JobInfo:
        """Wait for the job to change. If it does not, return its current state."""
        new = await self._poll(GET_JOB, lambda wait_s: GetJob(info.job, min(wait_s, REASON_POLL_S), info), deadline)
        if new is None:
            raise DeadlineExceeded(
                f"job {info.job} is {info.state} after {deadline.total_s:g} s, {info.done} of {info.queries} rows "
                f"processed; it keeps running: see `idunno results {info.job}`"
            )
        if msgspec.structs.replace(new, seconds=info.seconds) == info:  # nothing but the time has changed
            await asyncio.sleep(POLL_PAUSE_S)
        return new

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
            _check_was_read(last)

    async def save_results(
        self, job: str | HasId, path: str | os.PathLike[str], *, format: str = "", escape_formulas: bool = True
    ) -> None:
        """Wait for a job's results, and write them to a local file (see `idunno docs tables`).

        `format` is csv, parquet, xlsx or jsonl. By default the suffix selects it, and any other
        suffix means JSON Lines. `escape_formulas` puts an apostrophe before text in a CSV file that
        a spreadsheet would run. A failed write leaves no file. Raises NotFound, ModelFailed (the
        input could not be read), InvalidArgument (`path` is the job's input), TooLarge, OSError.

        >>> await cluster.save_results(job.id, "scored.parquet")
        """
        whole = await self._whole(job)
        if await self._is_input_of(whole, Path(path)):
            raise InvalidArgument(f"writing to {path} would overwrite the input of job {whole}: name another file")
        await self._save(whole, Path(path), format, escape_formulas, None)

    async def _save(
        self, job: str, path: Path, format: str, escape_formulas: bool, progress: Callable[[JobInfo], object] | None
    ) -> None:
        format = format_of(path, format)
        async with replacing_aside(path) as file:
            if format != JSON_LINES:
                async with self._table(job, progress) as table:
                    await in_thread(table.write, file, format, escape_formulas=escape_formulas)
                return
            async with aclosing(self._line_batches(job, progress)) as batches:
                async for lines in batches:
                    file.writelines(lines)
            _check_was_read(await self.job(job))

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
            _check_was_read(last.job)
            signature = await self._signature_of(last.job.model, last.model_version, deadline)
            table.labels = () if signature is None else results.column_labels(signature)
            table.wants_kept = options.decode(last.options).keeps_columns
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
        async with aclosing(self._parts(_id_of(job), self._deadline(JOB_S), progress)) as parts:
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


def _check_was_read(job: JobInfo) -> None:
    if job.state == "failed" and not job.queries:  # there is no row that could have the error
        raise ModelFailed(f"job {job.job} failed: {job.reason}")
