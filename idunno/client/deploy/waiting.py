"""The step of a deploy that waits until the workers have loaded the version, or says why not."""

from __future__ import annotations

import asyncio
import shlex
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from idunno.base.causes.cause import Why
from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, ModelFailed, NotFound
from idunno.client.connection.base import POLL_PAUSE_S, Base, Deadline
from idunno.client.deploy.early.starting import StartWatch
from idunno.client.deploy.hint import HINTS, IS_TRIAL
from idunno.client.deploy.reporting import report_signature
from idunno.client.deploy.request import Listener
from idunno.client.deploy.setup_progress import reporting_setup
from idunno.client.serving.failures import shortened
from idunno.features.model_logs.client import last_output
from idunno.features.notebook.client.gate import Gate
from idunno.features.refusals.client import failure_of
from idunno.models.fetched.record import FETCHED_FOLDER
from idunno.models.findings import (
    Finding,
    Kind,
    Offer,
    findings_of,
    offered_commands,
    offers_in,
    with_findings,
)
from idunno.models.kinds import FoundModel, kind
from idunno.models.known.credentials import redacted
from idunno.models.known.pythons import SUPPORTED
from idunno.planner.runs.options import ProjectOptions
from idunno.scheduler.api.applications import STORED_MODEL, ByVersion
from idunno.scheduler.api.calls import GET_MODEL, DeployModel, GetModel, ModelInfo, unanswered_replay

if TYPE_CHECKING:
    from idunno.client.deploy.planning import VersionPlan
    from idunno.client.deploy.submitting import Submitted

FAILURE_CHARS: Final = 900
"""The most of a failed deploy's reason, which ends with the last lines of a process."""


async def await_version(
    client: Base, plan: VersionPlan, submitted: Submitted, deadline: Deadline, listener: Listener
) -> ModelInfo:
    """Follow the installation, and run the checks. Raises ModelFailed, DeadlineExceeded."""
    model, version, source = plan.request.model, submitted.info.version, plan.source
    gate = Gate(client, model, version, deadline)
    told = source.found.notes
    runs_code = kind(plan.spec.runtime).runs_code
    watch = StartWatch(client, submitted.info, listener, runs_code=runs_code, shows_log=not IS_TRIAL.get())
    async with reporting_setup(
        client, submitted.info, deadline, listener.inform, listener.warn, told, shows_log=source.found.image is not None
    ):
        deployed = until_deployed(client, submitted.info, deadline, watch.on_progress, submitted.message)
        try:
            async with watch.running():
                info = await (gate.during(deployed, source.checks) if source.checks else deployed)
        except IdunnoError as error:
            if isinstance(error, ModelFailed):
                await _add_causes(client, model, version, error, listener)
                is_printed = HINTS.get() is not None  # a program may see nothing but the error
                if is_printed:
                    error.__notes__ = [one for one in getattr(error, "__notes__", ()) if not watch.has_shown(one)]
                offers = explain_failure(error, source.found, source.project, listener.said_early if is_printed else ())
                listener.found(Finding(Kind.FAILED_LOAD, "", "", offers=offers))
            if gate.signature is not None:  # a refused version stores none, but its warnings may name the cause
                report_signature(plan, gate.signature, listener)
            raise
    if info.version != version:
        listener.inform(f"version {version} gave way to version {info.version}, which has the same content and options")
    for text in gate.results:
        listener.inform(f"version {info.version} {text}")
    return info


async def _add_causes(client: Base, model: str, version: int, error: ModelFailed, listener: Listener) -> None:
    """The error's notes have the end of the log, whose refusals are not repeated."""
    refusals, causes = await failure_of(client, model, version)
    with_findings(error, *refusals, *causes)
    shown = "\n".join(getattr(error, "__notes__", ()))
    for refusal in refusals:
        if str(refusal) not in shown:
            listener.warn(f"warning: {refusal}")


