# Commands that manage deployed models and report on them.
from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import click

from idunno.base.errors import IdunnoError
from idunno.cli.commands.deploy import deploy
from idunno.cli.common import attention, render
from idunno.cli.common.deployed import show_deployed
from idunno.cli.common.options import ANY, BATCH, MODEL, Count, Section, command, needless_yes
from idunno.cli.common.running import confirm, note, result, usage, work
from idunno.features.life_cycle import cli as life_cycle

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.features.footprints.api import Footprint
    from idunno.scheduler.api.calls import Explanation, ModelInfo, Turns, WorkerRow

NAMES_SHOWN: Final = 8


@command("rollback", section=Section.EVERYDAY, brief="go back one version", example="idunno rollback digits")
@click.argument("name", type=MODEL)
@click.option("--to", type=Count(min=1), metavar="V", help="The version to serve. [default: the previous one]")
@needless_yes
def rollback(name: str, to: int | None) -> None:
    """Serve the previous version of the model or web app NAME again, or abort its rollout.

    A second rollback goes further back. `idunno models NAME` lists the versions.
    """
    began = time.monotonic()
    info = work(lambda cluster: cluster.rollback(name, to))
    show_deployed(info, began)


@command("restart", section=Section.MODELS, brief="restart a model", example="idunno restart digits")
@click.argument("name", type=MODEL)
@needless_yes
def restart(name: str) -> None:
    """Replace the processes of the model NAME one by one, and retry its failed workers now.

    This does not restart a node, and does not read changed code. For new code, run `idunno deploy`
    again.
    """
    nodes = work(lambda cluster: cluster.restart(name))
    result({"model": name, "nodes": nodes}, f"{name} restarted on {', '.join(nodes)}")


@command("stop", section=Section.MODELS, brief="stop a model", example="idunno stop digits")
@click.argument("name", type=MODEL, required=False, metavar="NAME")
@needless_yes
def stop(name: str | None) -> None:
    """End all processes of the model NAME, and release its GPUs, until `idunno start NAME`.

    Its versions, settings, host names and volume stay. Requests get 503, jobs wait, and deploys are
    refused. To stop a local cluster, run `idunno down`.
    """
    if name is None:
        raise usage("`stop` needs the NAME of a model: try `down` (stop a local cluster) or `cancel` (stop a job)")
    info = work(lambda cluster: cluster.stop(name, told=note))
    result(info, f"{name} is stopped until `idunno start {name}`")


@command("start", section=Section.MODELS, brief="start a stopped model", example="idunno start digits")
@click.argument("name", type=MODEL, required=False, metavar="NAME")
def start(name: str | None) -> None:
    """Start the model NAME after `idunno stop`, and wait until it serves.

    To start a local cluster, run `idunno up`.
    """
    if name is None:
        raise usage(
            "`start` needs the NAME of a model: try `up` (start a local cluster) or `deploy` (serve a model or app)"
        )
    info = work(lambda cluster: cluster.start(name))
    result(info, f"{name} version {info.version} serves")


@command("undeploy", section=Section.MODELS, brief="delete a model", example="idunno undeploy digits")
@click.argument("name", type=MODEL)
@click.option(
    "--if-unused", is_flag=True, help="Refuse if an application, a stream, a schedule or a link calls the model."
)
@click.option("--delete-volume", is_flag=True, help="Also delete its volume, with all files and copies.")
@click.option("--dry-run", is_flag=True, help="Only show what would be deleted, and what would break.")
@click.option("--yes", is_flag=True, help="Confirm it. A script needs this.")
def undeploy(name: str, if_unused: bool, delete_volume: bool, dry_run: bool, yes: bool) -> None:
    """Stop serving the model NAME, and delete all its versions, its settings, its accuracy and its
    drift references. They do not go to the trash.

    Applications, streams, schedules and links that call it break. A terminal is asked first, and
    a script needs --yes. With --yes, a model with a volume needs --delete-volume.
    """
    from idunno.client.deploy.removals import VOLUME, deleted_in_words, has_only_settings, users_in_words

    if dry_run or not yes:
        planned = work(lambda cluster: cluster.undeploy(name, if_unused=if_unused, dry_run=True))
        lines = f"this would permanently delete from {name}: {deleted_in_words(planned)}"
        lines += f"\nit would break {users}" if (users := users_in_words(planned)) else ""
        if dry_run:
            result(planned, lines)
            return
        note(lines)
        if not has_only_settings(planned):
            note("`idunno export --models DIR` keeps a copy of the serving version")
        if planned.files:
            note(f"`idunno stop {name}` and `idunno volume get {name} FOLDER --discarded` save those files")
        delete_volume = VOLUME in planned.also_deleted
        if delete_volume:
            note(f"`idunno volume get {name} FOLDER` saves the files of its volume")
        confirm(f"undeploy {name}" + ", and delete its volume (--delete-volume)" * delete_volume, yes=False)
        if_unused = not users  # the user has not agreed to break what began to use it meanwhile
    removal = work(lambda cluster: cluster.undeploy(name, if_unused=if_unused, delete_volume=delete_volume, told=note))
    result(removal, f"{name} undeployed")


