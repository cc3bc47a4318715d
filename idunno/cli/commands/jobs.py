# The commands about jobs, from their input to their results.
from __future__ import annotations

import os
import shlex
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, asynccontextmanager
from heapq import merge
from io import BytesIO
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Unpack

import click

from idunno.base.errors import IdunnoError, ModelFailed, TooLarge
from idunno.base.os_errors import naming
from idunno.base.times import age_text
from idunno.cli.common import render
from idunno.cli.common.job_summary import job_result, keeps_running, retain_option, show_submitted
from idunno.cli.common.options import BATCH, JOB, LOCAL, MODEL, Age, Section, command, settings, stated
from idunno.cli.common.running import confirm, note, result, seconds_since, usage, work
from idunno.cli.common.table_options import (
    STREAM,
    Output,
    check_keeps,
    chosen_target,
    column_option,
    format_option,
    formulas_option,
    keep_options,
    kept_option,
    names_option,
    output_option,
    param_option,
    table_option,
)
from idunno.cli.common.wait_reason import WaitReason
from idunno.client.jobs.connectors import Target, source_of
from idunno.client.tables.formats import FORMATS, JSON_LINES
from idunno.features.datasets import cli as datasets
from idunno.features.training.cli import cancel_training, refuse_training, trainings_as_jobs
from idunno.plugins.connectors.registry import scheme_of, without_secrets

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.client.jobs.jobs import Job
    from idunno.client.serving.failures import FinishedJob
    from idunno.scheduler.api.calls import JobInfo


@command(
    "infer",
    section=Section.EVERYDAY,
    brief="run a batch job",
    example="idunno infer churn customers.csv --output scored.csv --keep customer_id",
)
@click.argument("model", type=MODEL)
@click.argument("data", type=LOCAL, nargs=-1, required=True, metavar="INPUT...")
@click.option("--batch-size", type=BATCH, metavar="B", help="Rows per task. [default: the model's]")
@click.option("--query", default="", metavar="SQL", help="The rows to read, if INPUT is a database.")
@output_option
@table_option
@click.option("--format", type=click.Choice([*FORMATS, "delta"]), help="The format, whatever FILE is called.")
@keep_options
@column_option
@names_option
@param_option
@formulas_option
@click.option("--no-wait", is_flag=True, help="Submit the job, and do not wait for it.")
@retain_option
@datasets.dataset_options
@click.option("--dry-run", is_flag=True, help="Dataset: only show what would be scored and deleted.")
def infer(
    model: str,
    data: tuple[str, ...],
    query: str,
    output: str | None,
    table: str,
    format: str | None,
    no_escape_formulas: bool,
    no_wait: bool,
    dry_run: bool,
    **options: Unpack[datasets.JobOptions],
) -> None:
    """Run a batch job that passes INPUT through MODEL. That may be an application, written
    app:NAME if a model has its name too. The result of
    a single row is printed. If more rows fail than --max-errors allows, the job fails, but its
    results are written.

    INPUT is a table, an array, a folder, an archive, several files that are one row each, or
    sdfs:NAME for a file that is already stored. INPUT and --output may also be s3://BUCKET/KEY or
    postgresql://HOST/DATABASE, which this machine reads and writes with its own credentials.

    An --output that begins with sdfs:, s3:// or file:// and ends in / makes a dataset job: the
    workers read INPUT, a folder or file in one of these, and write the results themselves, by
    default as Parquet. The same command again scores only what has changed. See `idunno docs
    datasets`.
    """
    from idunno.jobs.urls import is_dataset_output

    chosen = stated({**options, "dry_run": dry_run})
    keep, keep_all = options["keep"], options["keep_all"]
    if keep and keep_all:
        raise usage("give either --keep or --keep-all")
    if output is not None and is_dataset_output(output):
        if len(data) > 1 or query or table:
            raise usage("a dataset job takes one folder or file as INPUT, and neither --query nor --table")
        chosen |= {"output": output, "format": format or "", "escape_formulas": not no_escape_formulas}

        async def start(cluster: Cluster) -> JobInfo:
            return await (await cluster.infer(model, data[0], **chosen)).info()

        datasets.run(start, no_wait=no_wait)
        return
    datasets.refuse_options()
    if "file" in (scheme_of(data[0]), scheme_of(output)) or (data[0].startswith("sdfs:") and data[0].endswith("/")):
        raise usage(
            "only a dataset job can use file:// or a folder in sdfs:, and its --output is a folder in sdfs:, s3:// or "
            "file://, with the final slash"
        )
    if no_wait and (output or format):
        raise usage("--output needs the results: leave out --no-wait, or fetch them later with `idunno results`")
    if (output == STREAM or (format and output is None)) and settings().json:
        raise usage("--output - and --json both write to standard output: `idunno results JOB --json` prints an array")
    target = chosen_target(output, format, no_escape_formulas, table, data)
    if keep or keep_all:
        check_keeps(target)
    given = _input(data)
    source = source_of(given, query=query)
    began = time.monotonic()

    async def submit(cluster: Cluster) -> Job:
        if isinstance(target, Target):
            await target.check(source=source, keep=None if keep_all else keep)
        name = source.name if source else data[0]
        with render.bar(f"{name}: {'reading' if source else 'sending'}", in_bytes=True) as bar:
            return await cluster.infer(
                model,
                given,
                sent=bar.phase(f"{name}: sending") if bar else None,
                query=query,
                received=bar,
                columnar=target is not None and target.is_table,
                **chosen,
            )

    async def submitted(cluster: Cluster) -> JobInfo:
        return await (await submit(cluster)).info()

    async def finished(cluster: Cluster) -> tuple[FinishedJob, bytes]:
        job = await submit(cluster)
        note(f"job {job.id}")
        return await _finished(cluster, job.id, target)

    if no_wait:
        new = work(submitted)
        result(job_result(new, None, seconds_since(began)), lambda: show_submitted(new))
        return
    info, only_line = work(finished)
    output = target.name if target is not None else None
    if output != STREAM and (info.state == "cancelled" or not _has_results(info)):
        output = None  # nothing was written
    document = _finished_result(info, output, seconds_since(began))
    if settings().json:
        import msgspec

        document["answer"] = msgspec.Raw(only_line.rstrip()) if only_line else None
    result(document, lambda: _show_job(info, output, table, only_line))
    if (keep or keep_all) and target is None and _has_results(info):
        note(f"the kept columns come with a table: `idunno results {info.job} --output FILE.csv`")
    _check(info)


