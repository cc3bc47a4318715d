# `idunno track` and `idunno feedback`, and the accuracy section of `idunno models NAME`.
from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, TypedDict, Unpack

import click

from idunno.base.errors import PermissionDenied
from idunno.cli.common import render
from idunno.cli.common.options import LOCAL, MODEL, TEXT, Count, Section, command, repeated, stated
from idunno.cli.common.running import note, result, usage, work

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.accuracy.api import Accuracy, AccuracyDay, Feedback

DAYS_SHOWN: Final = 14
"""Lines, each for one day and version. `--json` has all."""


class TrackOptions(TypedDict):
    """The options of `track`; None: not given."""

    days: int | None
    megabytes: int | None
    output_name: str | None
    threshold: float | None


@command("track", section=Section.MODELS, brief="keep predictions", example="idunno track churn classification")
@click.argument("model", type=MODEL)
@click.argument("task", type=click.Choice(["classification", "regression", "off"]))
@click.option("--days", type=Count(min=1), metavar="N", help="Keep predictions for N days. [default: 30]")
@click.option("--megabytes", type=Count(min=1), metavar="N", help="Beyond N MB, the oldest expire. [default: 256]")
@click.option("--output-name", type=TEXT, metavar="NAME", help="The output to compare, if the model has several.")
@click.option("--threshold", type=float, metavar="X", help="A score of X or more is class 1, and a lower one class 0.")
def track(model: str, task: str, **options: Unpack[TrackOptions]) -> None:
    """Keep the predictions of MODEL from now on, so that `idunno feedback` can compare them with
    true labels. MODEL may be an application, written app:NAME if a model has its name too.

    Running it again replaces the settings. `off` deletes the predictions and the accuracy.
    """
    given = stated(options)
    if task == "off":
        if given:
            raise usage(f"--{next(iter(given))} does not apply to `off`: omit it")
        work(lambda cluster: cluster.untrack(model))
        result({"model": model}, f"{model} keeps no predictions")
        return
    found = work(lambda cluster: cluster.track(model, task, **given))
    if work(lambda cluster: _is_hidden_model(cluster, model)):
        note(f"this tracks the model {model}, wherever it is called; the application of that name is app:{model}")
    kept = f"{render.counted(found.days, 'day')}, in at most {found.megabytes} MB"
    result(found, f"{model} keeps its predictions for {kept}; give labels with `idunno feedback`")


async def _is_hidden_model(cluster: Cluster, name: str) -> bool:
    has_application = any(not one.trial for one in await cluster.applications(name))
    return has_application and any(info.model == name for info in await cluster.models())


@command("feedback", section=Section.MODELS, brief="give true labels", example="idunno feedback churn labels.csv")
@click.argument("model", type=MODEL)
@click.argument("file", type=LOCAL)
@click.option("--column", type=TEXT, metavar="NAME", help="The column with the labels. [default: label]")
@repeated("--key", metavar="COL", help="A kept column that identifies a row; repeatable.")
@click.option("--job", type=TEXT, metavar="JOB", help="The job, if several have kept the key.")
@click.option("--new-classes", is_flag=True, help="Count a class that the model does not have as a mistake.")
@click.pass_context
def feedback(
    ctx: click.Context,
    /,
    model: str,
    file: str,
    column: str | None,
    key: tuple[str, ...],
    job: str | None,
    new_classes: bool,
) -> None:
    """Compare predictions of MODEL with the true labels in FILE, a table; `-` reads standard input.

    FILE has the column `request`, with the ids of responses, and `row` if a request had several.
    Or it has the key that a job has kept with `idunno infer --keep`. A later label replaces an
    earlier one. The exit code is 1 if no label matches a prediction.
    """

    async def body(cluster: Cluster) -> tuple[Feedback, Accuracy]:
        labels = sys.stdin.buffer if file == "-" else file
        found = await cluster.feedback(
            model, labels, column=column or "", key=key, job=job or "", new_classes=new_classes
        )
        return found, await cluster.accuracy(model)

    found, accuracy = work(body)
    if found.note:
        note(found.note)
    result(found, "\n".join(map(render.printable, (*_counts(found), *lines(accuracy)))))
    if not found.matched:
        ctx.exit(1)


def _counts(found: Feedback) -> Iterator[str]:
    yield f"{render.counted(found.matched, 'label')} stored{found.job and f' for job {found.job[:8]}'}"
    examples = f", such as {', '.join(map(repr, found.unknown_ids[:3]))}" if found.unknown_ids else ""
    for count, why in (
        (found.unknown, f"with an unknown or expired {'key' if found.job else 'id'}{examples}"),
        (found.empty, "without a label"),
        (found.repeated, "replaced by a later row"),
    ):
        if count:
            yield f"  skipped {render.counted(count, 'row')} {why}"
    if found.unanswered:
        yield f"  the model had no prediction for {render.counted(found.unanswered, 'more row')}, which counts against it"


async def if_allowed(cluster: Cluster, model: str) -> Accuracy | None:
    """None if the model is not tracked, or the caller lacks permission."""
    try:
        found = await cluster.accuracy(model)
    except PermissionDenied:
        return None
    return found if found.task else None


def lines(accuracy: Accuracy | None) -> Iterator[str]:
    if accuracy is None or (tracking := accuracy.tracking) is None:
        return
    is_regression = tracking.task == "regression"
    kept = f"{render.counted(tracking.days, 'day')}, {render.size(accuracy.stored_bytes)} of {tracking.megabytes} MB"
    yield f"{'error' if is_regression else 'accuracy'} (days in UTC; predictions are kept for {kept})"
    if not accuracy.days:
        yield f"  no labels yet: give them with `idunno feedback {accuracy.model} FILE`"
    for day in accuracy.days[:DAYS_SHOWN]:
        version = f" version {day.version}" if day.version else ""
        yield f"  {day.day}{version}, {render.counted(day.rows, 'label')}: {_score(day, is_regression)}"
    if (more := len(accuracy.days) - DAYS_SHOWN) > 0:
        yield f"  and {more} more, which --json has"


def _score(day: AccuracyDay, is_regression: bool) -> str:
    if not is_regression:
        return f"{day.accuracy:.2%} correct"
    errors = f"MAE {day.mae:.5g}, RMSE {day.rmse:.5g}" if day.rows else "no error to measure"
    return errors + (f"; {day.unanswered:,} more had no prediction" if day.unanswered else "")


COMMANDS = (track, feedback)
