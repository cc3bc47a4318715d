# Commands for applications and rollouts, and for the cluster file that declares them.
from __future__ import annotations

import json
import math
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from idunno.cli.common import owners, render
from idunno.cli.common.deployed import show_deployed
from idunno.cli.common.options import (
    LOCAL,
    MODEL,
    TEXT,
    Duration,
    Section,
    command,
    group,
    repeated,
    settings,
)
from idunno.cli.common.running import confirm, note, protect_inputs, result, usage, work
from idunno.features.canary.cli import NO_RULE, check_rule

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.client.declarations.steps import Change
    from idunno.scheduler.api.applications import Application, ApplicationStats, Stage, Variant, VariantStats

SIGNS = {"add": "+", "change": "~", "remove": "-"}


@group("app", section=Section.MODELS, brief="pipelines and splits", example="idunno app ls")
def app() -> None:
    """Manage applications: named pipelines, traffic splits and latency SLOs over models.

    This is not for web apps. Serve a FastAPI, Flask or Django app with `idunno deploy`, and list it
    with `idunno models`.
    """


@app.command("ls", example="idunno app ls")
def app_ls() -> None:
    """List the applications, and the models that have a canary or shadow version."""
    rows = work(lambda cluster: cluster.applications())
    cells = [(one.name, _stages(one), _settings(one), one.owner, one.reason) for one in rows]
    columns = ["name", "stages", "settings", "owner", "reason"]
    result(rows, lambda: render.table(columns, cells, spare=("reason", "settings", "owner"), reason="reason"))
    if not rows:
        note("there is no pipeline or traffic split; `idunno models` lists web apps and models")


@app.command("show", example="idunno app show reader")
@click.argument("name", type=MODEL)
def app_show(name: str) -> None:
    """Show the application NAME, or the rollout of the model NAME: the requests that each variant
    served, how often the outputs of a canary or shadow differed, and an application's accuracy."""
    show_application(name)


def show_application(name: str) -> None:
    import msgspec

    from idunno.base.ids import APPLICATION_PREFIX
    from idunno.features.accuracy import cli as accuracy

    async def body(cluster: Cluster) -> list[tuple[Application, ApplicationStats]]:
        found = await cluster.applications(name) or [await cluster.application(name)]
        return [(one, await cluster.application_stats(one)) for one in found]

    found = work(body)
    documents = [msgspec.to_builtins(one) | {"figures": stats} for one, stats in found]
    scores = None
    if found[0][0].tracked:
        scores = work(lambda cluster: accuracy.if_allowed(cluster, APPLICATION_PREFIX + name))
    documents[0]["accuracy"] = scores and scores.document()

    def show() -> None:
        for one, stats in found:
            _show(one, stats)
            for line in accuracy.lines(None if one.trial else scores):
                click.echo(render.printable(line))

    result(documents[0] | ({"model_trial": documents[1]} if len(found) > 1 else {}), show)


@app.command("set", example="idunno app set reader scale digits@1=90,digits@2=10 --latency-ms 20 --default 0")
@click.argument("name", type=MODEL)
@click.argument("stages", nargs=-1, required=True, type=TEXT, metavar="STAGE...")
@click.option(
    "--latency-ms",
    type=click.FloatRange(min=0.001),
    metavar="MS",
    help="The latency SLO: respond within this many milliseconds.",
)
@click.option(
    "--default", type=TEXT, metavar="VALUE", help="The output if the models are late or unavailable: JSON or a string."
)
@click.option(
    "--input-type",
    type=click.Choice(["bytes", "integers", "floats", "doubles", "strings"]),
    help="Reject requests of any other input type.",
)
@click.option("--cache", type=Duration(), metavar="T", help="Cache the response to identical requests for this long.")
@click.option("--durable", is_flag=True, help="Store each request, so that it survives node failures.")
@repeated("--label", "labels", metavar="KEY=TEXT", help="Attach a label of your own; may be repeated.")
def app_set(
    name: str,
    default: str | None,
    cache: float | None,
    labels: tuple[str, ...],
    stages: tuple[str, ...],
    latency_ms: float | None,
    input_type: str | None,
    durable: bool,
) -> None:
    """Create or replace the application NAME. The output of each STAGE is the input of the next.

    \b
    digits                   the serving version
    digits@1=90,digits@2=10  a weighted traffic split
    digits,new=shadow        new also gets each request, for comparison
    forest+boost             both models, their outputs as one object
    vote:forest,boost,svm    the class that most models predict
    mean:forest=2,boost=1    the weighted mean of numbers or probabilities
    cat:cats,else:others     routed by the previous stage's output
    animals/label            only this field of the output
    """

    async def body(cluster: Cluster) -> tuple[bool, Application]:
        awaited = {model for one in await cluster.applications(name) for model in one.awaited}
        labelled = dict(label.partition("=")[::2] for label in labels)
        changed = await cluster.set_application(
            name,
            stages,
            default=_value(default),
            cache_s=math.ceil(cache or 0),
            labels=labelled,
            latency_ms=latency_ms or 0.0,
            input_type=input_type or "",
            durable=durable,
        )
        models, made = {info.model: info for info in await cluster.models()}, await cluster.application(name)
        if name in models:
            note(
                f"predictions of {name} now go to the application; jobs and /v2 still use the model {name}, and "
                f"`idunno infer app:{name}` runs the application"
            )
        for model in sorted(awaited.intersection(models, (variant.model for variant in made.variants()))):
            note(f"{name} now calls the {model} of {models[model].owner}, which took the name of an undeployed model")
        return changed, made

    changed, made = work(body)
    if made.reason:
        note(made.reason)
    result(made, render.printable(f"{name}{'' if changed else ' is unchanged'}: {_stages(made)}"))


