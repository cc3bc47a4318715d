# Commands that deploy models and report on them.
from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from idunno.base.compat import batch_rejection_in, unanswered_replay_in
from idunno.base.errors import IdunnoError, ModelFailed, NotFound
from idunno.cli.common import attention, owners, render
from idunno.cli.common.options import ANY, BATCH, LOCAL, MODEL, TEXT, Count, Section, command, repeated, stated
from idunno.cli.common.project_options import FILE_ARGUMENTS, key_values, project_options, repeat_in_suggestions
from idunno.cli.common.running import agree, can_ask, note, result, seconds_since, usage, work
from idunno.cli.common.wait_reason import WaitReason
from idunno.cli.common.web_urls import web_urls
from idunno.features.canary.cli import NO_RULE, check_rule

if TYPE_CHECKING:
    from idunno.client.api import Cluster
    from idunno.models.signature import Signature
    from idunno.scheduler.api.applications import ModelSettings
    from idunno.scheduler.api.calls import Explanation, ModelInfo, Turns, WorkerRow

_ERRORS_OF_THE_MODEL: Final = (
    "NotFittedError",
    "AttributeError",
    "NameError",
    "ImportError",
    "ModuleNotFoundError",
    "FileNotFoundError",
    "PermissionError",
    "NotImplementedError",
    "TypeError",
)
"""An unknown category raises none of these. A pickle of another release often does."""
SLOW_S: Final = 10.0
"""After this long, a deploy reports each worker's failure as soon as it happens."""
NAMES_SHOWN: Final = 8


