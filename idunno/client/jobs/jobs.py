# Client methods for jobs, and the handle of a submitted one.
#
# Rule 1: the client makes the job's id before it sends anything, so that a retry finds the job.
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import IO, Any, Final

import msgspec

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.tasks import in_thread
from idunno.base.times import age_ms
from idunno.client.connection.base import JOB_S, TRANSFER_S, Base, new_request
from idunno.client.files.files import discard, put_file
from idunno.client.files.local_files import find_same_file
from idunno.client.files.open_files import is_file, path_of
from idunno.client.files.remote import local_copy
from idunno.client.files.sources import local_path
from idunno.client.jobs.connectors import Source, source_of, target_of
from idunno.client.jobs.control import FINISHED, HasId, id_of, input_name, next_state, whole_id
from idunno.client.jobs.results import LIMITS_KEPT, UNCHECKED, JobResults, judged, with_failures
from idunno.client.jobs.saving import is_input_of, save
from idunno.client.jobs.targets import JobTarget, job_target
from idunno.client.serving.documents import FILE_COLUMN, TEXT_COLUMN, documents_of, pack_documents
from idunno.client.serving.failures import FinishedJob, check_succeeded
from idunno.client.serving.job_input import kind_of_stored, stored_name
from idunno.client.serving.python_input import index_of, open_path, open_value
from idunno.client.serving.signatures import takes_any_file
from idunno.features.datasets import client as datasets
from idunno.features.datasets.api import DATASET_REPORT, GetReport
from idunno.features.tracing.client import join_trace
from idunno.jobs.datasets.spec import DatasetReport
from idunno.jobs.error_limit import errors_allowed
from idunno.models import options
from idunno.models.options import Options
from idunno.models.signature import takes_files
from idunno.scheduler.api.calls import (
    CANCEL,
    FORGET,
    GET_JOB,
    JOBS,
    OUTPUTS,
    SUBMIT,
    GetJob,
    JobInfo,
    JobRequest,
    ListJobs,
    OutputInfo,
    Submit,
)
from idunno.sdfs.core.api import STAT, Stat

STR_IS_A_PATH: Final = "a str is taken as a local path; to send the string itself, give it in a list"

log = logging.getLogger("idunno.client")