@app.command("rm", example="idunno app rm reader")
@click.argument("name", type=MODEL)
def app_rm(name: str) -> None:
    """Remove the application NAME, with its accuracy. Its models stay deployed."""

    async def body(cluster: Cluster) -> None:
        if (await cluster.application(name)).trial:
            raise usage(f"{name} is a model with a rollout in progress: `idunno rollback {name}` aborts it")
        await cluster.remove_application(name, told=note)

    work(body)
    result({"name": name}, f"{name} removed")


@command("promote", section=Section.MODELS, brief="finish a rollout", example="idunno promote digits")
@click.argument("name", type=MODEL)
@click.option(
    "--canary", type=click.IntRange(1, 99), metavar="PERCENT", help="Only change its share of the requests to PERCENT."
)
@click.option(
    "--rule",
    type=TEXT,
    callback=check_rule,
    metavar="RULE",
    help="Do not promote it now: let the cluster promote or roll it back. RULE says how much worse it may be, such as "
    "errors=1%,latency=50%,accuracy=2%,time=10m; none removes the rule.",
)
@click.option("--yes", is_flag=True, help="Confirm a version that fails recent rows, or whose vectors do not match.")
def promote(name: str, canary: int | None, rule: str | None, yes: bool) -> None:
    """Make the canary or shadow version of the model NAME the serving version. `idunno rollback
    NAME` aborts the rollout instead."""
    began = time.monotonic()
    if rule is not None:
        given = None if rule == NO_RULE else rule
        work(lambda cluster: cluster.set_rule(name, given, yes=yes))
        line = f"the rollout of {name} has " + (f"the rule {rule}: see `idunno models {name}`" if given else "no rule")
        if not canary:
            result({"model": name, "rule": given}, line)
            return
        note(line)
    info = work(lambda cluster: cluster.promote(name, canary or 100, yes=yes))
    if canary:
        note(f"version {info.version} is a canary with {canary} % of the requests")
    show_deployed(info, began)


@command("apply", section=Section.MODELS, brief="apply a TOML file", example="idunno apply cluster.toml")
@click.argument("file", type=LOCAL)
@click.option("--prune", is_flag=True, help="Also remove what you own and FILE does not name.")
@click.option("--yes", is_flag=True, help="Confirm pruning, and all that `deploy --yes` confirms.")
@click.option("--dry-run", is_flag=True, help="Only print the changes.")
@owners.KEEP_OWNER
def apply(file: str, prune: bool, yes: bool, dry_run: bool, keep_owner: bool) -> None:
    """Change the models, applications, streams, locations and schedules to match the TOML file
    FILE, and print the changes. `idunno export` writes such a file.

    A model from MLflow, or with canary or strict, is not deployed again while it is in a rollout or
    after it was rolled back. So this can run from cron: see `idunno docs mlflow`.
    """
    say = note if settings().json else click.echo
    unchanged: list[str] = []

    def told(line: str) -> None:
        unchanged.append(line)
        say(render.printable(f"= {line}"))

    def agreed(changes: list[Change]) -> bool:
        for one in changes:
            say(render.printable(f"{SIGNS[one.action]} {one.kind} {one.name}{one.what and f': {one.what}'}"))
        removed = sum(one.action == "remove" for one in changes)
        confirm(f"permanently remove the {removed} marked with -", yes=yes or dry_run or not removed)
        return True

    changes = work(
        lambda cluster: cluster.apply(
            file, prune=prune, dry_run=dry_run, keep_owner=keep_owner, yes=yes, agreed=agreed, told=told
        )
    )
    done = f"{render.counted(len(changes), 'change')} {'to make' if dry_run else 'made'}"
    document = {"changes": changes, "applied": not dry_run} | ({"unchanged": unchanged} if unchanged else {})
    result(document, done if changes else "nothing to change")


