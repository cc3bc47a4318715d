# Shows a model's signature (`idunno models NAME`).
from __future__ import annotations

import json
import shlex
from collections.abc import Iterator, Sequence
from typing import Any, Final

import click
import msgspec
from msgspec.structs import asdict

from idunno.base.errors import NotFound, PermissionDenied
from idunno.base.ids import APPLICATION_PREFIX
from idunno.cli.commands.applications import show_application
from idunno.cli.common import render
from idunno.cli.common.quorum import with_quorum
from idunno.cli.common.running import result, work
from idunno.cli.common.web_urls import web_urls
from idunno.client.api import Cluster
from idunno.client.fetching.stored import has_fetched, index_of
from idunno.client.serving.signatures import (
    HOW_TO_MERGE,
    ModelSignature,
    could_merge,
    in_one_call,
    parts_of,
)
from idunno.client.serving.stored import container_of
from idunno.features.accuracy import cli as accuracy
from idunno.features.canary import cli as canary
from idunno.features.config.api import Setting, StoredConfig
from idunno.features.config.client import config_of, stored_config
from idunno.features.config.core import CONFIG
from idunno.features.discarded.api import DiscardedReport
from idunno.features.discarded.client.takeover import report_of
from idunno.features.drift import cli as drift
from idunno.features.execution import cli as hints
from idunno.features.execution.api import ModelParts
from idunno.features.footprints import cli as footprints
from idunno.features.gpus.client import warn_of_unopened_gpus
from idunno.features.gpus.core.findings import described
from idunno.features.life_cycle import cli as life_cycle
from idunno.features.refusals.client import command_advice, sandbox_warnings
from idunno.features.replicas.client import HOW_TO_REPLICATE
from idunno.models.batching import Mode
from idunno.models.fetched import listing
from idunno.models.findings import from_json
from idunno.models.hosted.config import ModelConfig
from idunno.models.hosted.containers import Container
from idunno.models.hosted.needs import CPU, Needs
from idunno.models.hosted.web import WEB
from idunno.models.kinds import BUILT_IN, kind
from idunno.models.signature import COMPILED, DEFAULT, IMAGE, ImagePreprocessing, TensorSpec, call_timeout_s
from idunno.planner.runs.supplied import unsupplied
from idunno.planner.stored_findings import stored_findings
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion, StoredModel
from idunno.scheduler.api.calls import ModelInfo

NAMES_SHOWN: Final = 8
"""The number of column names or labels shown. `--json` has all of them."""