class Job:
    """A submitted job."""

    def __init__(self, cluster: Jobs, info: JobInfo, index: Any = None, source: Path | Source | None = None) -> None:
        """`index`: of an input from pandas. `source`: where the input came from."""
        self._cluster, self._index, self._source = cluster, index, source
        self._has_noted = False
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
        if info.note and not self._has_noted:
            log.warning("job %s: %s", self.id[:8], info.note)
            self._has_noted = True
        self._info = info
        return info

    def _results(self, check: bool) -> JobResults:
        return JobResults(self._cluster, self.id, self._update, check=check)

    async def _table[T](self, convert: Callable[[Any], T], check: bool) -> T:
        async with (results := self._results(check)).table() as table:
            await results.conclude(self._info)
            return await in_thread(convert, table)

    async def info(self) -> JobInfo:
        """Return the job's state and progress.

        >>> (await job.info()).done
        """
        return self._update(await self._cluster.job(self.id))

    async def wait(self, progress: Callable[[JobInfo], None] | None = None, *, check: bool = True) -> FinishedJob:
        """Wait until the job succeeds, fails or is cancelled.

        `progress` is called on every change. `failures` of the result lists why rows failed. Raises
        ModelFailed unless the job has succeeded or `check` is false, and DeadlineExceeded; the job
        then keeps running.

        >>> (await job.wait()).state
        """

        def on_info(info: JobInfo) -> None:
            self._update(info)
            if progress is not None:
                progress(info)

        return await self._cluster.wait(self.id, on_info, check=check)

    def results(self, *, check: bool = True) -> AsyncGenerator[dict[str, Any]]:
        """Iterate over the result of each row in input order, as results become available.

        A row is `{"query": id, "output": ...}` or `{"query": id, "error": "..."}`. After the
        last row, it raises ModelFailed as `wait` does, and always if the input could not be read.

        >>> async for row in job.results():
        ...     print(row["query"], row.get("output"), row.get("error"))
        """
        return self._cluster.results(self.id, self._update, check=check)

    def _result_batches(self, *, check: bool = True) -> AsyncGenerator[list[dict[str, Any]]]:
        return self._results(check).rows()

    async def to_arrow(self, *, check: bool = True) -> Any:
        """Wait for the results, and return them as a pyarrow Table (see `idunno docs predictions`).

        Raises ModelFailed as `wait` does, and always if the input could not be read.

        >>> (await job.to_arrow()).column_names
        """
        return await self._table(lambda table: table.to_arrow(), check)

    async def to_pandas(self, *, check: bool = True) -> Any:
        """Like `to_arrow`, as a DataFrame. If the input came from pandas, it has that index.

        >>> (await job.to_pandas())["label"]
        """
        return await self._table(lambda table: table.to_pandas(self._index), check)

    async def save(
        self,
        path: str | os.PathLike[str],
        *,
        format: str = "",
        escape_formulas: bool = True,
        table: str = "",
        check: bool = True,
    ) -> None:
        """Wait for the results, and write them to a file or URL, like `cluster.save_results`.

        >>> await job.save("scored.csv")
        """
        target = target_of(path, table=table, format=format, escape_formulas=escape_formulas)
        inputs = [self._source] if target is None and isinstance(self._source, Path) else []
        if inputs and await asyncio.to_thread(find_same_file, Path(path), inputs) is not None:
            raise InvalidArgument(f"writing to {path} would overwrite the input of job {self.id}: name another file")
        source = self._source if isinstance(self._source, Source) else None
        await save(self._results(check), target or path, format, escape_formulas, source)

    async def report(self) -> DatasetReport:
        """Return what a dataset job has done with its files, like `cluster.report`.

        >>> (await job.report()).failed_files
        """
        return await self._cluster.report(self.id)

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


