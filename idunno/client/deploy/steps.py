"""A deploy, as the sequence of its steps (`idunno docs internals/deploy`)."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import replace

from idunno.base.causes.cause import Why
from idunno.base.errors import ModelFailed
from idunno.client.connection.base import DEPLOY_S, Base
from idunno.client.deploy.announcing import Forewarning, announce_plan
from idunno.client.deploy.checking import check_arguments, check_ports, check_request, confirm_ending_app
from idunno.client.deploy.container_choice import with_device, with_serving_python
from idunno.client.deploy.fetched import add_fetched
from idunno.client.deploy.finding import Source, find_source, with_locality
from idunno.client.deploy.hint import Hint, hinting
from idunno.client.deploy.keeping import Kept, keep_options, with_counts_for
from idunno.client.deploy.planning import VersionPlan, plan_version
from idunno.client.deploy.reporting import report_version
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.deploy.submitting import attach_reference, submit_version, upload_files
from idunno.client.deploy.waiting import await_version
from idunno.client.serving.model_files import confirm_taking
from idunno.features.discarded.api import Settled
from idunno.features.discarded.client.settling import await_last_writes, confirm_ending, settle_files
from idunno.features.secrets.client.deploying import with_secrets
from idunno.models.timeouts import GPU_LOAD_S
from idunno.planner.projects.survey import surveying
from idunno.scheduler.api.calls import ModelInfo


async def run_deploy(client: Base, request: DeployRequest, listener: Listener) -> ModelInfo:
    """Deploy a version, and wait until it is ready. Raises as `Cluster.deploy` does."""
    check_arguments(request)
    with listener.pausing():
        await confirm_taking(client, request.model, yes=request.yes or request.keep_owner or request.may_take)
    try:
        return await _attempt(client, request, listener)
    except ModelFailed as error:
        if not (request.must_answer and error.cause.kind == Why.UNANSWERED_REPLAY):
            raise
        how = error.cause.reason
    with listener.pausing():
        client._confirm(f"break what works now (the new version {how})", yes=False, refusal=ModelFailed)
    return await _attempt(client, replace(request, yes=True), listener)


async def _attempt(client: Base, request: DeployRequest, listener: Listener) -> ModelInfo:
    request = await with_serving_python(client, await with_device(client, with_locality(client, request)))
    with surveying():
        kept = await keep_options(client, request)
        if kept.note:
            listener.warn(kept.note)
        hint = Hint(kept.request, may_read=client._may_build)
        async with hinting(client, hint, kept.request, listener):
            return await _steps(client, request, kept, hint.joined_to(listener), hint)


async def _steps(client: Base, given: DeployRequest, kept: Kept, listener: Listener, hint: Hint) -> ModelInfo:
    request = kept.request
    settled = await _settle(client, request, listener)
    checked = await check_request(client, request)
    hint.set_config(checked.provisions.config)
    forewarning = Forewarning(client, request, hint, listener)
    await forewarning.before_build()
    async with AsyncExitStack() as copies:  # downloads and saved objects, which the upload reads

        async def find(candidate: DeployRequest) -> tuple[Source, str]:
            source = await find_source(client, candidate, checked.provisions, listener, copies)
            return source, source.found.runtime

        request, source = await kept.first_that_fits(find)
        if request is not kept.request:
            listener.warn(f"this is no model of kind {kept.kind}, so it keeps only its workers and settings")
        request = with_counts_for(source.found.runtime, request, given, kept.kind)
        with listener.pausing():
            await confirm_ending_app(client, request.model, source.found, yes=request.yes)
        provisions = await with_secrets(client, request.model, checked.provisions, source.found.secrets)
        checked = checked._replace(provisions=provisions)
        await check_ports(client, request, checked.provisions.config, source.found, hint)
        if request.project.fetches:  # that start may fail for what else is lacking
            await forewarning.before_upload(source.found)
        source = await add_fetched(client, request, checked, source, listener, copies)
        if not request.project.fetches:
            await forewarning.before_upload(source.found)
        plan = await plan_version(client, request, checked, source)
        announce_plan(plan, listener)
        deadline = client._deadline(DEPLOY_S + _loads_s(plan))
        upload = await upload_files(client, plan, deadline, listener)
    submitted = await submit_version(client, plan, upload, deadline, listener)
    async with AsyncExitStack() as stops:
        if submitted.former_owner:
            from idunno.features.stops.client import reporting_kills  # a first deploy stops nothing

            await stops.enter_async_context(reporting_kills(client, request.model, listener.warn, deadline))
        info = await await_version(client, plan, submitted, deadline, listener)
    if not request.rollout.is_trial:
        await await_last_writes(client, request.model, settled, deadline)
    await report_version(client, plan, info, submitted.former_owner, deadline, listener)
    await attach_reference(client, request, info.version, listener)
    return info


async def _settle(client: Base, request: DeployRequest, listener: Listener) -> Settled:
    """Later steps depend on a volume, and nobody waits through a build for a prompt."""
    settled = await settle_files(client, request.model)
    with listener.pausing():
        await confirm_ending(client, request.model, settled, yes=request.yes or request.rollout.is_trial)
    return settled


def _loads_s(plan: VersionPlan) -> float:
    """The time for slow loads. On GPUs, a rollout replaces one replica after the other."""
    set_s = plan.spec.config.load_timeout
    if not plan.needs.resolved(plan.request.project.inherited).gpus:
        return set_s
    counts = plan.replicas.counts.before(plan.spec.counts)
    each_s = set_s or plan.source.found.run_files.toml.load_timeout_s or GPU_LOAD_S
    return each_s * max(1, counts.wanted, counts.minimum)
