"""What `infer`, `results` and `schedule` do for dataset jobs: options, progress and summary."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypedDict

import click

from idunno.base.errors import ModelFailed, PermissionDenied
from idunno.cli.common import render
from idunno.cli.common.job_summary import job_result, keeps_running, show_submitted
from idunno.cli.common.options import DATASET_HELP, repeated, together
from idunno.cli.common.running import note, result, seconds_since, usage, work
from idunno.cli.common.wait_reason import WaitReason

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.jobs.datasets.spec import DatasetNote, DatasetReport
    from idunno.scheduler.api.calls import JobInfo

QUIET_S: Final = 5.0
"""Planning takes a few seconds, which is no reason for a line in a script's log."""
RATE_POLLS: Final = 60
"""The rate is that of so many polls: a minute at least, which covers the longest splits."""


def _schema(context: click.Context, option: click.Parameter, given: Sequence[str]) -> dict[str, str]:
    """Each is a line of CSV, as for --keep. The cluster checks the types."""
    import csv

    types: dict[str, str] = {}
    for entry in (entry for row in csv.reader(given, skipinitialspace=True) for entry in row):
        name, _, kind = entry.rpartition("=")
        if not name or not kind:
            raise click.BadParameter(f"write NAME=TYPE, not {entry[:80]!r}")
        if name in types:
            raise click.BadParameter(f"{name} is given twice")
        types[name] = kind
    return types


dataset_options: Final = together(
    click.option("--max-errors", metavar="N|P%", help="Succeed with up to so many failed rows. [default: 0]"),
    repeated("--include", metavar="GLOB", help="Dataset: read only these files, as in 'train-*.parquet'."),
    repeated("--exclude", metavar="GLOB", help="Dataset: skip these files or folders."),
    repeated("--where", metavar="CONDITION", help="Dataset: score only these partitions, as in 'day>=2026-01-01'."),
    click.option("--keep-history", is_flag=True, help="Dataset: leave the results of earlier model versions."),
    repeated(
        "--schema",
        callback=_schema,
        metavar="NAME=TYPE[,..]",
        help="Dataset: the types of columns, keys and outputs: bool, int64, float64, string, date, TYPE[] or TYPE[N].",
    ),
    click.option("--per-file", is_flag=True, help="Dataset: give the model each file as a whole."),
    click.option("--all", is_flag=True, help="Dataset: also score the files that have not changed."),
    click.option("--retry-errors", is_flag=True, help="Dataset: score rows with errors again."),
    click.option(
        "--check-paths", is_flag=True, help="Dataset: also score parts whose --column names a file that has changed."
    ),
    click.option(
        "--delete/--no-delete",
        default=None,
        help="Dataset: delete or keep the results of input files that are gone. [default: refuse]",
    ),
    click.option(
        "--share-results", is_flag=True, help="Dataset: allow an output that more users can read than the input."
    ),
)
"""Adds --max-errors, and the options that only dataset jobs have: arguments of `Cluster.infer`."""


class JobOptions(TypedDict):
    """The options that `infer` and `schedule add` share, with those of `dataset_options`."""

    batch_size: int | None
    keep: list[str]
    keep_all: bool
    drop: list[str]
    column: str
    names: list[str]
    params: dict[str, Any]
    retain: float | None
    include: tuple[str, ...]
    exclude: tuple[str, ...]
    where: tuple[str, ...]
    keep_history: bool
    schema: dict[str, str]
    per_file: bool
    all: bool
    retry_errors: bool
    check_paths: bool
    max_errors: str | None
    delete: bool | None
    share_results: bool


def refuse_options() -> None:
    """For an ordinary job. Raises UsageError if one of these options was given."""
    context = click.get_current_context()
    for option in context.command.params:
        is_given = context.get_parameter_source(option.name or "") is click.core.ParameterSource.COMMANDLINE
        if is_given and isinstance(option, click.Option) and (option.help or "").startswith(DATASET_HELP):
            from idunno.features.datasets.client import FOLDERS

            raise usage(
                f"{'/'.join(option.opts + option.secondary_opts)} is only for dataset jobs: give --output {FOLDERS}"
            )


class FinishedRun(NamedTuple):
    info: JobInfo
    report: DatasetReport | None  # None: the user may see the job, but not its files


def run(start: Callable[[Cluster], Awaitable[JobInfo]], *, no_wait: bool) -> None:
    """The body of a command that starts a run."""
    began = time.monotonic()

    async def finished(cluster: Cluster) -> FinishedRun:
        info = await start(cluster)
        note(f"job {info.job}")
        return await follow(cluster, info.job)

    if no_wait:
        info = work(start)
        result(_document(info, None, began), lambda: show_submitted(info))
    else:
        conclude(work(finished), began)


async def follow(cluster: Cluster, job: str) -> FinishedRun:
    from asyncio import CancelledError

    try:
        with render.bar(f"job {job[:8]}", with_counts=False) as bar:
            info = await cluster.wait(job, Progress(bar).update, check=False)
    except CancelledError:
        note(keeps_running(job))
        raise
    try:
        return FinishedRun(info, await cluster.report(job))
    except PermissionDenied as error:
        note(f"its files are not shown: {error}")
        return FinishedRun(info, None)


