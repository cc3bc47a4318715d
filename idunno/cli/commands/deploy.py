"""`idunno deploy`."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, Unpack

import click

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.cli.common import owners, render
from idunno.cli.common.command_offer import offering_command, run_for_deploy
from idunno.cli.common.deployed import show_deployed
from idunno.cli.common.options import (
    BATCH,
    LOCAL,
    MODEL,
    TEXT,
    Count,
    Section,
    command,
    repeated,
    settings,
    split_at_separator,
)
from idunno.cli.common.project_options import (
    PROJECT_HEADINGS,
    ProjectFlags,
    key_values,
    project_of,
    project_options,
    repeat_in_suggestions,
)
from idunno.cli.common.running import connect, note, result, usage, work
from idunno.cli.common.wait_reason import WaitReason
from idunno.cli.common.web_urls import WebUrls, web_urls
from idunno.features.canary.cli import NO_RULE, check_rule

if TYPE_CHECKING:
    from idunno.cli.common.bar import Bar
    from idunno.client.api import Cluster
    from idunno.client.deploy.keeping import Kept
    from idunno.client.deploy.request import DeployRequest
    from idunno.client.fetching.planning import Earlier
    from idunno.models.findings import Finding
    from idunno.models.signature import Signature
    from idunno.scheduler.api.calls import ModelInfo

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
_REFUSED_DOWNLOAD: Final = "its start was refused a download, so it may not work: see the warning above"
SETTINGS_S: Final = 2.0
"""How long a dry run waits for the settings of the name."""


class DeployOptions(ProjectFlags):
    """The options of `deploy`, as click passes them."""

    arguments: tuple[str, ...]
    reset_options: bool
    dry_run: bool
    verbose: bool
    workers: int | None
    workers_min: int | None
    workers_max: int | None
    batch_size: int | None
    weight: float | None
    require: tuple[str, ...]
    device: str | None
    gpus: int | None
    gpu_memory: str | None
    api: str
    task: str | None
    quantize: str | None
    options: dict[str, str]
    canary: int | None
    shadow: bool
    rule: str | None
    reference: str | None
    reference_exclude: tuple[str, ...]
    strict: bool
    expect: tuple[str, ...]
    keep_owner: bool
    yes: bool


_HEADINGS: Final = {
    **PROJECT_HEADINGS,
    "Model": ("--api", "--task", "--quantize", "--option"),
    "Workers": ("--workers", "--min-workers", "--max-workers", "--batch-size", "--weight", "--require"),
    "GPUs": ("--device", "--gpus", "--gpu-memory"),
    "Rollout and checks": (
        "--canary",
        "--shadow",
        "--rule",
        "--strict",
        "--expect",
        "--reference",
        "--reference-exclude",
    ),
}
_EXAMPLES: Final = """\
idunno deploy churn . --route /predict
idunno deploy digits digits.onnx --workers 3
idunno deploy speech . --container --target cpu --build-arg MODEL=small
idunno deploy embed image:ghcr.io/acme/embed:1.2 -- --model /models/small"""


def _after_separator(ctx: click.Context, param: click.Parameter, given: tuple[str, ...]) -> tuple[str, ...]:
    stray, arguments = split_at_separator(given)
    if stray:
        raise usage(f"got an unexpected extra argument ({stray[0][:80]}): those for a container go after `--`")
    return arguments


def run_printed(words: list[str], typed: Mapping[str, Any]) -> None:
    from idunno.features.config.cli import config  # it would slow a deploy

    run_for_deploy(words, typed, config=config)


@command("deploy", section=Section.EVERYDAY, brief="serve a model or app", example=_EXAMPLES, headings=_HEADINGS)
@click.argument("name", type=MODEL)
@click.argument("path", type=LOCAL)
@click.argument("arguments", nargs=-1, callback=_after_separator, metavar="[-- ARGUMENT...]")
@project_options
@click.option(
    "--reset-options",
    is_flag=True,
    help="Drop the serving version's options. Variables, secrets and ports stay until `idunno config --unset`.",
)
@click.option("--dry-run", is_flag=True, help="Only show what would be served, sent and left out. Needs no cluster.")
@click.option("--verbose", is_flag=True, help="List every difference, and in a dry run every file.")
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
@click.option(
    "--gpus",
    type=Count(min=1),
    metavar="N",
    help="Reserve N cards of one machine for each replica of a container. [default: 1]",
)
@click.option(
    "--gpu-memory",
    type=TEXT,
    metavar="SIZE",
    help="Reserve only this much of a card, such as 8GB, so that containers share it. Nothing enforces it.",
)
@click.option("--api", default="", metavar="NAME", help="The entry point, if the model has several.")
@click.option(
    "--task",
    type=TEXT,
    metavar="TASK",
    help="What a server or a container does at /v1, such as chat or embeddings. For a Hugging Face model, if its "
    "files do not say.",
)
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
    help="Confirm taking over another user's model, replacing a web app with a model, and serving a version that "
    "fails recent rows or whose vectors do not match.",
)
@offering_command(run_printed)
def deploy(name: str, path: str, **options: Unpack[DeployOptions]) -> None:
    """Deploy the model in PATH as NAME, and wait until every assigned worker is ready.

    PATH is a model file or folder: ONNX, a .py file with load(folder) and predict(batch), or a
    model saved by scikit-learn, XGBoost, LightGBM, Spark ML, PyTorch, TensorFlow, MLflow, BentoML,
    MLServer or TorchServe. A .toml file of the same name adds settings. example:echo, example:iris
    and example:diabetes are built in.

    In a project's folder, its FastAPI or Flask app or its model is found: see
    `idunno docs projects`.

    With --container, any HTTP server runs, with its own Python and system packages. PATH may then
    be a Dockerfile. image:REGISTRY/NAME:TAG and image:./saved.tar are images that are already
    built. Each ARGUMENT goes to the image's entry point, as in `docker run IMAGE ARGUMENT...`: see
    `idunno docs containers`. With --task, an engine such as vLLM is served at /v1 by NAME.

    With --fetch, the weights that a project downloads become part of its versions, and workers
    need no internet: see `idunno docs fetch`.

    PATH may also be s3://BUCKET/KEY, hf:ORG/NAME[@REVISION] for a model on the Hugging Face Hub, or
    a folder that save_pretrained has written. With openai:URL[,URL...], an admin deploys
    OpenAI-compatible servers that already run, such as vLLM or Ollama.

    models:/NAME@ALIAS, models:/NAME/VERSION and runs:/ID/PATH are read from the MLflow server in
    MLFLOW_TRACKING_URI, with your credentials. sdfs:NAME is a stored file or folder.

    Every option lasts until it is changed, except those of one rollout and its checks. Variables,
    secrets and ports become settings when the version takes over: see `idunno config`.

    Before a new version serves, it answers a sample of the serving version's recent rows. If it
    fails any, it takes over only with your consent. The rows of --expect are not stored: see
    `idunno docs new-versions`.
    """
    if options["rule"] == NO_RULE:
        options["rule"] = None
    _check_usage(options)
    repeat_in_suggestions(
        but={"name", "path", "arguments", "dry_run", "verbose", "reset_options", *ProjectFlags.__annotations__}
    )
    if options["dry_run"]:
        from idunno.planner.projects.survey import surveying  # it would slow other commands

        with surveying():
            _show_plan(_request(name, path, options))
        return

    request, terminal = _request(name, path, options), _Terminal()
    info, urls = work(lambda cluster: _deploy(cluster, request, terminal))

    for line in (*_worker_notes(info, options), *_version_notes(info, options, urls)):
        note(line)
    fields: dict[str, object] = {"replay": info.replay, "source": info.source}
    fields |= urls.json_fields()
    if terminal.was_refused_download:
        fields["refused_download"] = True
    show_deployed(info, terminal.began, _REFUSED_DOWNLOAD if terminal.was_refused_download else "", **fields)


def _check_usage(options: DeployOptions) -> None:
    requested, maximum = _requested_workers(options), options["workers_max"]
    if maximum is not None and requested > maximum:
        raise usage(f"--max-workers {maximum} is less than the {requested} workers requested")
    if len(options["expect"]) > 1:
        raise usage("--expect takes one table: put all rows in one file")
    if options["canary"] and options["shadow"]:
        raise usage("a version is either a canary or a shadow: give --canary or --shadow")
    if options["rule"] and not (options["canary"] or options["shadow"]):
        raise usage("a rule judges a canary or a shadow: add --canary PERCENT or --shadow")


def _requested_workers(options: DeployOptions) -> int:
    return max(options["workers"] or 0, options["workers_min"] or 0)


def _request(name: str, path: str, options: DeployOptions) -> DeployRequest:
    from idunno.client.deploy.request import DeployRequest, Rollout
    from idunno.models.hosted.needs import StatedNeeds
    from idunno.models.hosted.replication import WorkerCounts
    from idunno.models.kinds.repositories import Choices

    labels, device = _labels(options["require"]), options["device"] or ""
    return DeployRequest(
        name,
        path,
        api=options["api"],
        choices=Choices.of(options["task"] or "", options["quantize"] or "", options["options"]),
        project=replace(project_of(options), arguments=options["arguments"], reset=options["reset_options"]),
        secrets=options["secrets"],
        ports=options["network"],
        needs=StatedNeeds.of(labels, device, gpus=options["gpus"] or 0, gpu_memory=options["gpu_memory"] or 0),
        counts=WorkerCounts(options["workers"] or 0, options["workers_min"] or 0, options["workers_max"] or 0),
        batch_size=options["batch_size"],
        weight=options["weight"],
        has_no_minimum=options["workers_min"] == 0,
        rollout=Rollout(options["canary"] or 0, options["shadow"], options["rule"], options["strict"]),
        keep_owner=options["keep_owner"],
        yes=options["yes"],
        expect=options["expect"][0] if options["expect"] else None,
        reference=options["reference"],
        reference_exclude=options["reference_exclude"],
        is_brief=not (options["verbose"] or settings().json),
    )


def _labels(given: tuple[str, ...]) -> list[str] | None:
    if not given:
        return None
    return [] if given == ("none",) else ",".join(given).split(",")


class _Terminal:
    """Shows the notices of a deploy, and each worker's progress."""

    def __init__(self) -> None:
        self.began = time.monotonic()
        self.was_refused_download = False
        self._wait_reason = WaitReason()
        self._states: dict[str, str] = {}
        self._notices: list[str] = []

    def tell(self, line: str) -> None:
        self._notices.append(line)  # a step of an installation is progress, too
        note(line)

    def show_progress(self, info: ModelInfo) -> None:
        # While workers set the version up, their steps show the progress, and name a stall.
        self._wait_reason.update((info, len(self._notices)), "" if info.loading else info.reason)
        for worker in info.workers:
            if self._states.get(worker.node) != worker.state:
                self._states[worker.node] = worker.state
                note(f"{worker.node}: {worker.state}")

    def on_finding(self, finding: Finding) -> None:
        from idunno.models.findings import Kind  # it would slow other commands

        self.was_refused_download |= finding.kind == Kind.REFUSED_CALL and finding.remedy.fetch