def _input(data: tuple[str, ...]) -> str | list[Path]:
    """The input in the form that the client accepts. Of several files, each is one row."""
    from idunno.client.serving.job_input import stored_name
    from idunno.formats.detection import kind_of_name

    if len(data) == 1:
        return data[0]
    for one in data:
        is_one_row = kind_of_name(one) in (None, "image") or one.lower().endswith(".txt")
        if stored_name(one) or scheme_of(one) or os.path.isdir(one) or not is_one_row:
            shown = without_secrets(one) if scheme_of(one) else one
            raise usage(
                f"{shown} is not a local image or document: give several of those, or one input of another kind"
            )
        os.stat(one)
    return list(map(Path, data))


async def _finished(cluster: Cluster, job: str, output: Output | Target | None) -> tuple[FinishedJob, bytes]:
    """Wait for a job, and write its results to `output`. Without `output`, returns the line of its
    only row."""
    from asyncio import CancelledError

    only_line = BytesIO()
    try:
        async with _writing(cluster, job, output) as write:
            info = await _wait(cluster, job)
            if output is not None:
                if _has_results(info) and (output.name == STREAM or info.state != "cancelled"):
                    await write()
            elif info.queries == 1:
                await _copy_results(cluster, job, only_line)
    except CancelledError:
        note(keeps_running(job))
        raise
    except (OSError, TooLarge) as error:
        # Only if the error is about FILE, not about a connection.
        if isinstance(output, Output) and getattr(error, "filename", "") is not None:
            note(f"job {job} is finished and its results are kept: `idunno results {job} --output FILE`")
        raise
    return info, only_line.getvalue()


