"""The commands for schedules."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Unpack

import click

from idunno.cli.common import render
from idunno.cli.common.job_summary import retain_option
from idunno.cli.common.options import BATCH, MODEL, TEXT, Section, group, stated
from idunno.cli.common.running import note, result, work
from idunno.cli.common.table_options import column_option, formulas_option, keep_options, names_option, param_option
from idunno.features.datasets import cli as datasets

if TYPE_CHECKING:
    from idunno.features.schedules.api import ScheduleInfo


class ScheduleOptions(datasets.JobOptions):
    """The arguments and options of `schedule add`; None: not given."""

    model: str
    data: str
    output: str
    cron: str
    time_zone: str | None
    format: str | None


@group("schedule", section=Section.JOBS, brief="recurring dataset jobs", example="idunno schedule ls")
def schedule() -> None:
    """Manage schedules: dataset jobs that the cluster starts at set times."""


@schedule.command("add", example="idunno schedule add nightly churn sdfs:in/ -o sdfs:out/ --cron '0 2 * * *'")
@click.argument("name", type=TEXT)
@click.argument("model", type=MODEL)
@click.argument("data", type=TEXT, metavar="INPUT")
@click.option("-o", "--output", type=TEXT, required=True, metavar="URL/", help="The folder for the results.")
@click.option(
    "--cron",
    type=TEXT,
    required=True,
    metavar="LINE",
    help="When it runs: 'MINUTE HOUR DAY MONTH WEEKDAY', or a name such as @daily.",
)
@click.option("--timezone", "time_zone", type=TEXT, metavar="ZONE", help="Such as Europe/Berlin. [default: UTC]")
@click.option(
    "--format", type=click.Choice(["parquet", "csv", "jsonl", "delta"]), help="Of the results. [default: parquet]"
)
@click.option("--batch-size", type=BATCH, metavar="B", help="Rows per task. [default: chosen by their cost]")
@keep_options
@column_option
@names_option
@param_option
@formulas_option
@retain_option
@datasets.dataset_options
def add(name: str, no_escape_formulas: bool, **options: Unpack[ScheduleOptions]) -> None:
    """Create or update the schedule NAME, which passes INPUT through MODEL as `idunno infer` does.

    It runs with the rights of whoever changed it last, and with the serving version. Runs never
    overlap, and missed ones are made up once. See `idunno docs datasets`.
    """
    _say(work(lambda cluster: cluster.add_schedule(name, escape_formulas=not no_escape_formulas, **stated(options))))


@schedule.command("ls", example="idunno schedule ls")
def ls() -> None:
    """List your schedules with their last and next runs. Admins see all."""
    schedules = work(lambda cluster: cluster.schedules())
    result(schedules, lambda: _show(schedules))


@schedule.command("run", example="idunno schedule run nightly")
@click.argument("name", type=TEXT)
@click.option("--no-wait", is_flag=True, help="Start the run, and do not wait for it.")
def run(name: str, no_wait: bool) -> None:
    """Run the schedule NAME now."""
    datasets.run(lambda cluster: cluster.run_schedule(name), no_wait=no_wait)


@schedule.command("pause", example="idunno schedule pause nightly")
@click.argument("name", type=TEXT)
def pause(name: str) -> None:
    """Start no runs of the schedule NAME until it is resumed. A run in progress goes on."""
    _say(work(lambda cluster: cluster.pause_schedule(name)))


@schedule.command("resume", example="idunno schedule resume nightly")
@click.argument("name", type=TEXT)
def resume(name: str) -> None:
    """Continue the schedule NAME. This also lets the model of its present owner see the input."""
    _say(work(lambda cluster: cluster.resume_schedule(name)))


@schedule.command("accept", example="idunno schedule accept nightly")
@click.argument("name", type=TEXT)
def accept(name: str) -> None:
    """Let the schedule NAME run as you, with your locations, after a transfer or a share."""
    _say(work(lambda cluster: cluster.accept_schedule(name)))


@schedule.command("rm", example="idunno schedule rm nightly")
@click.argument("name", type=TEXT)
def rm(name: str) -> None:
    """Remove the schedule NAME. Its output stays, and a run in progress goes on."""
    work(lambda cluster: cluster.remove_schedule(name))
    result({"name": name}, f"{name} removed")


def _say(info: ScheduleInfo) -> None:
    state = f"runs next at {_minute(info.next_run)}" if info.next_run else f"is {info.state}"
    result(info, f"{info.name} {state}")
    if info.runs_as not in ("", info.owner):
        note(f"it belongs to {info.owner}, and runs as {info.runs_as}")
    if info.reason:
        note(info.reason)


def _minute(time: str | None) -> str | None:
    return time and f"{time[:16]}Z"


def _show(schedules: Sequence[ScheduleInfo]) -> None:
    columns: list[render.Column[ScheduleInfo]] = [
        "name",
        "owner",
        ("runs as", lambda info: info.runs_as),
        ("model", lambda info: info.dataset.model),
        ("output", lambda info: info.dataset.output),
        ("cron", lambda info: f"{info.cron} {info.time_zone}"),
        "state",
        ("next run", lambda info: _minute(info.next_run)),
        ("last run", lambda info: _minute(info.last_run)),
        ("result", lambda info: info.last_state or None),
        ("errors", lambda info: info.last_row_errors),
        ("job", lambda info: info.job or None),
        ("reason", lambda info: info.reason or info.last_error),
    ]
    spare = ["reason", "output", "last run", "cron", "runs as", "model", "owner", "job"]
    render.table_of(schedules, *columns, ids=("job", "reason"), spare=spare, reason="reason")
    for info in schedules:
        for one in info.last_notes:
            note(f"{info.name}: {datasets.note_line(one)}")


COMMANDS = (schedule,)