@contextmanager
def _paused(bar: Bar | None) -> Iterator[None]:
    """The bar would overwrite a prompt."""
    if bar is not None:
        bar.stop()
    yield
    if bar is not None:
        bar.start()


async def _deploy(cluster: Cluster, request: DeployRequest, terminal: _Terminal) -> tuple[ModelInfo, WebUrls]:
    """The deployed version, and its URLs."""
    from idunno.client.deploy.request import Listener
    from idunno.client.deploy.steps import run_deploy

    name = request.model
    with render.bar(name, in_bytes=True) as bar:
        listener = Listener(
            told=terminal.tell,
            downloaded=bar.phase(f"{name}: downloading") if bar else None,
            sent=bar.phase(f"{name}: sending") if bar else None,
            progress=terminal.show_progress,
            building=bar.below if bar else None,
            found=terminal.on_finding,
            pausing=lambda: _paused(bar),
        )
        info = await run_deploy(cluster, request, listener)

    # If one of these calls fails, the model is deployed all the same.
    urls = WebUrls()
    try:
        urls = await web_urls(cluster, info, waiting=note)
    except IdunnoError as error:
        note(f"warning: its URLs are not known ({error}): see `idunno models {name}`")
    if request.reference is None and info.replay is not None:
        with suppress(IdunnoError):
            await _note_dropped_reference(cluster, name, info.replay.against)
    has_answered_real_rows = request.expect or (info.replay is not None and info.replay.rows)
    if not has_answered_real_rows:
        with suppress(IdunnoError):
            if warning := _untried(info, await cluster.signature(name)):
                note(warning)
    return info, urls