@command("export", section=Section.MODELS, brief="export as a TOML file", example="idunno export > cluster.toml")
@click.argument("file", type=LOCAL, required=False)
@click.option("--models", type=LOCAL, metavar="DIR", help="Fetch the models' files into DIR, for another cluster.")
def export(file: str | None, models: str | None) -> None:
    """Print all models, applications, streams, locations and schedules as TOML, or write them to
    FILE, for `idunno apply`. Comments at the end name what it cannot declare, such as owners and
    drift references.

    This is not a backup, and does not convert a model. For a backup, use `idunno snapshot`.
    """
    import tomllib

    from idunno.client.declarations.omissions import BROKEN, OMITTED, RENUMBERED

    if file is not None:
        protect_inputs(Path(file))
    text = work(lambda cluster: cluster.export(file, models=models))
    if RENUMBERED in text:
        note("applications that name versions by number are only comments: see the end of the file")
    if BROKEN in text:
        note("schedules and applications that lack a model are only comments: see the end of the file")
    if OMITTED in text and (file or models):
        note("owners, and what else the file cannot declare, are named in comments at its end")
    result(tomllib.loads(text), lambda: click.echo(f"{file} written\n" if file else text, nl=False))


def _value(text: str | None) -> Any:
    if text is None:
        return None
    try:
        value = json.loads(text)
    except ValueError:
        return text
    if value is None:
        raise usage("--default null is the same as no default: choose another value")
    return value


def _stages(application: Application) -> str:
    from idunno.client.serving.stage_notation import stage_text

    return " > ".join(map(stage_text, application.stages)) or "no model"


def _settings(application: Application) -> str:
    from idunno.base.toml_writer import toml_value
    from idunno.client.declarations.cluster_file import application_fields

    if application.trial:
        return "rollout"
    fields = application_fields(application)
    return ", ".join(f"{key} = {toml_value(value)}" for key, value in fields.items() if key not in ("stages", "labels"))


def _show(application: Application, stats: ApplicationStats) -> None:
    from idunno.scheduler.api.applications import VariantStats

    labels = ", ".join(f"{key} = {text}" for key, text in application.labels.items())
    lines = [f"{application.name}: {_stages(application)}", _settings(application), labels, application.reason]
    lines.append(f"{stats.answered} served, {stats.defaults} of them by the default; {stats.failed} failed")
    click.echo("\n".join(render.printable(line) for line in lines if line))
    counted = {(one.stage, one.model, one.version): one for one in stats.variants}
    rows = []
    for number, stage in enumerate(application.stages, 1):
        for variant in stage.variants:
            key = number, variant.model, variant.version
            rows.append(_row(variant, counted.get(key) or VariantStats(*key), stage))
    columns = ["stage", "variant", "gets", "served", "failed", "skipped", "mean ms"]
    columns += ["compared", "different", "deviating"] if any(one.compared for one in stats.variants) else []
    if rows:
        render.table(columns, [row[: len(columns)] for row in rows])
    if stats.unreachable:
        note(f"the statistics of {', '.join(stats.unreachable)} are missing")
    if application.trial:
        note(
            f"`idunno promote {application.name}` completes the rollout, `idunno rollback {application.name}` aborts it"
        )


def _row(variant: Variant, one: VariantStats, stage: Stage) -> tuple[object, ...]:
    gets = {"split": f"weight {variant.weight}", "choose": variant.when or "else"}.get(stage.mode, "all")
    if stage.weights:
        gets += f", weight {stage.weights[stage.variants.index(variant)]:g}"
    mean_ms = round(1000 * one.seconds / one.answered, 2) if one.answered else None
    counts = one.answered, one.failed, one.skipped, mean_ms, one.compared, one.different, one.deviating
    return one.stage, str(variant), "shadow" if variant.shadow else gets, *counts


COMMANDS = [promote, app, apply, export]