def _has_results(info: JobInfo) -> bool:
    """A job that ended before its input was read has none, and must not empty an existing file."""
    return info.state == "success" or info.queries > 0


async def _wait(cluster: Cluster, job: str) -> FinishedJob:
    with render.bar(f"job {job[:8]}") as bar:
        why = WaitReason(bar)

        def progress(info: JobInfo) -> None:
            if bar is not None:
                bar(info.done, info.queries)
            _report(why, info)

        return await cluster.wait(job, progress, check=False)


def _report(why: WaitReason, info: JobInfo) -> None:
    goes_on = info.tasks.waiting > 0 or info.finished is not None  # some worker has a task, however slow it is
    why.update((info.state, info.done, info.tasks.success, info.tasks.failed), "" if goes_on else info.reason)


@asynccontextmanager
async def _writing(
    cluster: Cluster, job: str, output: Output | Target | None, keep: Sequence[str] = ()
) -> AsyncIterator[Callable[[], Awaitable[None]]]:
    """Gives the function that puts a finished job's results in their place. A file is written
    while the job runs. But it appears, and its errors and notes show, only with that call."""
    import asyncio

    from idunno.client.jobs.results import JobResults

    if not isinstance(output, Output) or not output.is_file:
        yield lambda: _write_results(cluster, job, output, keep)
        return
    is_wanted, notes = asyncio.Event(), list[str]()
    results = JobResults(cluster, job, keep=keep, warn=notes.append)

    async def write_file() -> None:
        with output.open() as file:
            await results.write(file, output.format, escape_formulas=output.escape_formulas, is_temporary=True)
            await is_wanted.wait()

    async def publish() -> None:
        is_wanted.set()
        await writing
        for text in notes:
            note(text)

    writing = asyncio.create_task(write_file(), name=f"write {output.name}")
    try:
        yield publish
    finally:
        writing.cancel()
        await asyncio.gather(writing, return_exceptions=True)  # the error of a file that is not wanted is no news


async def _write_results(cluster: Cluster, job: str, output: Output | Target | None, keep: Sequence[str]) -> None:
    from idunno.client.jobs.results import JobResults

    assert output is not None
    results = JobResults(cluster, job, keep=keep, warn=note)
    if isinstance(output, Target):
        try:
            with render.bar(f"{output.name}: writing", in_bytes=not output.table) as bar:
                await output.write(results, bar)
        except IdunnoError, OSError:
            to = f"URL --table {shlex.quote(output.table)}" if output.table else shlex.quote(output.name)
            again = f"idunno results {job} --output {to}"
            note(f"job {job} is finished and its results are kept: `{again}` writes them without a new job")
            raise
        return
    with output.open() as file:
        if output.is_table:
            await results.write(file, output.format, escape_formulas=output.escape_formulas)
        else:
            await _copy_results(cluster, job, file)


async def _copy_results(cluster: Cluster, job: str, file: IO[bytes]) -> None:
    why = WaitReason()
    async with aclosing(cluster.result_lines(job, lambda info: _report(why, info))) as lines:
        async for line in lines:
            file.write(line)


def _finished_result(job: FinishedJob, output: str | None, seconds: float) -> dict[str, Any]:
    return job_result(job, output, seconds) | {"failures": job.failures, "note": job.note}


def _show_job(info: FinishedJob, output: str | None, table: str, only_line: bytes = b"") -> None:
    if not _has_results(info):
        return  # `_check` reports the cause
    text = f"job {info.job}: {info.succeeded} of {info.queries} rows succeeded"
    if output == STREAM:
        note(text)
    elif only_line:
        click.echo(only_line, nl=False)
    elif output:
        click.echo(f"{text}; results in {f'table {table} of ' if table else ''}{output}")
    else:
        click.echo(f"{text}; results with `idunno results {info.job}`")


def _check(job: FinishedJob) -> None:
    """Tell the user the job's note, and why rows failed. Raises ModelFailed unless it succeeded,
    with at least one row."""
    from idunno.client.serving.failures import check_succeeded, failure_text

    if job.note:
        note(job.note)
    check_succeeded(job)
    if not job.queries:
        note(f"job {job.job}: its input contains no rows: is it empty, or only a table's header?")
    elif not job.succeeded:
        raise ModelFailed(f"job {job.job}: {failure_text(job)}")
    elif job.failed:
        note(f"job {job.job}: {failure_text(job)}")