@command("models", section=Section.EVERYDAY, brief="show models and apps", example="idunno models digits")
@click.argument("name", type=MODEL, required=False)
@click.option("--toml", "as_toml", is_flag=True, help="Print the signature of NAME as a model.toml.")
def models(name: str | None, as_toml: bool) -> None:
    """List the models and web apps with their states, workers, memory and disk. With NAME, show
    its URLs, versions, signature, settings, batching, canary rule, drift and accuracy, and why its
    last processes ended."""
    if name is not None:
        from idunno.cli.commands.signatures import show_signature

        show_signature(name, as_toml=as_toml)
        return
    if as_toml:
        raise usage("--toml needs a model: `idunno models NAME --toml`")
    from idunno.features.footprints import cli as footprints  # it would slow other commands

    rows, taken, lost = work(_models)
    columns: list[render.Column[ModelInfo]] = [
        "model",
        "version",
        ("state", life_cycle.state),
        ("workers", _serving),
        ("memory", lambda row: footprints.memory_cell(taken.get(row.model))),
        ("disk", lambda row: footprints.disk_cell(taken.get(row.model))),
        ("batch size", lambda row: row.batch_size or "auto"),
        "weight",
        "runtime",
        "owner",
        ("reason", life_cycle.reason),
    ]
    spare = ("reason", "runtime", "weight", "batch size", "owner", "disk", "memory")
    document = [_model_json(row) | {"footprint": taken.get(row.model)} for row in rows]
    result(document, lambda: render.table_of(rows, *columns, spare=spare, reason="reason"))
    if lost is not None:
        note("this is one node's last known state, and may be out of date")
        raise lost


async def _models(cluster: Cluster) -> tuple[list[ModelInfo], dict[str, Footprint], Exception | None]:
    from idunno.cli.common.quorum import QuorumLost, with_quorum

    try:
        rows = await with_quorum(cluster, cluster.models())
    except QuorumLost as error:
        return await cluster.models(own=True), {}, error
    return rows, await cluster.footprints(), None


def _serving(info: ModelInfo) -> list[str]:
    return [worker.node for worker in info.workers if worker.state != "failed"]


def _model_json(info: ModelInfo) -> dict[str, Any]:
    return {
        "model": info.model,
        "version": info.version,
        "state": info.state,
        "workers": _serving(info),
        "batch_size": info.batch_size,
        "weight": info.weight,
        "runtime": info.runtime,
        "reason": info.reason,
        "failures": info.failures,
        "loading": info.loading,
        "source": info.source,
        "owner": info.owner,
        "require": info.require,
        "device": info.device,
        "one_process": info.one_process,
        "gpus": info.gpus,
        "gpu_memory": info.gpu_memory,
        "replicas": info.replicas,
        **life_cycle.json_fields(info),
    }


def _describe_turns(turns: Turns, window_s: float) -> str:
    names = ", ".join(turns.models) if len(turns.models) <= NAMES_SHOWN else f"{len(turns.models)} models"
    text = f"{names} take turns in memory; these rates are over the last {window_s:.0f} s"
    if turns.fair_window_s <= 60:
        return text
    return (
        f"{text}\nwith {len(turns.models)} models that take {turns.load_s:.1f} s to load together, rates are within 20% "
        f"only over {turns.fair_window_s:.0f} s, not over every minute; more memory (model_memory in node.toml) would help"
    )