async def _note_dropped_reference(cluster: Cluster, name: str, version: int) -> None:
    for old in (await cluster.drift(name)).references:
        if old.version == version:
            note(
                f"version {version} has the reference {old.table}, which a new one does not inherit: "
                "see `idunno drift --help`"
            )


def _untried(info: ModelInfo, signature: Signature) -> str:
    """The note on a version whose warm-up with synthetic inputs failed; "" for others."""
    policy = signature.batching
    if not policy.is_untried:
        return ""
    prefix, reason = "", policy.rejection
    if any(error in reason for error in _ERRORS_OF_THE_MODEL):
        prefix = "warning: "
        what = f"it fails with an error that is seldom due to the input, so it may fail on every row ({reason})"
    elif reason and not signature.samples and all(spec.type.startswith("float") for spec in signature.inputs):
        what = f"it takes only numbers, but rejects synthetic ones, so it may fail on every row ({reason})"
    elif reason:
        what = f"it rejects synthetic inputs, as is usual for a model of categories or ids ({reason})"
    else:
        what = f"synthetic inputs gave no output ({policy.explanation.partition(': ')[2]})"
    back = f"; `idunno rollback {info.model}` goes back" if info.version > 1 else ""
    return (
        f"{prefix}version {info.version} is untested: {what}. Test it with `idunno predict {info.model}`, or set "
        f"an `example` in model.toml{back}"
    )


