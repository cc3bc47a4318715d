"""The step of a deploy that tells its user what the loaded version has shown, and what it lacks."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, Incompatible
from idunno.base.text import some_of
from idunno.client.connection.base import Base, Deadline
from idunno.client.deploy.hint import IS_TRIAL
from idunno.client.deploy.planning import VersionPlan
from idunno.client.deploy.request import Listener
from idunno.client.serving.applications import applications_calling
from idunno.client.serving.model_files import new_owner_in_words
from idunno.client.serving.signatures import deploy_notices, stored_signature, vectors_notice
from idunno.features.gpus.client import warn_of_unopened_gpus
from idunno.features.machines import client as machines
from idunno.features.refusals.client import refusals_of
from idunno.features.replay.core import in_words, needs_warning
from idunno.models.findings import Finding, Gain, Kind
from idunno.models.hosted.config import keeps_files
from idunno.models.hosted.web import WEB
from idunno.models.kinds import FoundModel, kind, upstream
from idunno.models.kinds.launch import Start
from idunno.models.requirements.python_choice import ANY_PYTHON, CHOICE_SINCE
from idunno.models.signature import Signature, takes_raw
from idunno.planner.runs.spec import RunSpec
from idunno.scheduler.api.calls import VERSIONS, ByModel, ModelInfo


async def report_version(
    client: Base, plan: VersionPlan, info: ModelInfo, former_owner: str, deadline: Deadline, listener: Listener
) -> None:
    model, rollout = plan.request.model, plan.request.rollout
    if not former_owner:
        await _report_awaiting(client, model, listener.warn)
    elif info.owner != former_owner:
        back = f"`idunno rollback {model}` returns it, and `idunno deploy --keep-owner` leaves it to {former_owner}"
        listener.warn(f"{new_owner_in_words(model, former_owner, info.owner, is_later=rollout.is_trial)}; {back}")

    if info.gpus and info.reason:
        listener.warn(f"warning: version {info.version} serves, but {info.reason}")

    signature = await stored_signature(client, model, info.version, deadline)
    if signature is not None:
        if signature.python and kind(plan.spec.runtime).runs_code:
            listener.inform(f"version {info.version} runs on Python {signature.python}, because {signature.why_python}")
        report_signature(plan, signature, listener)
        if signature.source.startswith(upstream.PREFIX):
            listener.inform(f"{model} serves the model {signature.source.removeprefix(upstream.PREFIX)}")
    for refusal in await refusals_of(client, model, info.version):
        has_fix = refusal.kind == Kind.REJECTED_HOSTS and refusal.subject
        listener.report(await asyncio.to_thread(_with_hosts_setting, refusal, plan) if has_fix else refusal)
    if text := await machines.gpu_warning(client, info, deadline):
        listener.warn(text)
    if len(info.replicas) > 1:  # the signature has only the warnings of the first
        await warn_of_unopened_gpus(client, info, listener.warn)

    before = info.replay.against if info.replay is not None else await _predecessor(client, info, deadline)
    if before and signature is not None and (signature.endpoints or signature.task):
        old = await stored_signature(client, model, before, deadline)
        if old is not None and (text := vectors_notice(model, before, old, info.version, signature)):
            listener.warn(text)
        if old is not None and old.source == signature.source and (text := _leftover_notice(info, old, plan.spec)):
            listener.warn(text)
    if not plan.spec.config.volumes:  # a replay would write to them
        _report_replay(info, listener)
    is_tried = plan.source.checks or IS_TRIAL.get()  # a trial sends its request next
    if not is_tried and (text := _untried_notice(info, signature, plan.spec)):
        listener.inform(_health_notice(info, plan.spec) or text)

    for text in await last_warnings(client, plan.source.found, signature):
        gap = "\n" if "\n" in text else ""
        listener.warn(f"warning: {text}{gap}")


def _with_hosts_setting(refusal: Finding, plan: VersionPlan) -> Finding:
    """Only the deployer has the source, which shows how to allow the hosts that the app rejects."""
    from idunno.planner.builds.started_code import started_modules  # few deploys need these
    from idunno.planner.needs.allowed_hosts import how_to_allow
    from idunno.planner.needs.code import Code

    found, build, variables, code = plan.source.found, plan.source.build, plan.spec.variables, None
    if found.image is not None:
        of_image = (entry.partition("=") for entry in found.image.config.env or ())
        variables = {**{name: value for name, _, value in of_image}, **variables}
    with suppress(OSError):  # the model is deployed all the same
        if build is not None:
            code = Code.in_folder(build.project.folder, started_modules(build), variables)
        elif found.image is None:
            code = Code.of_version(found, variables)
    fix = how_to_allow(refusal.subject.split(","), plan.request.model, code, variables, plan.spec.secrets)
    return replace(refusal, text=refusal.text + fix)


def report_signature(plan: VersionPlan, signature: Signature, listener: Listener) -> None:
    for text in deploy_notices(plan.request.model, signature):
        listener.warn(text)
    # A worker adds only the Python of a lock. An older one may have the releases of a file.
    declared = (plan.spec.launch.start or Start()).differences
    for text in (*signature.differences, *(signature.mismatches or ())):
        if text not in declared:
            listener.found(Finding.outside_container(Gain.PYTHON, text))


def _report_replay(info: ModelInfo, listener: Listener) -> None:
    if info.replay is None:
        return
    if not needs_warning(info.replay):
        listener.inform(f"version {info.version} {in_words(info.replay)}")
        return
    back = f"`idunno rollback {info.model}` goes back to version {info.replay.against}"
    listener.warn(f"warning: version {info.version} {in_words(info.replay)}; {back}")


async def _report_awaiting(client: Base, model: str, report: Callable[[str], None]) -> None:
    with suppress(IdunnoError):  # the model is deployed all the same
        if names := [one.name for one in await applications_calling(client, model) if model in one.awaited]:
            report(
                f"another user's {model} was part of {some_of(names)}; an application calls this one only after "
                "its owner runs `idunno app set` again"
            )


async def _predecessor(client: Base, info: ModelInfo, deadline: Deadline) -> int:
    """The newest earlier version that is kept; 0: there is none."""
    with suppress(IdunnoError):  # the model is deployed all the same
        if info.version > 1:
            versions = (await client._call(VERSIONS, ByModel(info.model), deadline)).versions
            return max((version for version in versions if version < info.version), default=0)
    return 0


def _leftover_notice(info: ModelInfo, signature: Signature, spec: RunSpec) -> str:
    """For a version with the model of its predecessor: says so if nothing has asked an engine for
    that. It may list a cached model while it downloads another."""
    engine, container = spec.launch.engine, spec.launch.container
    if engine is None or container is None or engine.model or not keeps_files(spec.config):
        return ""
    served = signature.source.removeprefix(upstream.PREFIX)
    if upstream.starts_model([*container.command, *spec.variables.values()], served):
        return ""
    return (
        f"warning: version {info.version} still serves {served}, which its start does not name, and which the engine "
        "may have found in its cache or volume: name the model to serve with `--option model=NAME`"
    )


def _health_notice(info: ModelInfo, spec: RunSpec) -> str:
    """Says so if the version has passed a health path."""
    if spec.runtime != WEB or not spec.config.health:
        return ""
    return f"version {info.version} passes its health path {spec.config.health}"


def _untried_notice(info: ModelInfo, signature: Signature | None, spec: RunSpec) -> str:
    """For a version without expected outputs: says so if no example or synthetic row has run."""
    if signature is None or signature.example or info.replay is not None:  # a replay has its own report
        return ""
    is_code = signature.kind in (WEB, "python") and not signature.endpoints
    if not (is_code and (takes_raw(signature) or spec.ports)):
        return ""
    takes_rows = signature.kind != WEB or signature.route
    how = "call it, or deploy with `--expect FILE`" if takes_rows else "call it to see that it works"
    return f"version {info.version} was not tried: it has loaded, but has answered no request; {how}"


async def last_warnings(client: Base, found: FoundModel, signature: Signature | None) -> list[str]:
    """What a deployed version lacks."""
    if signature is None:
        return found.warnings
    start = (await asyncio.to_thread(lambda: found.run_files.launch)).start or Start()
    warnings = [*(line for line in signature.differences if line not in start.differences), *found.warnings]
    has_choice = await asyncio.to_thread(
        lambda: kind(found.runtime).runs_code and found.run_files.requirements.python != ANY_PYTHON
    )
    if has_choice and await _may_ignore_python(client):
        warnings.append("until all nodes are upgraded, those of 0.8.0 run it on their own Python")
    return warnings


async def _may_ignore_python(client: Base) -> bool:
    try:
        await client._check_upgraded(CHOICE_SINCE, "a choice of Python")
    except IdunnoError as error:  # the model is deployed all the same
        return isinstance(error, Incompatible)
    return False
