"""The steps of a deploy that store a version's files, record and reference."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from idunno.base.errors import IdunnoError, ModelFailed, from_code
from idunno.client.connection.base import TRANSFER_S, Base, Deadline, new_request
from idunno.client.deploy.conversions import convert
from idunno.client.deploy.planning import VersionPlan
from idunno.client.deploy.request import DeployRequest, Listener
from idunno.client.fetching.stored import FetchedUpload
from idunno.client.serving.model_files import discard_model, owner_of, put_model
from idunno.client.serving.signatures import store_reference
from idunno.client.sources.provenance import fingerprint_with
from idunno.features.machines import client as machines
from idunno.scheduler.api.calls import (
    DEPLOY,
    DeployModel,
    FileVersion,
    ModelInfo,
    gpu_outage_in_words,
    gpus_in_words,
)


class Upload(NamedTuple):
    """The stored files of a version that has no record yet."""

    request_id: str
    files: list[FileVersion]


class Submitted(NamedTuple):
    """A version that the scheduler has accepted."""

    info: ModelInfo
    former_owner: str  # "": the model is new
    message: DeployModel


async def upload_files(client: Base, plan: VersionPlan, deadline: Deadline, listener: Listener) -> Upload:
    """By default it has the time of any transfer, which does not count against `deadline`."""
    request_id, upload_deadline = new_request(), client._deadline(TRANSFER_S)
    model, found = plan.request.model, plan.source.found
    parts: list[ImageUpload | FetchedUpload] = []
    if found.fetched is not None:
        parts.append(FetchedUpload(client, model, request_id, found.fetched))
    if found.image is not None:
        from idunno.client.serving.image_files import ImageUpload  # other deploys need no reader of archives

        parts.append(ImageUpload(client, model, request_id, found.image, plan.needs))
    private: list[FileVersion] = []
    try:
        for part in parts:
            private += await part.store(listener.inform, listener.sent)
            upload_deadline.renew_default()
        sent = None if found.image else listener.sent
        files = await put_model(client, model, request_id, found, upload_deadline, sent)
    except BaseException:
        for part in parts:
            await part.discard()
        raise
    deadline.renew_default()
    return Upload(request_id, [*files, *private])


async def submit_version(
    client: Base, plan: VersionPlan, upload: Upload, deadline: Deadline, listener: Listener
) -> Submitted:
    """Have the files converted if they need it, and record the version. A refusal deletes them."""
    model = plan.request.model
    if (conversion := plan.source.found.conversion) is not None:
        upload = upload._replace(files=await convert(client, model, conversion, upload.files, listener.inform))
        deadline.renew_default()
    message = _message(plan, upload)
    try:
        if owner := await owner_of(client, model):
            await _settle_conflicts(client, plan.request, upload, listener)
            deadline.renew_default()
    except BaseException:  # also a refusal at the terminal
        await discard_model(client, upload.files)
        raise
    try:
        info = await client._call(DEPLOY, replace(message, accepts_conflicts=bool(owner)), deadline)
    except IdunnoError as error:
        await discard_model(client, upload.files, error)
        raise
    if text := machines.notice(info, plan.request.needs, plan.needs):
        listener.inform(text)
    if info.gpus:
        listener.inform(f"each replica of version {info.version} reserves {gpus_in_words(info)}")
    if info.causes_outage:
        listener.warn(gpu_outage_in_words(model))
    return Submitted(info, owner, message)


async def _settle_conflicts(client: Base, request: DeployRequest, upload: Upload, listener: Listener) -> None:
    from idunno.features.volumes.client.conflicts import settle_conflicts  # a first deploy has none

    def confirm(action: str) -> None:
        with listener.pausing():
            client._confirm(action, yes=False, refusal=ModelFailed)

    await settle_conflicts(client, request.model, upload.files, None if request.yes else confirm, listener.warn)


def _message(plan: VersionPlan, upload: Upload) -> DeployModel:
    request, source, provisions = plan.request, plan.source, plan.checked.provisions
    return DeployModel(
        model=request.model,
        runtime=plan.spec.runtime,
        files=upload.files,
        request=upload.request_id,
        workers=plan.replicas.counts.wanted,
        workers_min=plan.replicas.counts.minimum,
        workers_max=plan.replicas.counts.maximum,
        replication=plan.replicas.replication,
        batch_size=request.batch_size or 0,
        weight=1.0 if request.weight is None else request.weight,
        needs=plan.needs,
        access=provisions.access,
        sealed_env=provisions.env_file.sealed,
        settings=plan.settings,
        trial=request.rollout.canary if request.rollout.is_trial else None,
        strict=request.rollout.strict,
        must_answer=request.must_answer,
        rule=plan.checked.rule,
        has_example=bool(source.checks),
        keep_owner=request.keep_owner,
        source=source.origin,
        fingerprint=fingerprint_with(provisions.fingerprint(source.fingerprint), request.needs, provisions.access),
        followed=source.resolved.followed,
        is_unattended=source.resolved.is_unattended,
        knows_fetched=True,
    )


async def attach_reference(client: Base, request: DeployRequest, version: int, listener: Listener) -> None:
    """Store the table against which the version's drift is measured, if the request has one."""
    if request.reference is None:
        return
    model = request.model
    try:
        await store_reference(client, model, request.reference, version, request.reference_exclude, listener.warn)
    except IdunnoError as error:
        retry = f"`idunno drift {model} --version {version} --reference FILE` tries again"
        raise from_code(error.code, f"{model} version {version} is deployed, but {error}; {retry}") from None
