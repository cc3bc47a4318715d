# Reads model signatures. The first worker that loads a version writes its signature to SDFS
# (idunno/models/signature.py).
from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument, NotFound
from idunno.base.structs import AsDataclass
from idunno.client.connection.base import Base, Deadline, new_request
from idunno.client.files.files import read_file
from idunno.features.drift.api import QUALITY, SET_REFERENCE, Drift, PutReference
from idunno.features.execution.api import MODEL_PARTS, ModelParts
from idunno.features.footprints.api import FOOTPRINTS, AskFootprints, Footprint
from idunno.features.gpus.api import MODEL_DEVICES, AskDevices
from idunno.models import vectors
from idunno.models.batching import IF_INDEPENDENT, BatchPolicy, Mode
from idunno.models.hosted.devices import DeviceUse
from idunno.models.hosted.needs import CPU
from idunno.models.openai import EMBEDDINGS
from idunno.models.options import Options
from idunno.models.signature import (
    IMAGE,
    Signature,
    declares_tensors,
    decode,
    fits_labels,
    signature_name,
    takes_files,
    takes_raw,
)
from idunno.plugins.connectors.registry import scheme_of
from idunno.scheduler.api.applications import ByVersion
from idunno.scheduler.api.calls import (
    GET_MODEL,
    VERSIONS,
    ByModel,
    Deployment,
    GetModel,
    ModelInfo,
    ReplicaInfo,
    gpus_in_words,
)
from idunno.scheduler.api.processes import PROCESS_ENDS, ProcessEnds

HOW_TO_MERGE: Final = f"{IF_INDEPENDENT}: requests then share a call, which is faster under load"

log = logging.getLogger("idunno.client")


class ModelSignature(Signature, AsDataclass, frozen=True, kw_only=True, omit_defaults=False):
    """A model's inputs, outputs, preprocessing and batching."""

    model: str
    version: int
    state: str  # undeployed | deployed | failed
    versions: list[int]  # the one that serves, and those to which `rollback` can go
    loading: bool = False  # workers are loading it; `state` is "undeployed" until they finish
    owner: str = ""
    co_owners: list[str] = msgspec.field(default_factory=list)
    deployments: list[Deployment] = msgspec.field(default_factory=list)  # of all kept versions
    device: str = CPU  # cpu | gpu, as deployed
    devices: dict[str, DeviceUse] = msgspec.field(default_factory=dict)  # the GPUs that were found, by worker
    reserves: str = ""  # what each replica of a container has of the GPUs
    replicas: list[ReplicaInfo] = msgspec.field(default_factory=list)


class Signatures(Base):
    async def signature(self, model: str) -> ModelSignature:
        """Return a model's signature: its inputs and outputs, and whether rows are batched.

        Raises NotFound, also while no worker has loaded the model yet.

        >>> [spec.shape for spec in (await cluster.signature("digits")).inputs]
        """
        deadline = self._deadline()
        info = await self._call(GET_MODEL, GetModel(model), deadline)
        found = await stored_signature(self, info.model, info.version, deadline)
        if found is None:
            state = "is loading" if info.loading else "has not been loaded"
            raise NotFound(
                f"{model} version {info.version} {state}, so its signature is not known yet: see `idunno explain {model}`"
            )
        kept = await self._call(VERSIONS, ByModel(model), deadline)
        devices = {}
        if info.device != CPU and not info.gpus:
            devices = (await self._call(MODEL_DEVICES, AskDevices(info.model, info.version), deadline)).by_worker
        return ModelSignature(
            model=model,
            version=info.version,
            state=info.state,
            versions=kept.versions,
            owner=info.owner,
            co_owners=kept.co_owners,
            deployments=kept.deployments,
            loading=info.loading,
            device=info.device,
            devices=devices,
            reserves=gpus_in_words(info) if info.gpus else "",
            replicas=info.replicas,
            **msgspec.structs.asdict(msgspec.structs.replace(found, source=info.source or found.source)),
        )

    async def process_ends(self, model: str) -> ProcessEnds:
        """Return why the last processes of a model have ended, the newest first. Raises NotFound.

        >>> [(end.node, end.reason) for end in (await cluster.process_ends("digits")).ends]
        """
        return await self._call(PROCESS_ENDS, ByModel(model))

    async def footprints(self, model: str = "") -> dict[str, Footprint]:
        """Return the memory and disk that each model takes, or only this one. Raises NotFound.

        >>> {name: one.disk for name, one in (await cluster.footprints()).items()}
        """
        return (await self._call(FOOTPRINTS, AskFootprints(model))).models

    async def app_url(self, model: str) -> str:
        """Return a web app's HTTPS URL, without a final slash. It waits for a pending certificate.

        Raises NotFound with the cause if there is none, as in a cluster without a domain.

        >>> await cluster.app_url("shop")
        """
        from idunno.features.domain.client.waiting import wait_for_hosts

        found = await wait_for_hosts(self, model, log.info)
        if working := found.working():
            return working[0].url
        why = "; ".join(found.obstacles()) or "that needs a domain, and a deployed web app with a host name"
        raise NotFound(f"{model} has no HTTPS URL: {why}; see `idunno docs domain`")

    async def drift(self, model: str) -> Drift:
        """Return the drift of a model's inputs and outputs for each recent day.

        Raises NotFound, and PermissionDenied unless you are its owner or an admin.

        >>> [(day.day, day.differences) for day in (await cluster.drift("digits")).days]
        """
        return await self._call(QUALITY, ByModel(model))

    async def set_reference(
        self,
        model: str,
        table: Any,
        *,
        version: int = 0,
        exclude: Sequence[str] = (),
        told: Callable[[str], None] | None = None,
    ) -> None:
        """Measure the drift of a model's inputs against `table`, usually its training data.

        `table` is a local file, or a DataFrame or array as `infer` takes it; None goes back to
        comparing with the days before. It is read here, as the model reads a request, and only its
        profile is stored. That belongs to one `version`; 0 means the serving one. `exclude` names
        columns to leave out, such as the label for a model that takes its columns by position.
        `told` gets notices, which are logged by default. Raises NotFound, InvalidArgument, OSError.

        >>> await cluster.set_reference("iris", None)
        """
        await store_reference(self, model, table, version, exclude, told or log.warning)