@command(
    "deploy", section=Section.EVERYDAY, brief="serve a model", example="idunno deploy digits digits.onnx --workers 3"
)
@click.argument("name", type=MODEL)
@click.argument("path", type=LOCAL)
@project_options
@click.option("--dry-run", is_flag=True, help="Only show what would be served, sent and left out. Needs no cluster.")
@click.option(
    "--workers",
    type=Count(min=1),
    metavar="N",
    help="The number of workers that serve the model. [default: all; for a web app, see `idunno docs web-apps`]",
)
@click.option("--batch-size", type=BATCH, metavar="B", help="Rows per task of a batch job. [default: by measured cost]")
@click.option(
    "--weight",
    type=click.FloatRange(min=0.001, max=1000),
    default=1.0,
    metavar="W",
    help="Its relative share of the throughput. [default: 1]",
)
@click.option(
    "--min-workers", "workers_min", type=Count(min=0), metavar="N", help="Keep it loaded on at least N workers."
)
@click.option("--max-workers", "workers_max", type=Count(min=1), metavar="N", help="Use at most N workers.")
@repeated(
    "--require",
    metavar="LABEL",
    help="Use only nodes with this label. May be repeated; `none` lifts it. [default: model.toml, or as before]",
)
@click.option(
    "--device",
    type=click.Choice(["cpu", "gpu"]),
    help="What it runs on. A GPU is experimental, and only for admins. [default: model.toml, or as before]",
)
@click.option("--api", default="", metavar="NAME", help="The entry point, if the model has several.")
@click.option("--task", type=TEXT, metavar="TASK", help="What a Hugging Face model does, if its files do not say.")
@click.option("--quantize", type=TEXT, metavar="TYPE", help="Smaller weights for it, such as int8 or Q4_K_M.")
@repeated(
    "--option", "options", callback=key_values, metavar="KEY=VALUE", help="A setting of its kind. May be repeated."
)
@click.option(
    "--canary",
    type=click.IntRange(1, 99),
    metavar="PERCENT",
    help="Deploy as a canary that gets PERCENT of the requests.",
)
@click.option(
    "--shadow",
    is_flag=True,
    help="Deploy as a shadow: it gets a copy of each request, and its outputs are only compared.",
)
@click.option(
    "--rule",
    type=TEXT,
    callback=check_rule,
    metavar="RULE",
    help="Promote or roll back the canary automatically. RULE says how much worse it may be, such as "
    "errors=1%,latency=50%,accuracy=2%,time=10m.",
)
@click.option("--reference", type=LOCAL, metavar="FILE", help="Measure drift against this table: its training data.")
@repeated("--reference-exclude", metavar="COLUMN", help="Leave this column out. May be repeated.")
@click.option(
    "--strict",
    is_flag=True,
    help="Refuse the version if it fails recent rows of the serving one, has other inputs, or cannot be checked.",
)
@click.option(
    "--expect",
    type=LOCAL,
    multiple=True,
    metavar="FILE",
    help="Refuse the version unless it reproduces this table: rows, and their outputs in a column such as `prediction`.",
)
@owners.KEEP_OWNER
@click.option(
    "--yes",
    is_flag=True,
    help="Do not ask before taking over another user's model, or serving a version that fails all recent rows.",
)
def deploy(
    name: str, path: str, require: tuple[str, ...], expect: tuple[str, ...], yes: bool, dry_run: bool, **options: Any
) -> None:
    """Deploy the model in PATH as NAME, and wait until every assigned worker is ready.

    PATH is a model file or folder: ONNX, a .py file with load(folder) and predict(batch), or a
    model saved by scikit-learn, XGBoost, LightGBM, Spark ML, PyTorch, TensorFlow, MLflow, BentoML,
    MLServer or TorchServe. A .toml file of the same name adds settings. example:echo, example:iris
    and example:diabetes are built in.

    In a project's folder, its FastAPI or Flask app or its model is found: see
    `idunno docs projects`.

    PATH may also be s3://BUCKET/KEY, hf:ORG/NAME[@REVISION] for a model on the Hugging Face Hub, or
    a folder that save_pretrained has written. With openai:URL[,URL...], an admin deploys
    OpenAI-compatible servers that already run, such as vLLM or Ollama.

    models:/NAME@ALIAS, models:/NAME/VERSION and runs:/ID/PATH are read from the MLflow server in
    MLFLOW_TRACKING_URI, with your credentials. sdfs:NAME is a stored file or folder.

    Before a new version serves, it answers a sample of the serving version's recent rows. If it
    fails them all, you are asked on a terminal. The rows of --expect are not stored: see
    `idunno docs new-versions`.
    """
    arguments, canary, shadow = stated(options), options["canary"], options["shadow"]
    requested = max(arguments.get("workers", 0), arguments.get("workers_min", 0))
    if requested > arguments.get("workers_max", requested):
        raise usage(f"--max-workers {arguments['workers_max']} is less than the {requested} workers requested")
    if len(expect) > 1:
        raise usage("--expect takes one table: put all rows in one file")
    if canary and shadow:
        raise usage("a version is either a canary or a shadow: give --canary or --shadow")
    rule = arguments["rule"] = None if options["rule"] == NO_RULE else options["rule"]
    if rule and not (canary or shadow):
        raise usage("a rule judges a canary or a shadow: add --canary PERCENT or --shadow")
    repeat_in_suggestions(but={"name", "path", "dry_run", "secrets", "network", *FILE_ARGUMENTS})
    if dry_run:
        of_files = {key: options[key] for key in ("api", "task", "quantize", "options", *FILE_ARGUMENTS)}
        counts = {key: options[key] for key in ("workers", "workers_min", "workers_max")}
        _show_plan(name, path, **stated(of_files | counts))
        return
    if not (yes or options["keep_owner"]):
        owners.ask_before_taking(name)
    began = time.monotonic()
    shown: dict[str, str] = {}

    why, notices, urls = WaitReason(), list[str](), list[str]()

    def told(line: str) -> None:
        notices.append(line)  # a step of an installation is progress, too
        note(line)

    def progress(info: ModelInfo) -> None:
        why.update((info, len(notices)), info.reason)
        for worker in info.workers:
            if shown.get(worker.node) != worker.state:
                shown[worker.node] = worker.state
                note(f"{worker.node}: {worker.state}")
        # A deploy that fails soon gives each reason once, in its error.
        for failure in info.failures if info.state != "failed" and time.monotonic() - began > SLOW_S else ():
            if failure not in notices:
                told(failure)

    async def body(cluster: Cluster, *, must_answer: bool) -> ModelInfo:
        with suppress(NotFound):  # the model is new
            if dropped := _dropped_options(await cluster.model_settings(name), arguments):
                note(
                    f"the serving version has {dropped}: a new one does not inherit options, so repeat them to keep them"
                )
        with render.bar(name, in_bytes=True) as bar:
            info = await cluster.deploy(
                name,
                path,
                must_answer=must_answer,
                expect=expect[0] if expect else None,
                require=None if not require else () if require == ("none",) else ",".join(require).split(","),
                downloaded=bar.phase(f"{name}: downloading") if bar else None,
                sent=bar.phase(f"{name}: sending") if bar else None,
                progress=progress,
                told=told,
                **arguments,
            )
        with suppress(IdunnoError):  # the model is deployed all the same
            urls.extend(await web_urls(cluster, name, info.runtime))
        if options["reference"] is None and info.replay is not None:
            with suppress(IdunnoError):  # the model is deployed all the same
                for old in (await cluster.drift(name)).references:
                    if old.version == info.replay.against:
                        note(
                            f"version {old.version} has the reference {old.table}, which a new one does not inherit: "
                            f"see `idunno drift --help`"
                        )
        if expect or (info.replay is not None and info.replay.rows):  # real rows say more than synthetic ones
            return info
        with suppress(IdunnoError):  # the model is deployed all the same
            if warning := _untried(info, await cluster.signature(name)):
                note(warning)
        return info

    try:
        info = work(partial(body, must_answer=can_ask() and not (yes or shadow)))
    except ModelFailed as error:
        if not (refusal := unanswered_replay_in(error)):
            raise
        note(refusal)
        agree(f"Let it serve {name} anyway?")
        info = work(partial(body, must_answer=False))
    from idunno.client.compat import lacks_kind  # only now: `work` imports the client faster

    for worker in info.workers:
        if lacks := lacks_kind(worker.error, info.runtime):
            note(f"{worker.node} {lacks}")
        elif worker.error:
            note(f"{worker.node} could not set it up: {render.printable(worker.error)}")
    if len(info.workers) < requested:
        nodes = render.counted(len(info.workers), "node")
        note(f"{requested} workers were requested, but only {nodes} can hold {info.model} now")
    if rule:
        note(
            f"the cluster promotes or rolls back version {info.version} by the rule {rule}: see `idunno models {name}`"
        )
    elif canary or shadow:
        note(
            f"version {info.version} is a {'canary' if canary else 'shadow'}: `idunno app show {name}` compares it, "
            f"`idunno promote {name}` completes the rollout, `idunno rollback {name}` aborts it"
        )
    if info.source:
        note(f"version {info.version} is from {render.printable(info.source)}")
    for url in urls:
        note(f"it is served at {url}")
    show_deployed(info, began, replay=info.replay, source=info.source, **({"urls": urls} if urls else {}))


