"""Compares a container of a cluster file with the serving version, without a build or a pull."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from idunno.base.errors import Unavailable
from idunno.base.tasks import in_thread
from idunno.client.connection.base import Base
from idunno.client.containers.engine import find_engine
from idunno.client.containers.images import archive_fingerprint
from idunno.client.deploy.container_choice import with_serving_python
from idunno.client.deploy.containers import container_plan, stated_needs, version_fingerprint
from idunno.client.deploy.request import DeployRequest
from idunno.client.serving.stored import stored_bytes, stored_run_files
from idunno.client.sources.provenance import Resolved
from idunno.features.machines import client as machines
from idunno.models import model_toml
from idunno.models.hosted.variables import COMPOSE_BUILD
from idunno.models.images.archive import read_archive
from idunno.models.kinds.launch import Launch
from idunno.planner.builds.plans import ContainerPlan
from idunno.planner.builds.versions import container_version, recorded_flags
from idunno.planner.projects.survey import in_this_survey, surveying
from idunno.scheduler.api.applications import StoredModel
from idunno.scheduler.api.calls import VERSIONS, ByModel


async def compare_container(
    client: Base, resolved: Resolved, request: DeployRequest, stored: StoredModel | None
) -> tuple[str, bool, dict[str, str]]:
    """The fingerprint that the version would get, whether `stored` is that version, and its secrets
    as in FoundModel."""
    request = await with_serving_python(client, request)
    with surveying():
        plan = await in_thread(in_this_survey(container_plan), resolved.path, request)
    launch = Launch() if stored is None else (await stored_run_files(client, stored)).launch
    of_image = await _image_fingerprint(plan, stored.needs.container if stored else "")
    planned = await in_thread(container_version, plan, None)
    secrets = dict(planned.secrets)
    is_serving = False
    if stored is not None and launch.container is not None:
        if not of_image and await _source_of(client, stored) == resolved.source:
            of_image = launch.container.fingerprint
        if await _has_released_digest(plan, launch.container.fingerprint):
            of_image = launch.container.fingerprint
            del secrets[COMPOSE_BUILD]
        wanted = of_image, recorded_flags(plan), plan.options.route, dict(plan.options.env)
        is_same_start = wanted == (launch.container.fingerprint, launch.container.flags, launch.route, launch.env)
        is_same_start &= planned.run_files.launch.defaults == launch.defaults
        is_serving = is_same_start and await _has_files(client, stored, plan)
    if not is_serving:  # so that `apply` fails before its first change
        needs = stated_needs(plan, request).before(machines.NOTHING)
        await machines.container_architecture(
            client, request.model, needs, request.counts, is_trial=request.rollout.is_trial
        )
    return await in_thread(version_fingerprint, plan, of_image), is_serving, secrets


async def _has_released_digest(plan: ContainerPlan, fingerprint: str) -> bool:
    """Whether release 0.6.0 has built these sources with the same private arguments."""
    if plan.build is None or not plan.build.inputs.of_compose:
        return False
    return fingerprint == await in_thread(partial(plan.build.digest, as_released=True))


async def _image_fingerprint(plan: ContainerPlan, architecture: str) -> str:
    """As in Container; "" for a name that only a registry knows."""
    if plan.build is not None:
        return await in_thread(plan.build.digest)
    if plan.archive is not None:
        return archive_fingerprint(plan, await in_thread(read_archive, plan.archive, architecture))
    with suppress(Unavailable):  # only a deploy needs an engine
        engine = await find_engine()
        if (local := await engine.image(plan.reference)) is not None:
            return local.id
    return ""


async def _source_of(client: Base, stored: StoredModel) -> str:
    deployments = (await client._call(VERSIONS, ByModel(stored.settings.model))).deployments
    return next((one.source for one in deployments if one.version == stored.settings.version), "")


async def _has_files(client: Base, stored: StoredModel, plan: ContainerPlan) -> bool:
    """Whether it has the plan's model.toml, and the files that this names."""
    if not plan.files:
        return all(file.path != model_toml.NAME for file in stored.files)
    for file in plan.files:
        content = await in_thread(file.path.read_bytes) if file.path else file.content
        if content != await stored_bytes(client, stored, file.name):
            return False
    return True