class Jobs(Base):
    async def infer(
        self,
        model: str,
        data: Any,
        *,
        batch_size: int = 0,
        sent: Callable[[int, int], None] | None = None,
        keep: str | Sequence[str] = (),
        keep_all: bool = False,
        drop: str | Sequence[str] = (),
        column: str = "",
        names: Sequence[str] = (),
        params: Mapping[str, Any] | None = None,
        columnar: bool = False,
        query: str = "",
        received: Callable[[int, int], None] | None = None,
        retain: str | float | timedelta | None = None,
        max_errors: int | str | None = None,
        output: str | None = None,
        format: str = "",
        escape_formulas: bool = True,
        schema: Mapping[str, str] | None = None,
        per_file: bool = False,
        all: bool = False,
        retry_errors: bool = False,
        dry_run: bool = False,
        delete: bool | None = None,
        share_results: bool = False,
        include: str | Sequence[str] = (),
        exclude: str | Sequence[str] = (),
        where: str | Sequence[str] = (),
        keep_history: bool = False,
        check_paths: bool = False,
    ) -> Job:
        """Upload `data` and submit a batch job that runs a model or application on each row.

        If both have one name, `model` is the model, and "app:NAME" the application.

        `data` is a path (a file, or a folder of images), "sdfs:NAME" or "idunno://NAME" for a
        stored file, or an in-memory value: an array or tensor whose first axis is the rows, a
        pandas, polars or pyarrow table, rows as lists or dicts, a dict of arrays by input name, an
        image, or a list of images, image paths or strings (if the model takes text). `batch_size`
        is the rows per task; 0 uses the model's. `sent(done, total)` is called with the bytes
        uploaded. The job is durable once this returns. An open file or an Arrow stream is read
        to its end, with bounded memory.

        `data` may also be "s3://BUCKET/KEY" (an object or a prefix), or the URL of a PostgreSQL
        database with an SQL `query`. This machine reads it, with its own credentials, and calls
        `received(done, total)` with the bytes read; `total` is 0 if it is not known.

        `keep` names the input columns that `to_pandas`, `to_arrow` and `save` repeat, and
        `keep_all` keeps all. `drop` hides columns from a model that does not declare them.
        `column` holds the texts, images or recordings. `params` are passed to the model.
        `names` are the columns of a text file or sheet that has no header.
        `columnar` stores the results as columns, from which a table is made several times faster;
        keeping columns implies it.

        The job fails if any row does, or more than `max_errors`: a count, or a share as "0.5%". It
        keeps its results: see `check` in `wait`, `to_pandas` and `results`.

        The uploaded input is dropped once the job has succeeded. `retain` is how long the finished
        job and its results are kept, as "7d" or in seconds; by default see `retention`.

        `output` makes it a dataset job (see `idunno docs datasets`). It begins with "sdfs:",
        "s3://" or "file://" and ends in "/", and `data` is a folder or file in one of these. The
        workers read and write them, and score only what has changed since the last run. The
        arguments after `output` need it. `format` is parquet (the default), csv, jsonl or delta,
        and `escape_formulas` is as in `save_results`. `schema` has the types of input columns and
        outputs: bool, int64, float64, string, date (for inputs), TYPE[] or TYPE[N]. `per_file`
        gives the model each file as a whole. `all` scores every file again, and `retry_errors` the
        rows with errors. A `dry_run` only makes the job's `report`. If input files are gone, the
        run is refused, unless `delete` says whether their results go or stay. `share_results`
        allows an output that more users can read than the input.
        `include` and `exclude` are glob patterns of files, and `where` has conditions on
        partition keys, as "day>=2026-01-01". `keep_history` leaves the results of earlier model
        versions. `check_paths` notices changes to the files that the paths in `column` name.

        Raises NotFound, NotReady (the model is not deployed, with the reason), InvalidArgument,
        OSError, and with `output` also PermissionDenied and Conflict.

        >>> job = await cluster.infer("digits", "digits.zip")
        >>> job = await cluster.infer("digits", ["a.png", "b.png"], batch_size=64)
        >>> job = await cluster.infer("iris", [{"petal_length": 1.4, "petal_width": 0.2}])
        >>> job = await cluster.infer("churn", "customers.csv", keep="customer_id")
        >>> job = await cluster.infer("churn", "sdfs:customers/", output="sdfs:scores/")
        """
        dataset: dict[str, Any] = {
            "format": format,
            "escape_formulas": escape_formulas,
            "schema": schema,
            "per_file": per_file,
            "all": all,
            "retry_errors": retry_errors,
            "dry_run": dry_run,
            "delete": delete,
            "share_results": share_results,
            "include": include,
            "exclude": exclude,
            "where": where,
            "keep_history": keep_history,
            "check_paths": check_paths,
        }
        if output is not None:
            if query:
                raise InvalidArgument("a dataset job reads files, and no database: leave out `query` or `output`")
            dataset |= {"batch_size": batch_size, "keep": keep, "keep_all": keep_all, "column": column}
            spec = datasets.spec_of(
                model, data, output, names=names, params=params, retain=retain, max_errors=max_errors, **dataset
            )
            target = await job_target(self, model, self._deadline())
            spec = msgspec.structs.replace(spec, drop=await target.supported_drop(spec.keep, options.columns(drop)))
            return Job(self, await datasets.start(self, spec))
        datasets.refuse_options(dataset)
        errors_allowed(limit := "0" if max_errors is None else str(max_errors), 0)  # before the upload
        kept_ms = 0 if retain is None else age_ms(retain)
        header = options.checked_names(names)
        deadline = self._deadline(TRANSFER_S)
        kept = options.columns(keep)
        if kept and keep_all:
            raise InvalidArgument("give either the columns to keep, or keep all")
        chosen = Options(dict(params or {}), column, kept, keep_all, columnar or keep_all or bool(kept), names=header)
        options.decode(options.encode(chosen))  # before the upload
        stored = stored_name(data)
        source: Path | Source | None = source_of(data, query=query, progress=received)
        if source is not None:
            data = source
        elif stored is not None:
            kind_of_stored(stored)
        elif isinstance(data, (str, os.PathLike)):
            with local_path(data, STR_IS_A_PATH) as path:
                path.stat()  # before the model is looked up, so that a mistyped path is reported first
                source = path.absolute()
        elif is_file(data):
            source = path_of(data)
        target = await job_target(self, model, deadline)
        chosen = msgspec.structs.replace(chosen, drop=await target.supported_drop(kept, options.columns(drop)))
        if params:
            await target.check_params(params)  # before the upload
            batch_size = batch_size or await target.batch_size(params)
        job = new_request()
        if stored is not None:
            kind = kind_of_stored(stored)
            found = await self._call(STAT, Stat(stored), deadline)
            name, version = stored, found.versions[0].version
            datasets.suggest_if_large(found.versions[0].size, kind)
        else:
            file, kind, chosen = await _open_input(target, data, chosen)
            name = input_name(job)
            with file:
                if source is not None and not query and not is_file(data):
                    datasets.suggest_if_large(os.fstat(file.fileno()).st_size, kind)
                put = await put_file(self, file, name, deadline=deadline, system=True, progress=sent)
            version = put.version
        try:
            request = Submit(
                job,
                target.pipeline.name if target.pipeline else model,
                name,
                version,
                kind,
                batch_size,
                options.encode(chosen),
                kept_ms=kept_ms,
                application=bool(target.pipeline),
                max_errors=limit,
            )
            info = await self._call(SUBMIT, request, deadline)
        except IdunnoError as error:
            if stored is None:
                await discard(self, name, error)
            raise
        self._error_limits[job] = limit
        if len(self._error_limits) > LIMITS_KEPT:
            del self._error_limits[next(iter(self._error_limits))]
        await join_trace(self.session, job)
        return Job(self, info, index_of(data), source)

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
        return await self._call(GET_JOB, GetJob(id_of(job)))

    async def report(self, job: str | HasId) -> DatasetReport:
        """Return which files a dataset job has scored, left unchanged, or failed on.

        Until the run has committed, and for a dry run, it says what the run would do. Only the
        job's owner and admins may ask. Raises NotFound, InvalidArgument, PermissionDenied.

        >>> (await cluster.report(job.id)).unchanged
        """
        return await self._call(DATASET_REPORT, GetReport(await whole_id(self, job)))

    async def cancel(self, job: str | HasId) -> JobInfo:
        """Cancel a job. Existing results are kept. Raises NotFound.

        >>> await cluster.cancel(job.id)
        """
        return await self._call(CANCEL, JobRequest(await whole_id(self, job), new_request()))

    async def forget(self, job: str | HasId) -> str:
        """Delete a finished job with its input and results. Returns its full id.

        Raises NotFound, Conflict.

        >>> await cluster.forget(job.id)
        """
        whole = await whole_id(self, job)
        await self._call(FORGET, JobRequest(whole, new_request()))
        return whole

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

    async def wait(
        self, job: str | HasId, progress: Callable[[JobInfo], None] | None = None, *, check: bool = True
    ) -> FinishedJob:
        """Wait until a job succeeds, fails or is cancelled.

        `progress` is called on every change, including the reason why the job waits. For a
        dataset job it is called every second at first, and then at 2 % of the time waited. Raises
        ModelFailed unless the job has succeeded or `check` is false, NotFound, and
        DeadlineExceeded; the job then keeps running.

        >>> (await cluster.wait(job.id)).errors
        """
        deadline = self._deadline(JOB_S)
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        info = await self._call(GET_JOB, GetJob(id_of(job)), deadline)
        while True:
            if progress is not None:
                progress(info)
            if info.state in FINISHED:
                break
            if info.dataset is None:
                info = await next_state(self, info, deadline)
            else:
                info = await datasets.next_state(self, info, deadline, loop.time() - began_s)
        finished = await with_failures(self, judged(self, info), deadline)
        if check:
            check_succeeded(finished, UNCHECKED)
        return finished.with_results(lambda: self.results(info.job, check=False))

    async def results(
        self, job: str | HasId, progress: Callable[[JobInfo], object] | None = None, *, check: bool = True
    ) -> AsyncGenerator[dict[str, Any]]:
        """Iterate over the result of each row in input order, as results become available.

        A row is `{"query": id, "output": ...}` or `{"query": id, "error": "..."}`. Raises NotFound,
        and after the last row ModelFailed as `Job.results` does.

        >>> async for row in cluster.results(job.id):
        ...     print(row["query"], row.get("output"), row.get("error"))
        """
        async with aclosing(self._result_batches(job, progress, check=check)) as batches:
            async for rows in batches:
                for row in rows:
                    yield row

    def _result_batches(
        self, job: str | HasId, progress: Callable[[JobInfo], object] | None = None, *, check: bool = True
    ) -> AsyncGenerator[list[dict[str, Any]]]:
        return JobResults(self, id_of(job), progress, check=check).rows()

    async def result_lines(
        self, job: str | HasId, progress: Callable[[JobInfo], object] | None = None
    ) -> AsyncGenerator[bytes]:
        """The results as JSON lines, each with its newline.

        It waits for missing results, and calls `progress` with the job's state meanwhile.
        """
        async with aclosing(JobResults(self, id_of(job), progress).lines()) as batches:
            async for lines in batches:
                for line in lines:
                    yield line

    async def save_results(
        self,
        job: str | HasId,
        path: str | os.PathLike[str],
        *,
        format: str = "",
        escape_formulas: bool = True,
        table: str = "",
        check: bool = True,
    ) -> None:
        """Wait for a job's results, and write them to a file (see `idunno docs predictions`).

        `path` is local, or "s3://BUCKET/KEY", or the URL of a PostgreSQL database in which `table`
        gets the rows. `format` is csv, parquet, xlsx or jsonl. By default the suffix selects it,
        and any other suffix means JSON Lines. `escape_formulas` puts an apostrophe before text in a
        CSV file that a spreadsheet would run. A failed write leaves nothing, and can be repeated.
        Raises ModelFailed as `wait` does, but after writing, and always if the input could not be
        read. Also raises NotFound, InvalidArgument (`path` is the job's input), TooLarge, OSError,
        and for a URL Unavailable and PermissionDenied.

        >>> await cluster.save_results(job.id, "scored.parquet")
        """
        target = target_of(path, table=table, format=format, escape_formulas=escape_formulas)
        results = JobResults(self, await whole_id(self, job), check=check)
        if target is None and await is_input_of(self, results.job, Path(path)):
            raise InvalidArgument(
                f"writing to {path} would overwrite the input of job {results.job}: name another file"
            )
        await save(results, target or path, format, escape_formulas)