async def stored_signature(client: Base, model: str, version: int, deadline: Deadline) -> Signature | None:
    """None if no worker has written it yet."""
    try:
        return decode(await read_file(client, signature_name(model, version), deadline))
    except NotFound:
        return None


async def parts_of(client: Base, found: ModelSignature) -> ModelParts:
    return await client._call(MODEL_PARTS, ByVersion(found.model, found.version))


async def takes_any_file(client: Base, info: ModelInfo, deadline: Deadline) -> bool:
    """Whether a file of any kind is one input of the model."""
    return not declares_tensors(info.runtime) and takes_files(
        await stored_signature(client, info.model, info.version, deadline)
    )


async def store_reference(
    client: Base, model: str, table: Any, version: int, exclude: Sequence[str], report: Callable[[str], None]
) -> None:
    version, profile = version or (await client._call(GET_MODEL, GetModel(model))).version, b""
    if table is not None:
        if (signature := await stored_signature(client, model, version, client._deadline())) is None:
            raise NotFound(f"no worker has loaded version {version} of {model}: see `idunno models {model}`")
        columns = (exclude,) if isinstance(exclude, str) else tuple(exclude)
        profile, notes = await asyncio.to_thread(_profile, table, signature, columns)
        for text in notes:
            report(text)
    await client._change_routes(SET_REFERENCE, PutReference(model, version, profile, new_request()))


def check_reference(table: Any) -> None:
    """Raises InvalidArgument or OSError for a path that is no local file."""
    if isinstance(table, str | os.PathLike):
        if scheme := scheme_of(table):
            raise InvalidArgument(f"a reference table is not read from {scheme}://: download it first")
        open(table, "rb").close()


def _profile(table: Any, signature: Signature, exclude: tuple[str, ...]) -> tuple[bytes, list[str]]:
    from idunno.client.serving.python_input import open_path, open_value
    from idunno.features.drift.client import profile_of
    from idunno.inputs.common.column_matching import column_spec

    check_reference(table)
    is_path = isinstance(table, str | os.PathLike)
    name = Path(table).name if is_path else f"the given {type(table).__name__}"
    file, kind = open_path(Path(table)) if is_path else open_value(table, signature, Options(drop=exclude))
    try:
        with file:
            return profile_of(name, table if is_path else file, kind, signature, exclude)
    except InvalidArgument as error:
        hint = (
            ""
            if exclude or column_spec(signature).names
            else " (`--reference-exclude COLUMN` leaves out a label or an id)"
        )
        raise InvalidArgument(f"{name} cannot be the reference: {error}{hint}") from None


def in_one_call(policy: BatchPolicy) -> str:
    """How a model with `whole` is called, and why."""
    what = "each request and each job in one call"
    return f"{what}: {policy.explanation}" if policy.rows_interact else f"{what}; {IF_INDEPENDENT}"


def could_merge(signature: Signature) -> bool:
    """Whether the model has passed the batch-invariance check, and only needs `batch = true`."""
    policy = signature.batching
    return policy.mode is Mode.TOGETHER and policy.merged is False and not policy.size


def vectors_notice(model: str, before: int, old: Signature, version: int, new: Signature) -> str:
    """For the user who has replaced an embedding model: whether stored vectors stay usable."""
    if old.probes and new.task and EMBEDDINGS not in new.endpoints:
        return (
            f"warning: version {before} embeds texts, but version {version} is for {new.task}: if `--task` is "
            f"missing, go back with `idunno rollback {model}`"
        )
    if not old.probes or EMBEDDINGS not in new.endpoints:
        return ""
    fits, how = vectors.comparison(old.probes, new.probes)
    if fits:
        return how and f"the vectors of version {version} differ slightly from those of version {before}: {how}"
    return (
        f"warning: do not mix the vectors of version {version} with those of version {before}: {how}; embed stored "
        f"texts again, or go back with `idunno rollback {model}`, which also ends a canary that mixes them"
    )


def deploy_notices(model: str, signature: Signature) -> Iterator[str]:
    """One-line notices for the user who has deployed a model."""
    from idunno.models.kinds.interface import EXPECT

    for mismatch in signature.mismatches or ():
        yield f"warning: {model} may predict otherwise than where it was trained, because {mismatch}; {EXPECT}"
    policy = signature.batching
    if policy.whole:
        yield f"{model} gets {in_one_call(policy)}"
    elif policy.mode is Mode.ALONE and policy.size != 1:
        yield f"{model} runs one row at a time{policy.explanation and f': {policy.explanation}'}"
    if policy.mode is Mode.MISSING_ALONE:
        yield f"{model}: {policy.note}"
    if could_merge(signature):
        yield f"{model} gets each request in a call of its own; {HOW_TO_MERGE}"
    yield from (f"warning: {text}" for text in signature.warnings)
    if signature.top_k and not any(fits_labels(spec, len(signature.labels)) for spec in signature.outputs):
        yield (f"the output size of {model} is not known: only outputs with {len(signature.labels)} values get labels")
    if signature.image is None and not takes_raw(signature) and any(one.meaning == IMAGE for one in signature.inputs):
        yield f"{model} takes arrays, but no images: {signature.sources.get(IMAGE, '')}"