class Progress:
    """Shows files, rows, rate and time left below the bar. Without one, only why the run stands."""

    def __init__(self, bar: render.Bar | None) -> None:
        self._bar = bar
        self._why = WaitReason()
        self._polls: deque[JobInfo] = deque(maxlen=RATE_POLLS)

    def update(self, info: JobInfo) -> None:
        if self._bar is None:
            goes_on = info.tasks.waiting > 0 or info.finished is not None or info.seconds < QUIET_S
            self._why.update((info.state, info.done), "" if goes_on else info.reason)
            return
        stands = not self._polls or self._polls[-1].done == info.done
        if not info.done and (info.state == "planning" or not info.tasks.waiting):
            self._polls.clear()  # the time before the first split does not count
        self._polls.append(info)
        self._bar(info.done, info.queries)
        lines = [self._numbers(info), render.printable(info.reason) if stands else ""]
        self._bar.below("\n".join(filter(None, lines)))

    def _numbers(self, info: JobInfo) -> str:
        if info.dataset is None or info.state == "planning":
            return ""
        text = f"{info.dataset.files_done:,}/{info.dataset.files:,} files, {info.done:,}/~{info.queries:,} rows"
        if info.errors:
            text += f" ({info.errors:,} failed)"
        first = self._polls[0]
        if info.done > first.done and info.seconds > first.seconds:
            rate = (info.done - first.done) / (info.seconds - first.seconds)
            left = timedelta(seconds=round(max(0, info.queries - info.done) / rate))
            text += f", {rate:,.{0 if rate >= 10 else 2}f} rows/s, {left} left"
        return text


def conclude(finished: FinishedRun, began: float) -> None:
    """Print what the run has done. Raises ModelFailed unless it has succeeded."""
    info, report = finished
    document = _document(info, report, began) | {"note": info.note, "reason": info.reason}
    lines = _summary(info, report)
    result(document, lambda: click.echo("\n".join(map(render.printable, lines)), nl=bool(lines)))
    _show_notes(info, report.notes if report else [])
    if info.state != "success":
        raise ModelFailed(f"job {info.job} {info.state}: {info.reason or 'no reason was given'}")


def _show_notes(info: JobInfo, of_splits: Sequence[DatasetNote]) -> None:
    """The job's own note is about the listing and the sample, which the splits may repeat."""
    from idunno.jobs.datasets.notes import cause_of, sentences

    causes = {one.cause for one in of_splits}
    if own := [sentence for sentence in sentences(info.note) if cause_of(sentence) not in causes]:
        note("; ".join(own))
    for one in of_splits:
        note(note_line(one))


def note_line(one: DatasetNote) -> str:
    return render.printable(f"{'warning' if one.is_warning else 'note'}: {one}")


def _document(info: JobInfo, report: DatasetReport | None, began: float) -> dict[str, Any]:
    assert info.dataset is not None
    fields = job_result(info, info.dataset.output, seconds_since(began))
    return fields | {"failed": info.errors, "dataset": info.dataset, "report": report}


def _summary(info: JobInfo, report: DatasetReport | None) -> list[str]:
    assert info.dataset is not None
    output = info.dataset.output
    has_succeeded = info.state == "success"
    if info.dataset.dry_run:
        return _dry_run(report, output) if has_succeeded and report is not None else []
    rows = f"about {info.queries}" if info.queries > info.done and not has_succeeded else info.done
    facts = [f"{info.done - info.errors} of {rows} rows succeeded"] if info.done else []
    # The report of a run that ended before its commit has only what was planned.
    if report is not None and (has_succeeded or report.failed or report.row_errors):
        files = f"{render.counted(report.scored, 'file')} scored, {report.unchanged} unchanged"
        files += f", {report.failed} failed" if report.failed else ""
        files += f", {render.counted(report.deleted, 'part')} deleted" if report.deleted else ""
        facts.insert(0, files)
    if has_succeeded:
        facts.append(f"results in {output}")
    else:
        facts.append(f"incomplete results in {output}" if facts else f"no new results in {output}")
    return [f"job {info.job}: {'; '.join(facts)}", *(_failed(report) if report is not None else ())]


def _dry_run(report: DatasetReport, output: str) -> list[str]:
    files, parts = render.counted(report.scored, "file"), render.counted(report.deleted, "part")
    return [
        *_listed("score", report.scored_files, report.scored),
        *_listed("delete", report.deleted_parts, report.deleted),
        *_failed(report),
        f"dry run: {files} to score, {report.unchanged} unchanged, {parts} to delete in {output}",
    ]


def _failed(report: DatasetReport) -> list[str]:
    return _listed("failed", [f"{failed.file}: {failed.error}" for failed in report.failed_files], report.failed)


def _listed(label: str, first: Sequence[str], count: int) -> list[str]:
    more = [f"... and {count - len(first)} more"] if count > len(first) else []
    return [f"{label}  {text}" for text in (*first, *more)]