@command("jobs", section=Section.JOBS, brief="list your jobs", example="idunno jobs --all")
@click.option("--all", "everybody", is_flag=True, help="Show the jobs of all users.")
def jobs(everybody: bool) -> None:
    """List your jobs and trainings, with their progress, stored bytes, and what each waits for."""

    async def body(cluster: Cluster) -> list[JobInfo]:
        found = await cluster.jobs(all=everybody)
        return list(merge(found, await trainings_as_jobs(cluster, everybody=everybody), key=lambda row: row.submitted))

    rows = work(body)
    columns: list[render.Column[JobInfo]] = [
        "job",
        "client",
        "model",
        "state",
        ("rows", lambda row: row.queries),
        "done",
        "errors",
        ("stored", lambda row: None if row.stored_bytes is None else render.size(row.stored_bytes)),
        "submitted",
        ("kept until", lambda row: row.kept_until),
        "reason",
    ]
    spare = ("kept until", "reason", "submitted", "client", "errors", "stored")
    result(rows, lambda: render.table_of(rows, *columns, ids=("job", "reason"), spare=spare, reason="reason"))


@command("cancel", section=Section.JOBS, brief="stop a job", example="idunno cancel 3f0c2a9e41d84a05b6c1de9f0a7b2c3d")
@click.argument("job", type=JOB)
def cancel(job: str) -> None:
    """Cancel JOB, the id of a job or training. The results that a job already has are kept."""
    if job.startswith("train-"):
        cancel_training(job)
        return
    info = work(lambda cluster: cluster.cancel(job))
    result(info, f"job {info.job}: {info.state}, {info.done} of {info.queries} rows processed")


@command(
    "forget",
    section=Section.JOBS,
    brief="remove finished jobs",
    example="idunno forget 3f0c2a9e41d84a05b6c1de9f0a7b2c3d",
)
@click.argument("job", type=JOB, required=False)
@click.option("--older-than", type=Age(), metavar="TIME", help="Your jobs that ended more than TIME ago, e.g. 7d.")
@click.option("--all", "everybody", is_flag=True, help="With --older-than: the jobs of all users. For admins.")
@click.option("--dry-run", is_flag=True, help="With --older-than: only show how much would be removed.")
@click.option("--yes", is_flag=True, help="With --all: confirm it.")
def forget(job: str | None, older_than: float | None, everybody: bool, dry_run: bool, yes: bool) -> None:
    """Remove the finished JOB and its outputs, or all your old jobs. The output folder of a
    dataset job stays."""
    if job is None and older_than is not None:
        _forget_old(older_than, everybody=everybody, dry_run=dry_run, yes=yes)
        return
    if job is None or older_than is not None or everybody or dry_run:
        raise usage("give either JOB, or --older-than TIME and its options")
    refuse_training(job)
    whole = work(lambda cluster: cluster.forget(job))
    result({"job": whole}, f"job {whole} forgotten")


def _forget_old(age_s: float, *, everybody: bool, dry_run: bool, yes: bool) -> None:
    if everybody and not dry_run and not yes:
        old = work(lambda cluster: cluster.forget_older_than(age_s, all=True, dry_run=True))
        what = f"{render.counted(old.jobs, 'job')} of all users, with {render.size(old.stored_bytes)}"
        confirm(f"permanently remove {what}", yes=not old.jobs)
    gone = work(lambda cluster: cluster.forget_older_than(age_s, all=everybody, dry_run=dry_run))
    count = f"{render.counted(gone.jobs, 'job')} of {'all users' if everybody else 'yours'}"
    size = render.size(gone.stored_bytes)
    result(gone, f"{count} to forget, with {size}" if dry_run else f"{count} forgotten, {size} freed")