async def _open_input(target: JobTarget, data: Any, chosen: Options) -> tuple[IO[bytes], str, Options]:
    """The input as a file, its kind, and the options for reading that."""
    client, deadline, serving, _ = target
    if isinstance(data, Source):
        source = replace(data, signature=await target.all_columns(), options=chosen)
        any_files = not chosen.column and await takes_any_file(client, serving, deadline)
        opened = await source.open(any_files=any_files, deadline=deadline)
        if isinstance(opened, tuple):
            return opened[0], opened[1], chosen
        with local_copy(data.name, opened) as folder:
            return await _open_input(target, folder, chosen)
    is_path = isinstance(data, (str, os.PathLike))
    if is_path and not await asyncio.to_thread(os.path.isdir, data):
        any_files = await takes_any_file(client, serving, deadline)
        return *await asyncio.to_thread(open_path, Path(data), any_files=any_files), chosen
    signature = await target.signature()
    if (documents := await asyncio.to_thread(documents_of, data, signature)) is not None:
        if chosen.columnar:
            kept = chosen.keep or (FILE_COLUMN,)
            chosen = msgspec.structs.replace(chosen, column=TEXT_COLUMN, keep=kept, drop=kept)
        return await asyncio.to_thread(pack_documents, documents, named=chosen.columnar), "jsonl", chosen
    if is_path:
        return *await asyncio.to_thread(open_path, Path(data), any_files=takes_files(signature)), chosen
    # A table that keeps its columns is sent with all names and types, which other models may need.
    packing = Options(keep_all=True) if target.has_several_readers else chosen
    return *await asyncio.to_thread(open_value, data, signature, packing), chosen