def show_signature(model: str, *, as_toml: bool) -> None:
    application = model.removeprefix(APPLICATION_PREFIX) or model

    async def body(cluster: Cluster) -> tuple[object, str] | None:
        try:
            found = await with_quorum(cluster, cluster.signature(model))
        except NotFound:
            if not as_toml and any(not one.trial for one in await cluster.applications(application)):
                return None
            if await config_of(cluster, model) and all(one.model != model for one in await cluster.models()):
                raise NotFound(f"{model} has no version yet, only settings: see `idunno config {model}`") from None
            raise
        if as_toml:
            from idunno.models.model_toml import write

            text = write(found)
            return text, text
        name = await stored_config(cluster, found.model)
        config = name.config
        stored = await _stored(cluster, found)
        settings = (await cluster.config(found.model)).settings if config and stored else []
        found = msgspec.structs.replace(
            _without_supplied(found, config),
            timeout_s=float(config.request_timeout or found.timeout_s),
            load_timeout_s=float(config.load_timeout or found.load_timeout_s),
        )
        may_differ = found.in_place or found.execution.startswith(COMPILED)
        by_worker = (await cluster.status()).mismatched if may_differ else {}
        mismatched = sorted(node for node, models in by_worker.items() if found.model in models)
        days, scores = await drift.if_allowed(cluster, model), await accuracy.if_allowed(cluster, model)
        judged = await cluster.canary(model)
        info = await cluster.model(found.model)
        urls = await web_urls(cluster, info)
        app = info if found.kind == WEB else None
        container = await container_of(cluster, found.model, found.version) if app and stored else None
        may_run_code = stored is not None and (found.kind not in BUILT_IN or kind(found.kind).runs_code)
        parts = await parts_of(cluster, found) if found.in_place or may_run_code else ModelParts()
        fetched, fetched_json = await _fetched(cluster, stored) if stored and may_run_code else ([], {})
        warnings = await sandbox_warnings(cluster, found.model, found.version) if may_run_code else []
        sets = await report_of(cluster, found.model) if stored and (app or name.has_volume) else DiscardedReport()
        unopened: list[str] = []
        await warn_of_unopened_gpus(cluster, info, unopened.append)
        why, ended = _why_not_serving(info), await cluster.process_ends(info.model)
        footprint = (await cluster.footprints(found.model)).get(found.model)
        page = [
            *_heading(found, info, why),
            *_page(found, mismatched, [*urls.links, *urls.advice], parts),
            *hints.lines(parts.hints),
            *_settings(found.model, settings),
            *_container(container),
            *fetched,
            *_processes(info, name, is_app=app is not None),
            *hints.thread_lines(parts.threads),
            *footprints.lines(footprint, has_image=container is not None, has_volume=name.has_volume),
            *life_cycle.end_lines(ended),
            *canary.lines(judged),
            *drift.lines(days),
            *accuracy.lines(scores),
            *unopened,
            *(f"warning: {text}" for text in warnings),
            *await command_advice(cluster, found.model, warnings, config, is_app=app is not None),
        ]
        page.append(f"`idunno models {found.model} --toml` prints this as a model.toml, which you can edit")
        document = _json(found) | {"quality": days, "accuracy": scores and scores.document(), "canary": judged}
        document |= {"reason": why} if why else {}
        document |= {"config": config} if config else {}
        document |= {"has_volume": name.has_volume}
        document |= {"sandbox_warnings": list(map(str, warnings))} if warnings else {}
        document |= {"discarded": sets.sets} if sets.sets else {}
        document |= urls.json_fields()
        document |= fetched_json
        document |= life_cycle.json_fields(info) | {"process_ends": ended, "footprint": footprint}
        document |= {"one_process": app.one_process, "threads": parts.threads} if app else {}
        document |= {"container": _container_json(container)} if container else {}
        document |= {"parts": parts.parts, "parts_complete": parts.is_complete, "hints": hints.documents(parts.hints)}
        return document, "".join(f"{render.printable(line)}\n" for line in page)

    if (shown := work(body)) is None:
        show_application(application)
        return
    document, text = shown
    result(document, lambda: click.echo(text, nl=False))