def _show_plan(name: str, path: str, **arguments: Any) -> None:
    from idunno.client.serving.plans import plan_deploy
    from idunno.models.kinds import size_text
    from idunno.models.projects.sending import summary

    plan = plan_deploy(name, path, **arguments)
    lines = [f"{name} would be of kind {plan.runtime}", *plan.notes, "sent:"]
    lines += [f"  {file} ({size_text(size)})" for file, size in plan.files.items()]
    left_out = [f"  {line}" for line in summary(plan.left_out, plan.files)]
    lines += [*["left out:"] * bool(left_out), *left_out]
    lines += [line for text in plan.warnings for line in f"warning: {text}".split("\n")]
    result(plan, "\n".join(map(render.printable, lines)))


def _untried(info: ModelInfo, signature: Signature) -> str:
    """The note on a version whose warm-up with synthetic inputs failed; "" for others."""
    if not signature.batching.is_untried:
        return ""
    why = signature.batching.explanation.partition(": ")[2]
    reason = batch_rejection_in(why)
    prefix = ""
    if any(error in reason for error in _ERRORS_OF_THE_MODEL):
        prefix = "warning: "
        what = f"it fails with an error that is seldom due to the input, so it may fail on every row ({reason})"
    elif reason and not signature.samples and all(spec.type.startswith("float") for spec in signature.inputs):
        what = f"it takes only numbers, but rejects synthetic ones, so it may fail on every row ({reason})"
    elif reason:
        what = f"it rejects synthetic inputs, as is usual for a model of categories or ids ({reason})"
    else:
        what = f"synthetic inputs gave no output ({why})"
    back = f"; `idunno rollback {info.model}` goes back" if info.version > 1 else ""
    return (
        f"{prefix}version {info.version} is untested: {what}. Test it with `idunno predict {info.model}`, or set "
        f"an `example` in model.toml{back}"
    )


def _dropped_options(before: ModelSettings, arguments: dict[str, Any]) -> str:
    """The options of the previous version that are now left at their defaults."""
    defaults = {"workers": 0, "batch_size": 0, "weight": 1, "workers_min": 0, "workers_max": 0}
    flags = {option.name: option.opts[0] for option in deploy.params}
    dropped = (
        key for key, default in defaults.items() if getattr(before, key) != default == arguments.get(key, default)
    )
    return " ".join(f"{flags[key]} {getattr(before, key)}" for key in dropped)


def show_deployed(info: ModelInfo, began: float, **more: object) -> None:
    from idunno.scheduler.api.calls import outage_in_words

    if info.outage_s:
        note(outage_in_words(info.outage_s))
    ready = [worker.node for worker in info.workers if worker.state == "ready"]
    document = {
        "model": info.model,
        "version": info.version,
        "state": info.state,
        "workers": ready,
        "seconds": seconds_since(began),
        **more,
    }
    result(document, f"{info.model} version {info.version} is {info.state} on {', '.join(ready)}")