async def until_deployed(
    client: Base,
    info: ModelInfo,
    deadline: Deadline,
    progress: Callable[[ModelInfo], None] | None,
    sent: DeployModel | None = None,
) -> ModelInfo:
    """With `sent`, a later version of the same deploy counts too, as when CI runs overlap."""
    version = info.version
    while True:
        if progress is not None:
            progress(info)
        if info.version > version:
            if sent is not None and await _is_repeated_by(client, sent, info.version):
                info = await until_deployed(client, info, deadline, progress, sent)
                if (await client._call(GET_MODEL, GetModel(info.model))).version >= info.version:  # it is no canary
                    return info
            raise ModelFailed(f"{info.model} version {version} was replaced by version {info.version} meanwhile")
        if info.state == "deployed" and not info.rolling:
            await client._spread_news()
            return info
        if info.stopped:
            raise Conflict(f"{info.model} was stopped meanwhile: `idunno start {info.model}` starts it")
        if info.state == "failed":
            why = shortened(_why(info), FAILURE_CHARS)
            error = ModelFailed(f"{info.model} version {version} failed: {why}; correct that and deploy it again")
            if how := unanswered_replay(info):
                error.because(Why.UNANSWERED_REPLAY, reason=how)
            if printed := await last_output(client, info.model, version):
                error.add_note(printed)
            raise error
        new = await client._poll(GET_MODEL, partial(GetModel, info.model, seen=info), deadline)
        if new is None:
            raise DeadlineExceeded(
                f"{info.model} is not deployed after {deadline.total_s:g} s ({_waits(info)}); "
                f"the deploy continues: see `idunno explain {info.model}`"
            )
        if new == info:
            await asyncio.sleep(POLL_PAUSE_S)
        info = new


async def _is_repeated_by(client: Base, sent: DeployModel, version: int) -> bool:
    """Whether the same user has deployed the same content and options as that version."""
    if sent.has_example or sent.strict or sent.trial is not None:  # it may have skipped these checks
        return False
    try:
        other = await client._call(STORED_MODEL, ByVersion(sent.model, version))
    except NotFound:  # it was replaced in turn
        return False
    numbers = ("workers", "workers_min", "workers_max", "batch_size", "weight")
    unshared = {file.path for file in sent.files} ^ {file.path for file in other.private_files}
    return (
        other.other_authors == []
        and any((one.version, one.fingerprint) == (version, sent.fingerprint) for one in other.history.deploys)
        and all(getattr(sent, name) == getattr(other.settings, name) for name in numbers)
        and not any(path.startswith(FETCHED_FOLDER) for path in unshared)  # these are in no fingerprint
    )


def explain_failure(
    error: ModelFailed, found: FoundModel, project: ProjectOptions, said: Collection[str] = ()
) -> tuple[Offer, ...]:
    """Add what the version lacked to the error, and the deploys to try next, which it returns.
    `said`: the warnings that its reader has seen."""
    warnings = [str(one) for one in found.findings if one.offers or f"warning: {one}" not in said]
    lines = [f"warning: {text}" for text in warnings]
    lines += [str(one) for one in found.noted if one.kind == Kind.UNLISTED_IMPORTS]  # it has the list to save
    if replaced := _replaced_entry_point(found, project.command):
        lines.append(replaced)
    offers = _next_deploys(found, project, findings_of(error))
    if offers and found.app_commands:
        lines = [line.replace(found.app_commands, offered_commands(offers)) for line in lines]
    elif offers:
        lines.append(offered_commands(offers))
    if lines:
        error.args = ("\n".join([str(error), "", *lines]),)
    return offers


def _next_deploys(found: FoundModel, project: ProjectOptions, causes: Sequence[Finding]) -> tuple[Offer, ...]:
    project = replace(project, env_file=project.env_file or found.unused_env_file)
    apps = list(map(project.taking, offers_in(found.findings)))
    python = next((one.remedy.python for one in causes if one.remedy.python in SUPPORTED), "")
    if python and project.path and not project.container:
        return tuple(replace(one, python=python).offer() for one in apps or [project])
    may_relax = project.path and not (project.relax or project.container)
    if may_relax and any(one.remedy.relax for one in causes):
        return tuple(replace(one, relax=True).offer() for one in apps or [project])
    return ()


def _replaced_entry_point(found: FoundModel, command: str) -> str:
    """A warning if `--command` may have been meant as arguments; else ""."""
    entry_point = shlex.join(found.image.config.entrypoint or ()) if found.image else ""
    if not (command and entry_point) or command.startswith(entry_point):
        return ""
    return (
        f"warning: `--command` has replaced the image's ENTRYPOINT, `{redacted(entry_point)}`: to keep that, end the "
        f"deploy with `-- {redacted(command)}` instead"
    )


def _why(info: ModelInfo) -> str:
    reasons = [f"{worker.node}: {worker.error}" for worker in info.workers if worker.error] or info.failures
    return info.reason or "; ".join(reasons[:3]) or "no reason was given"


def _waits(info: ModelInfo) -> str:
    if info.reason and (info.rolling or not info.workers):
        return info.reason
    ready = sum(worker.state == "ready" for worker in info.workers)
    missing = [worker.node for worker in info.workers if worker.state != "ready"]
    return f"{ready} of {len(info.workers)} workers ready" + (f", not {', '.join(missing[:5])}" if missing else "")
