"""What a client must know of the model or application for which it prepares a job."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from idunno.base.errors import Incompatible, NotFound, PermissionDenied
from idunno.client.connection.base import Base, Deadline
from idunno.client.serving.failures import check_deployed
from idunno.client.serving.signatures import stored_signature
from idunno.jobs.datasets.spec import STRICT_SINCE, drop_option
from idunno.jobs.pipeline import Pipeline, Step, params_by_step
from idunno.models import parameters
from idunno.models.signature import Signature, declared_columns
from idunno.scheduler.api.applications import GET_PIPELINE, GetPipeline
from idunno.scheduler.api.calls import (
    GET_MODEL,
    MODELS,
    GetModel,
    ListModels,
    ModelInfo,
)

CONTRIBUTION_ROWS: Final = 4_096
"""In a task: seconds of work, and enough for the preparation that CatBoost does in each call."""


class JobTarget(NamedTuple):
    client: Base
    deadline: Deadline
    first: ModelInfo  # the first model that reads the input
    pipeline: Pipeline | None

    @property
    def has_several_readers(self) -> bool:
        return self.pipeline is not None and len(self.pipeline.readers) > 1

    async def signature(self) -> Signature | None:
        return await stored_signature(self.client, self.first.model, self.first.version, self.deadline)

    async def reader_signatures(self) -> list[Signature]:
        """Of all models that read the input."""
        if self.pipeline is not None:
            return await self._signatures(self.pipeline.readers)
        return list(filter(None, [await self.signature()]))

    async def all_columns(self) -> Signature | None:
        """A signature with the columns of all models that read the input."""
        signature = await self.signature()
        for other in await self._signatures(self.pipeline.readers[1:] if self.pipeline else ()):
            signature = signature and replace(
                signature, inputs=signature.inputs + other.inputs, schema=signature.schema + declared_columns(other)
            )
        return signature

    async def supported_drop(self, keep: tuple[str, ...], drop: tuple[str, ...]) -> tuple[str, ...]:
        """Workers of 0.8.0 drop the kept columns, so all must do that until the cluster is
        upgraded. Raises Incompatible if the model could notice."""
        try:
            if set(drop) != set(keep):
                with suppress(PermissionDenied):  # a limited key may not ask, so the node checks the job
                    await self.client._check_upgraded(STRICT_SINCE, drop_option(keep))
        except Incompatible:
            from idunno.jobs.datasets.pieces import may_read  # it would slow every command

            if drop or any(may_read(signature, keep) for signature in await self.reader_signatures()):
                raise
            return keep
        return drop

    async def check_params(self, params: Mapping[str, Any]) -> None:
        """As far as the stored signatures tell. Raises InvalidArgument."""
        if self.pipeline is None or self.pipeline.is_plain:
            if (signature := await self.signature()) is not None and signature.typed:
                parameters.for_model(signature, params)
            return
        signatures = await self._signatures(self.pipeline.steps)
        if sum(signature.typed for signature in signatures) == len(self.pipeline.steps):
            params_by_step(self.pipeline, signatures, params)

    async def batch_size(self, params: Mapping[str, Any]) -> int:
        """For a job that names none. Tasks are otherwise sized by the cost of plain predictions."""
        signature = await self.signature() if parameters.CONTRIBUTIONS in params else None
        if signature is None or signature.kind not in parameters.CONTRIBUTION_KINDS or signature.batching.whole:
            return 0
        is_plain = (self.pipeline is None or self.pipeline.is_plain) and not parameters.declares_contributions(
            signature
        )
        return CONTRIBUTION_ROWS if is_plain and parameters.wants_contributions(params) else 0

    async def _signatures(self, steps: Sequence[Step]) -> list[Signature]:
        return list(filter(None, [await stored_signature(self.client, *step.key, self.deadline) for step in steps]))


async def job_target(client: Base, name: str, deadline: Deadline) -> JobTarget:
    """Raises NotFound, NotReady, Conflict."""
    pipeline = (await client._call(GET_PIPELINE, GetPipeline(name), deadline)).pipeline
    if pipeline is None:
        return JobTarget(client, deadline, await _serving(client, name, deadline), None)
    model, version = pipeline.steps[0].key
    first = await _serving(client, model, deadline)
    if first.version != version and (pinned := await stored_signature(client, model, version, deadline)) is not None:
        first = replace(first, version=version, runtime=pinned.kind)
    return JobTarget(client, deadline, first, pipeline)


async def _serving(client: Base, model: str, deadline: Deadline) -> ModelInfo:
    try:
        info = await client._call(GET_MODEL, GetModel(model), deadline)
    except NotFound:
        known = sorted(found.model for found in (await client._call(MODELS, ListModels(), deadline)).models)
        names = ", ".join(known[:20]) if known else "none"
        raise NotFound(f"there is no model {model!r}; the models are: {names}; see `idunno deploy --help`") from None
    if not info.stopped:  # else the job waits for its start
        check_deployed(info)
    return info