def _worker_notes(info: ModelInfo, options: DeployOptions) -> Iterator[str]:
    for worker in info.workers:
        if worker.error:
            yield f"{worker.node} could not set it up: {render.printable(worker.error)}"
    if not info.gpus and len(info.workers) < (requested := _requested_workers(options)):
        nodes = render.counted(len(info.workers), "node")
        yield f"{requested} workers were requested, but only {nodes} can hold {info.model} now"


def _version_notes(info: ModelInfo, options: DeployOptions, urls: WebUrls) -> Iterator[str]:
    name, version = info.model, info.version
    if rule := options["rule"]:
        yield f"the cluster promotes or rolls back version {version} by the rule {rule}: see `idunno models {name}`"
    elif options["canary"] or options["shadow"]:
        role = "canary" if options["canary"] else "shadow"
        yield (
            f"version {version} is a {role}: `idunno app show {name}` compares it, "
            f"`idunno promote {name}` completes the rollout, `idunno rollback {name}` aborts it"
        )
    if info.source:
        yield f"version {version} is from {render.printable(info.source)}"
    yield from urls.notes()


def _with_settings(request: DeployRequest) -> tuple[Kept, bool, Earlier | None]:
    """The request of a dry run, with the settings of its name if a cluster answers, whether the
    name remembers a container, and the fetched files that it would keep."""
    import asyncio

    from idunno.client.connection.locate import locate
    from idunno.client.deploy.keeping import Kept

    where = settings().cluster
    is_expected = bool(where or os.environ.get("IDUNNO_CLUSTER")) or "IDUNNO_LOGIN" in os.environ
    is_located = False
    try:
        locate(where, os.environ)
        is_located = True
        return asyncio.run(_read_settings(request, where, settings().timeout_s or SETTINGS_S))
    except (IdunnoError, OSError) as error:
        if is_located and isinstance(error, InvalidArgument):  # the deploy would be refused too
            raise
        if is_expected or is_located:
            note(f"the settings of {request.model} are not considered: {error}")
        return Kept(request), False, None


async def _read_settings(
    request: DeployRequest, where: str | None, timeout_s: float
) -> tuple[Kept, bool, Earlier | None]:
    from idunno.client.deploy.checking import port_refusals
    from idunno.client.deploy.container_choice import remembers_container, with_device, with_serving_python
    from idunno.client.deploy.hint import offered_gpus
    from idunno.client.deploy.keeping import keep_options
    from idunno.client.fetching.planning import earlier_files
    from idunno.client.serving.stored import previous_version
    from idunno.features.config.client import config_of
    from idunno.models.hosted.config import joined

    async with await connect(where, timeout_s) as cluster:
        request = await with_serving_python(cluster, await with_device(cluster, request))
        kept = await keep_options(cluster, request)
        request = kept.request
        config = joined(await config_of(cluster, request.model), request.inherited)
        previous = await previous_version(cluster, request.model)
        has_container = not request.project.reset and await remembers_container(cluster, request.model)
        earlier = await earlier_files(cluster, request.model, request.project)
        refusals = await port_refusals(cluster, request)
        project = replace(request.project, config=config, previous=previous, ports_need_container=refusals.has_relay)
        gpus = await offered_gpus(cluster, request, replace(project, path=str(request.path)))
    return kept._replace(request=replace(request, project=replace(project, offered_gpus=gpus))), has_container, earlier


def _show_plan(request: DeployRequest) -> None:
    import asyncio

    from idunno.cli.common.plan_report import report_lines
    from idunno.client.deploy.dry_run import DeployPlan, dry_run

    kept, has_container, earlier = _with_settings(request)

    async def find(one: DeployRequest) -> tuple[DeployPlan, str]:
        is_first = not one.project.prefers_app  # which it does once an app serves
        plan = dry_run(one, str(one.path), remembers_container=has_container, earlier=earlier, is_first=is_first)
        return plan, plan.runtime

    try:
        request, plan = asyncio.run(kept.first_that_fits(find))
    except InvalidArgument:
        if kept.note:  # a kept option may be the cause
            note(kept.note)
        raise
    if kept.note and request is kept.request:
        plan.notes.insert(0, kept.note)
    lines = report_lines(request.model, plan, is_verbose=not request.is_brief)
    result(plan, "\n".join(map(render.printable, lines)))
