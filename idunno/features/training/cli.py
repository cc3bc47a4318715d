# The commands that train a model on a worker.
from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING

import click

from idunno.cli.common import owners, render
from idunno.cli.common.options import LOCAL, MODEL, TEXT, Duration, Section, command, settings
from idunno.cli.common.running import note, result, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.training.api import TrainingInfo
    from idunno.scheduler.api.calls import JobInfo


@command(
    "train",
    section=Section.JOBS,
    brief="train on a worker",
    example="idunno train iris --script train.py --requirements requirements.txt --data iris.csv",
)
@click.argument("name", type=MODEL)
@click.argument("more", type=LOCAL, nargs=-1, metavar="")
@click.option("--script", type=LOCAL, required=True, metavar="F", help="The Python file to run.")
@click.option(
    "--requirements",
    type=LOCAL,
    metavar="F",
    help="A requirements.txt for the script. [default: the worker's packages]",
)
@click.option(
    "--python", default="", metavar="X.Y", help="The Python for the script and the model. [default: as in deploy]"
)
@click.option("--data", type=LOCAL, multiple=True, metavar="F...", help="Files and folders to put next to the script.")
@click.option(
    "--time-limit",
    "time_limit_s",
    type=Duration(),
    metavar="T",
    help="Stop the training after this long, e.g. 2h. [default: no limit]",
)
@click.option("--no-wait", is_flag=True, help="Print the training's id and return.")
@owners.KEEP_OWNER
@click.option(
    "--yes",
    is_flag=True,
    help="Confirm taking over another user's model, and serving a version that fails recent rows.",
)
def train(
    name: str,
    more: tuple[str, ...],
    data: tuple[str, ...],
    no_wait: bool,
    yes: bool,
    script: str,
    requirements: str | None,
    python: str,
    time_limit_s: float | None,
    keep_owner: bool,
) -> None:
    """Run a script on a worker, in the sandbox, and deploy the model that it writes as NAME.

    The script must write a file or folder called NAME, with any suffix. The training keeps running
    if this command is interrupted. NAME must not be a web app.
    """
    if more and not data:
        raise usage(f"{more[0]} belongs to no option: write --data before it")

    async def body(cluster: Cluster) -> TrainingInfo:
        with render.bar(f"{name}: sending", in_bytes=True) as sent:
            info = await cluster.train(
                name,
                script,
                data=[*data, *more],
                wait=False,
                sent=sent,
                requirements=requirements,
                python=python,
                time_limit_s=time_limit_s or 0.0,
                keep_owner=keep_owner,
                yes=yes,
            )
        if no_wait:
            return info
        note(f"to stop it: idunno cancel {info.training}")
        return await cluster.follow_training(info.training, lines=_show)

    _say(work(body))


@command("trainings", section=Section.JOBS, brief="list your trainings", example="idunno trainings")
@click.argument("training", type=TEXT, required=False)
def trainings(training: str | None) -> None:
    """List your trainings. With the id TRAINING, follow that training's output until it ends."""
    if training is not None:
        _say(work(lambda cluster: cluster.follow_training(training, lines=_show)))
        return
    found = work(lambda cluster: cluster.trainings())
    columns = ["training", "model", "state", "node", "version", "submitted", "reason"]
    rows = [[getattr(one, column) or None for column in columns] for one in found]
    result(found, lambda: render.table(columns, rows, spare=["reason", "submitted", "node"], reason="reason"))


async def trainings_as_jobs(cluster: Cluster, *, everybody: bool) -> list[JobInfo]:
    """Trainings in the form of jobs: without rows, and with their states mapped to job states."""
    from idunno.scheduler.api.calls import JobInfo, TaskCounts

    found = await cluster.trainings(own=not everybody)
    rows = []
    for one in found:
        began = datetime.fromisoformat(one.submitted)
        seconds = (
            (datetime.fromisoformat(one.finished) if one.finished else datetime.now(UTC)) - began
        ).total_seconds()
        state = one.state if one.finished else "running"
        reason = one.reason or ("" if one.finished else f"it is {one.state} on {one.node}")
        counts, times = (0, 0, 0, TaskCounts()), (one.submitted, one.finished, round(max(0.0, seconds), 3))
        rows.append(JobInfo(one.training, one.owner, one.model, state, *counts, *times, reason))
    return rows


def refuse_training(job: str) -> None:
    if job.startswith("train-"):
        raise usage(f"a training has no results, and is forgotten by itself: see `idunno trainings {job}`")


def cancel_training(training: str) -> None:
    info = work(lambda cluster: cluster.cancel_training(training))
    result(info, f"{info.training}: {info.state}")


def _show(line: str) -> None:
    click.echo(render.printable(line.expandtabs()), err=settings().json)


def _say(info: TrainingInfo) -> None:
    deployed = f"{info.model} version {info.version} is trained and deployed"
    result(info, deployed if info.state == "success" else info.training)


COMMANDS = (train, trainings)