@command("rollback", section=Section.MODELS, brief="go back one version", example="idunno rollback digits")
@click.argument("name", type=MODEL)
@click.option("--to", type=Count(min=1), metavar="V", help="The version to serve. [default: the previous one]")
def rollback(name: str, to: int | None) -> None:
    """Serve the previous version of the model NAME again, or abort its rollout.

    A second rollback goes further back. `idunno models NAME` lists the versions.
    """
    began = time.monotonic()
    info = work(lambda cluster: cluster.rollback(name, to))
    show_deployed(info, began)


@command("restart", section=Section.MODELS, brief="restart a model", example="idunno restart digits")
@click.argument("name", type=MODEL)
def restart(name: str) -> None:
    """Replace the processes of the model NAME one by one, and retry its failed workers now."""
    nodes = work(lambda cluster: cluster.restart(name))
    result({"model": name, "nodes": nodes}, f"{name} restarted on {', '.join(nodes)}")


@command("undeploy", section=Section.MODELS, brief="delete a model", example="idunno undeploy digits")
@click.argument("name", type=MODEL)
@click.option("--if-unused", is_flag=True, help="Refuse if an application, a stream or a schedule calls the model.")
@click.option("--dry-run", is_flag=True, help="Only show what would be deleted, and what would break.")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
def undeploy(name: str, if_unused: bool, dry_run: bool, yes: bool) -> None:
    """Stop serving the model NAME, and delete all its versions, its accuracy and its drift
    references. They do not go to the trash.

    Applications, streams and schedules that call it break. On a terminal, this asks first.
    """
    from idunno.client.serving.removals import deleted_in_words, users_in_words

    if dry_run or (can_ask() and not yes):
        planned = work(lambda cluster: cluster.undeploy(name, if_unused=if_unused, dry_run=True))
        lines = f"this would permanently delete from {name}: {deleted_in_words(planned)}"
        lines += f"\nit would break {users}" if (users := users_in_words(planned)) else ""
        if dry_run:
            result(planned, lines)
            return
        note(f"{lines}\n`idunno export --models DIR` keeps a copy of the serving version")
        agree(f"Undeploy {name}?")
        if_unused = not users  # the user has not agreed to break what began to use it meanwhile
    removal = work(lambda cluster: cluster.undeploy(name, if_unused=if_unused, told=note))
    result(removal, f"{name} undeployed")


@command("models", section=Section.EVERYDAY, brief="list or show models", example="idunno models digits")
@click.argument("name", type=MODEL, required=False)
@click.option("--toml", "as_toml", is_flag=True, help="Print the signature of NAME as a model.toml.")
def models(name: str | None, as_toml: bool) -> None:
    """List the models with their states and workers. With NAME, show that model's signature,
    batching, canary rule, drift and accuracy."""
    if name is not None:
        from idunno.cli.commands.signatures import show_signature

        show_signature(name, as_toml=as_toml)
        return
    if as_toml:
        raise usage("--toml needs a model: `idunno models NAME --toml`")
    rows, lost = work(_models)
    columns: list[render.Column[ModelInfo]] = [
        "model",
        "version",
        ("state", render.model_state),
        ("workers", _serving),
        ("batch size", lambda row: row.batch_size or "auto"),
        "weight",
        "runtime",
        "owner",
        "reason",
    ]
    spare = ("reason", "runtime", "weight", "batch size", "owner")
    result([_model_json(row) for row in rows], lambda: render.table_of(rows, *columns, spare=spare, reason="reason"))
    if lost is not None:
        note("this is one node's last known state, and may be out of date")
        raise lost


async def _models(cluster: Cluster) -> tuple[list[ModelInfo], Exception | None]:
    from idunno.cli.common.quorum import QuorumLost, with_quorum

    try:
        return await with_quorum(cluster, cluster.models()), None
    except QuorumLost as error:
        return await cluster.models(own=True), error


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
    """Show the seconds that MODEL takes per row: mean, standard deviation and percentiles."""
    response = work(lambda cluster: cluster.times(model))
    names = ("mean", "std", "median", "p90", "p95", "p99")
    row = [response.model, response.count, *(f"{getattr(response, name):.6f}" for name in names)]
    result(response, lambda: render.table(["model", "count", *names], [row]))


@command("batch-size", section=Section.MODELS, brief="set the rows per task", example="idunno batch-size digits 64")
@click.argument("model", type=MODEL)
@click.argument("size", type=BATCH, metavar="B")
def batch_size(model: str, size: int) -> None:
    """Set the batch size of MODEL: each new task of its jobs gets B rows."""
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
    waiting for."""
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


COMMANDS = [deploy, models, undeploy, rollback, restart, explain, assignments, rates, times, batch_size]