@command("rates", section=Section.MODELS, brief="queries per second", example="idunno rates")
def rates() -> None:
    """Show each model's queries per second over the last 10 s, its rows done, and the spread
    between the rates. While models take turns in memory, they are compared over up to a minute."""
    response = work(lambda cluster: cluster.rates())

    def show() -> None:
        render.table(
            ["model", "rate/s", "rows done", "workers", "waiting"],
            [(row.model, row.rate, row.queries_done, row.workers, row.waiting) for row in response.models],
        )
        click.echo(f"spread {response.spread:.1%}")
        if response.turns is not None:
            click.echo(_describe_turns(response.turns, response.window_s))

    result(response, show)


@command("times", section=Section.MODELS, brief="seconds per row", example="idunno times digits")
@click.argument("model", type=MODEL)
def times(model: str) -> None:
    """Show the seconds that MODEL takes per row: mean, standard deviation and percentiles.

    This is not the latency of requests: use `idunno top`.
    """
    response = work(lambda cluster: cluster.times(model))
    names = ("mean", "std", "median", "p90", "p95", "p99")
    row = [response.model, response.count, *(f"{getattr(response, name):.6f}" for name in names)]
    result(response, lambda: render.table(["model", "count", *names], [row]))


@command("batch-size", section=Section.MODELS, brief="set the rows per task", example="idunno batch-size digits 64")
@click.argument("model", type=MODEL)
@click.argument("size", type=BATCH, metavar="B")
def batch_size(model: str, size: int) -> None:
    """Set the batch size of MODEL: each new task of its jobs gets B rows.

    This does not set how requests are batched: see `idunno docs batching`.
    """
    info = work(lambda cluster: cluster.batch_size(model, size))
    result(_model_json(info), f"{info.model}: {render.counted(info.batch_size, 'row')} per task")


@command("assignments", section=Section.MODELS, brief="what each worker does", example="idunno assignments")
def assignments() -> None:
    """Show which models each worker holds, and its current task with the start time."""
    rows = work(lambda cluster: cluster.assignments())
    columns: list[render.Column[WorkerRow]] = ["node", "role", "state", "models", "task", "since"]
    columns += ["paused"] if any(row.paused for row in rows) else []
    # Of interest only where a worker has not loaded all that it holds.
    if any(row.memory and len(row.loaded) < len(row.models) for row in rows):
        columns[4:4] = ["loaded", ("memory", render.model_memory)]
    spare = ("paused", "memory", "loaded", "since", "state")
    result(rows, lambda: render.table_of(rows, *columns, ids=("task",), spare=spare, reason="paused"))


@command("explain", section=Section.MODELS, brief="why something waits", example="idunno explain digits")
@click.argument("what", type=ANY, metavar="MODEL|JOB|NODE")
def explain(what: str) -> None:
    """Explain a MODEL, JOB or NODE: the scheduler's recent decisions about it, and what it is
    waiting for.

    This does not explain a prediction. For feature contributions, see `idunno docs
    request-options`.
    """
    from idunno.cli.common.quorum import with_quorum

    async def body(cluster: Cluster) -> Explanation:
        from idunno.client.serving.signatures import HOW_TO_MERGE, could_merge

        response = await with_quorum(cluster, cluster.explain(what))
        with suppress(IdunnoError):  # the explanation is complete without this advice
            is_waiting = any(row.model == what and row.waiting for row in (await cluster.rates()).models)
            if is_waiting and could_merge(await cluster.signature(what)):
                note(f"rows are waiting for {what}, which gets each request in a call of its own; {HOW_TO_MERGE}")
        return response

    response = work(body)

    def show() -> None:
        state = response.waits_for or ("needs attention" if response.attention else "waits for nothing")
        click.echo("\n".join([render.printable(f"{response.what}: {state}"), *attention.lines(response.attention)]))
        if response.restarts:
            click.echo(f"restarts after a crash or kill: {response.restarts}; see `idunno logs --model {what}`")
        if response.decisions:
            rows = [(row.time, row.times, row.about, row.why) for row in reversed(response.decisions)]
            render.table(["time", "times", "about", "why"], rows, ids=("about", "why"), spare=("about",), reason="why")

    result(response, show)


COMMANDS = [deploy, models, undeploy, rollback, restart, stop, start, explain, assignments, rates, times, batch_size]