@command("retention", section=Section.JOBS, brief="how long jobs stay", example="idunno retention 7d")
@click.argument("age_s", type=Age(), required=False, metavar="[TIME]")
@click.option("--job", type=JOB, metavar="JOB", help="Of this job, not of the cluster.")
def retention(age_s: float | None, job: str | None) -> None:
    """Show how long finished jobs and their results are kept, or set it to TIME.

    Only admins set it for the cluster, and existing jobs keep theirs. For the versions of files,
    see `idunno retain`.
    """
    if job is not None:
        refuse_training(job)
    kept_s = work(lambda cluster: cluster.retention(age_s, job=job))
    how_long = f"for {age_text(round(kept_s * 1000))} after finishing" if kept_s else "until it is forgotten"
    which = f"job {job} is" if job else "new jobs are"
    result({"job": job, "seconds": kept_s}, f"{which} kept {how_long}")
    if age_s and not job:
        note("existing jobs keep their retention: `idunno forget --older-than TIME --all` removes old ones now")


@command(
    "results",
    section=Section.JOBS,
    brief="get a job's results",
    example="idunno results 3f0c2a9e41d84a05b6c1de9f0a7b2c3d --output results.jsonl",
)
@click.argument("job", type=JOB)
@output_option
@table_option
@format_option
@kept_option
@formulas_option
@click.option("--list", "listed", is_flag=True, help="List the job's output files in the file store instead.")
def results(
    job: str,
    output: str | None,
    table: str,
    format: str | None,
    keep: list[str],
    no_escape_formulas: bool,
    listed: bool,
) -> None:
    """Print the results of JOB, one JSON line per row, in input order. Waits for rows that are not
    finished.

    A table has the columns that `idunno infer` was told to keep; --keep selects among them. Of a
    dataset job, this names the output folder and the failed files.
    """
    refuse_training(job)
    if listed:
        names = [part.name for part in work(lambda cluster: cluster.outputs(job)) if part.name]
        result(names, lambda: click.echo("\n".join(names), nl=bool(names)))
        return
    is_printed = output in (None, STREAM) and format in (None, JSON_LINES) and not table
    target = None if is_printed else chosen_target(output, format, no_escape_formulas, table)
    if keep:
        check_keeps(target or Output(STREAM, JSON_LINES))
    began = time.monotonic()
    if target is None:
        with naming("standard output"):
            finished = work(lambda cluster: _print_results(cluster, job, as_array=settings().json))
        if isinstance(finished, datasets.FinishedRun):
            datasets.conclude(finished, began)
        else:
            _check(finished)
        return

    async def body(cluster: Cluster) -> FinishedJob:
        from idunno.client.jobs.saving import is_input_of

        known = await cluster.job(job)
        if known.dataset is not None:
            raise usage(f"job {known.job} writes its results to {known.dataset.output}: read them there")
        if isinstance(target, Target):
            await target.check(keep=keep or None)
        elif target.name != STREAM and await is_input_of(cluster, job, Path(target.name)):
            raise usage(f"writing to {output} would overwrite the input of job {job}: name another file")
        async with _writing(cluster, known.job, target, keep) as write:
            info = await _wait(cluster, job)
            if _has_results(info):
                await write()
        return info

    info = work(body)
    written = target.name if _has_results(info) else None
    result(_finished_result(info, written, seconds_since(began)), lambda: _show_job(info, written, table))
    _check(info)


async def _print_results(cluster: Cluster, job: str, *, as_array: bool) -> FinishedJob | datasets.FinishedRun:
    if (known := await cluster.job(job)).dataset is not None:
        return await datasets.follow(cluster, known.job)
    stdout = sys.stdout.buffer
    if as_array:
        before = b"["
        why = WaitReason()
        async with aclosing(cluster.result_lines(job, lambda info: _report(why, info))) as lines:
            async for line in lines:
                stdout.write(before + line.rstrip(b"\n"))
                before = b",\n"
        stdout.write(b"]\n" if before != b"[" else b"[]\n")
    else:
        await _copy_results(cluster, job, stdout)
    stdout.flush()
    return await cluster.wait(job, check=False)


COMMANDS = [infer, jobs, results, cancel, forget, retention]
