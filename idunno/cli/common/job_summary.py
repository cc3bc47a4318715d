"""What commands print alike for ordinary jobs and dataset jobs."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

import click

from idunno.cli.common.options import Age
from idunno.cli.common.running import note

if TYPE_CHECKING:
    from idunno.scheduler.api.calls import JobInfo


retain_option: Final[Callable[[Any], Any]] = click.option(
    "--retain",
    type=Age(),
    metavar="TIME",
    help="Keep the finished job this long, e.g. 7d. [default: see `idunno retention`]",
)


def job_result(info: JobInfo, output: str | None, seconds: float) -> dict[str, Any]:
    """The fields for --json. A row has failed if it has an error, or no output in a finished
    job."""
    tasks = info.tasks
    succeeded = info.done - info.errors
    finished = info.state in ("success", "failed", "cancelled")
    return {
        "job": info.job,
        "model": info.model,
        "queries": info.queries,
        "tasks": tasks.ready + tasks.waiting + tasks.success + tasks.failed,
        "succeeded": succeeded,
        "failed": info.queries - succeeded if finished else info.errors,
        "seconds": seconds,
        "output": output,
        "state": info.state,
    }


def show_submitted(info: JobInfo) -> None:
    click.echo(info.job)
    note(f"job {info.job} is {info.state}: `idunno results {info.job}` waits for its results")


def keeps_running(job: str) -> str:
    return f"job {job} keeps running: `idunno results {job}` waits for it, `idunno cancel {job}` stops it"