def _without_supplied(found: ModelSignature, config: ModelConfig) -> ModelSignature:
    """Without the differences and warnings that these settings have ended."""

    def remaining(lines: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(map(str, unsupplied(stored_findings(lines, from_json(found.findings)), config, found.model)))

    return msgspec.structs.replace(found, differences=remaining(found.differences), warnings=remaining(found.warnings))


def _json(found: ModelSignature) -> dict[str, Any]:
    """All fields, those with default values too."""
    parts = asdict(found)
    del parts["findings"]  # its warnings and differences tell them
    order = ("model", "version", "state", "kind", "inputs", "outputs", "batched", "why", "versions")
    document = {name: parts.pop(name) for name in order} | parts
    document["inputs"] = [asdict(spec) for spec in found.inputs]
    document["outputs"] = [asdict(spec) for spec in found.outputs]
    document[IMAGE] = asdict(found.image) if found.image is not None else None
    return document


def _owners_and_deployers(found: ModelSignature) -> Iterator[str]:
    if found.owner:
        shared = f", shared with {', '.join(found.co_owners)}" if found.co_owners else ""
        yield from ("owner", f"  {found.owner}{shared}")
    if found.deployments:
        yield "deployed"
    for deployment in reversed(found.deployments):
        source = deployment.source and f", from {deployment.source}"
        needs = Needs(tuple(deployment.require), deployment.device)
        requires = f", requires {needs}" if needs else ""
        yield f"  version {deployment.version} by {deployment.deployer} at {deployment.time[:19]}Z{source}{requires}"


def _provisions(found: ModelSignature) -> Iterator[str]:
    for one in (one for one in found.deployments if one.version == found.version):
        for what, names in (("variables", found.variables), ("secrets", one.secrets), ("TCP ports", one.network)):
            yield from (what, f"  {', '.join(map(str, names))}") if names else ()


def _settings(model: str, settings: Sequence[Setting]) -> Iterator[str]:
    of_name = [one for one in settings if one.source == CONFIG]
    if of_name:
        yield f"settings (`idunno config {model}`)"
    for one in of_name:
        line = f"  {one.key} = {one.value}" if one.value else f"  {one.key}"
        yield f"{line} (overridden by a flag of this version)" if one.overridden_by else line


async def _stored(cluster: Cluster, found: ModelSignature) -> StoredModel | None:
    """None for a model of another user, of which the page shows only how to call it."""
    try:
        return await cluster._call(STORED_MODEL, ByVersion(found.model, found.version))
    except PermissionDenied:
        return None


async def _fetched(cluster: Cluster, stored: StoredModel) -> tuple[list[str], dict[str, object]]:
    """The lines and the JSON fields on the version's fetched files."""
    if not has_fetched(stored):
        return [], {}
    index = await index_of(cluster, stored)
    files = {listing.shown(path, index): size for path, size in listing.listed(index).items()}
    lines = [f"fetched: {listing.amount(index)}", *listing.kept_lines(index)]
    return lines, {"fetched": {"size": index.size, "files": files}}


def _container(container: Container | None) -> Iterator[str]:
    from idunno.models.hosted.containers import flag_words

    if container is None:
        return
    yield "container"
    yield f"  image {container.image[:12]}, for {container.architecture}"
    if container.command and "--command" not in dict(container.flags):
        yield f"  command: {shlex.join(container.command)}"
    if container.flags:
        yield f"  deployed with {' '.join(shlex.join(flag_words(one)) for one in container.flags)}"


def _container_json(container: Container) -> dict[str, object]:
    return {name: getattr(container, name) for name in ("image", "architecture", "command", "port", "flags")}


def _processes(info: ModelInfo, name: StoredConfig, *, is_app: bool) -> Iterator[str]:
    if not (is_app or name.has_volume):
        return
    nodes = ", ".join(worker.node for worker in info.workers if worker.state == "ready") or "no worker now"
    yield "processes"
    if name.has_volume:
        yield f"  one process, on {nodes}, since it keeps files in a volume: see `idunno volume show {info.model}`"
    elif info.one_process:
        yield f"  one process, on {nodes}; {HOW_TO_REPLICATE}"
    else:
        yield f"  replicas, which share no memory or files, on {nodes}; for one process, see `idunno docs web-apps`"


def _devices(found: ModelSignature) -> Iterator[str]:
    if found.device == CPU:
        return
    yield "device: gpu (experimental)"
    if found.reserves:
        yield f"  each replica reserves {found.reserves}"
        yield from (f"  {one.node}: {one.state} on {', '.join(one.cards)}" for one in found.replicas)
    elif not found.devices:
        yield f"  no worker reports a GPU for it now: see `idunno explain {found.model}`"
    for worker, use in sorted(found.devices.items()):
        yield f"  {worker}: {described(use)}"
        if use.left_to_cpu:
            yield f"    on the CPU: {use.left_to_cpu}"
        if use.unchecked_lookups:
            yield "    warning: an index outside one of its tables gives a wrong output there, not an error"
        yield f"    it counts as {use.memory_bytes / 1e6:,.0f} MB on {use.id}"


def _why_not_serving(info: ModelInfo) -> str:
    is_serving = info.state == "deployed" and any(worker.state == "ready" for worker in info.workers)
    return "" if is_serving else info.reason


def _heading(found: ModelSignature, info: ModelInfo, why: str) -> Iterator[str]:
    yield f"{found.model} version {found.version} ({found.kind}) is {life_cycle.state(info)}"
    if why:
        yield f"  {why}"
    yield from life_cycle.sleep_lines(info)


def _batching(found: ModelSignature) -> Iterator[str]:
    if found.kind == WEB and not found.is_engine:  # the policy is about calls that the app does not see
        yield "  none: the app gets one HTTP request for each request, and for each row of a job"
        return
    policy = found.batching
    if policy.whole:
        yield f"  it gets {in_one_call(policy)}"
        return
    modes = {
        Mode.ALONE: "rows run one at a time",
        Mode.UNDECIDED: "the first real rows decide whether rows are batched",
    }
    why = "" if policy.is_batched and policy.is_untried else policy.explanation
    yield f"  {modes.get(policy.mode, 'rows are batched')}{why and f': {why}'}"
    if policy.mode is Mode.MISSING_ALONE:
        yield f"  {policy.note}"
    if could_merge(found):
        yield f"  each request gets a call of its own; {HOW_TO_MERGE}"
    elif policy.is_batched and policy.merged:
        yield "  different requests may share a call"


def _page(found: ModelSignature, mismatched: list[str], urls: list[str], parts: ModelParts | None) -> Iterator[str]:
    """`mismatched`: the workers that have turned off the model's compiled form."""
    if others := [str(version) for version in found.versions if version != found.version]:
        yield f"  versions to which `idunno rollback` can go: {', '.join(others)}"
    yield from _owners_and_deployers(found)
    yield from _provisions(found)
    for what, text in (("source", found.source), ("task", found.task)):
        yield from (what, f"  {text}") if text else ()
    if found.python:
        yield from ("Python", f"  {found.python}, because {found.why_python}")
    if urls:
        yield from ("served at", *(f"  {url}" for url in urls))
    if found.differences:
        yield from ("differences from its own start", *(f"  {line}" for line in found.differences))
    if found.endpoints:
        yield from ("endpoints", *(f"  /v1/{endpoint}" for endpoint in found.endpoints))
    for what, specs in (("inputs", found.inputs), ("outputs", found.outputs)):
        yield f"{what}{_source(found, what)}"
        yield from (f"  {_spec(spec, is_input=what == 'inputs')}" for spec in specs)
        yield from _about_columns(found) if what == "inputs" else ()
    if found.image is not None:
        yield f"image preprocessing{_source(found, IMAGE)}"
        yield from (f"  {step}" for step in image_steps(found.image))
    elif any(spec.meaning == IMAGE for spec in found.inputs):
        yield "image preprocessing"
        how = found.sources.get(IMAGE, "the preprocessing is not known")
        yield f"  {how}" if found.inputs[0].type == "bytes" else f"  images are not accepted: {how}"
    if found.labels:
        yield f"labels{_source(found, 'labels')}"
        best = f"the top {found.top_k} of " if found.top_k else ""
        yield f"  {best}{len(found.labels):,}: {_names(found.labels)}"
    if found.parameters or found.contributions:
        yield f"parameters{_source(found, 'parameters')}"
        yield from (f"  {one}" for one in found.parameters)
        if found.contributions:
            yield "  contributions bool = false"
    yield "batching"
    policy = found.batching
    yield from _batching(found)
    yield f"  {'each step of a row' if found.stepwise else 'a call'} may take {call_timeout_s(found):g} s"
    if policy.size:
        yield f"  a call takes exactly {render.counted(policy.size, 'row')}"
    if (execution := list(_execution(found, parts))) or mismatched:
        yield from ("execution", *execution)
    if mismatched:
        yield f"  turned off on {', '.join(mismatched)}: it differed from the library on real rows"
    yield from _devices(found)


def _execution(found: ModelSignature, report: ModelParts | None) -> Iterator[str]:
    parts = report.parts if report and any(one.how or one.why_not for one in report.parts) else []
    if found.execution and found.in_place and not found.execution.startswith(COMPILED):
        yield f"  parts may be compiled as they are called, but not the whole: {found.execution.split(': ', 1)[-1]}"
    elif found.execution:
        yield f"  {found.execution}"
    total_s = sum(one.cpu_s for one in parts) or 1.0
    calls_min = max((one.calls for one in parts), default=0) / 100
    for part in parts:
        if part.calls < calls_min and part.cpu_s < total_s / 100:  # as a step of what has been compiled since
            continue
        how = part.how if part.compiled_calls else part.why_not and f"by its library: {part.why_not}"
        if 0 < part.compiled_calls < 0.9 * part.calls:  # the first calls always go to the library
            how += f" in {part.compiled_calls / part.calls:.0%} of calls{part.why_not and f'; others: {part.why_not}'}"
        yield f"  {part.cpu_s / total_s:4.0%} of CPU time  {part.name}{how and f': {how}'}"
    if report and not report.is_complete and (parts or found.execution):
        yield "  some statistics are missing: a node is slow or down; see `idunno members`"


def _about_columns(found: ModelSignature) -> Iterator[str]:
    if found.schema:
        yield f"  columns: {_names([f'{column.name} {column.type}' for column in found.schema])}"
    if unknown := found.sources.get("missing"):
        yield f"  a missing string stays empty: {unknown}"
    if found.missing_number:
        yield f"  {found.missing_number} is a missing value"
    if found.offset:
        yield f"  {found.offset} is the offset: it is added to the raw score"


def _source(found: ModelSignature, part: str) -> str:
    source = found.sources.get(part)
    return f" ({source if source == DEFAULT else f'from {source}'})" if source else ""


def _spec(spec: TensorSpec, *, is_input: bool) -> str:
    text = f"{spec}: {'image' if spec.meaning == IMAGE else spec.meaning}" if is_input else str(spec)
    if spec.missing is not None:
        text += f", a missing value is {json.dumps(spec.missing, ensure_ascii=False)}"
    return f"{text}, in this order: {_names(spec.columns)}" if spec.columns else text


def _names(names: Sequence[str]) -> str:
    more = len(names) - NAMES_SHOWN
    between = "; " if any("," in name for name in names) else ", "
    return between.join(names[:NAMES_SHOWN]) + (f" and {more:,} more" if more > 0 else "")


def image_steps(rule: ImagePreprocessing) -> Iterator[str]:
    """The preprocessing steps, in order."""
    if rule.reduce_jpeg:
        yield "large JPEGs decoded at a reduced size"
    if rule.like_pillow:
        yield "transparency dropped"
    if rule.channels:
        yield {"L": "converted to greyscale", "BGR": "channels in the order blue, green, red"}.get(
            rule.channels, "as RGB"
        )
    by = f" ({rule.resample})"
    if rule.shortest_edge:
        most = f", the longer at most {rule.longest_edge}" if rule.longest_edge else ""
        yield f"resized so that the shorter edge has {rule.shortest_edge} pixels{most}{by}"
    elif rule.longest_edge:
        yield f"resized so that the longer edge has {rule.longest_edge} pixels{by}"
    if rule.size:
        yield f"resized to {_size(rule.size)}{by}"
    if rule.letterbox:
        yield f"resized to fit into {_size(rule.letterbox)}, with grey {rule.fill} around it{by}"
    if rule.crop:
        yield f"centre-cropped to {_size(rule.crop)}"
    if rule.scale != 1.0:
        factor = f"divided by {1 / rule.scale:.6g}" if rule.scale < 1 else f"multiplied by {rule.scale:g}"
        yield f"values 0 to 255 {factor}"
    else:
        yield "values left at 0 to 255"
    if rule.mean:
        yield f"minus the mean {_numbers(rule.mean)}"
    if rule.deviation:
        yield f"divided by the std {_numbers(rule.deviation)}"


def _size(size: tuple[int, int]) -> str:
    height, width = (str(side) if side else "in proportion" for side in size)
    return f"height {height}, width {width}"


def _numbers(numbers: Sequence[float]) -> str:
    return ", ".join(f"{number:g}" for number in numbers)
