# Tells what a model takes and gives. The first worker that loads a
# version of a model writes that down in SDFS (idunno/models/signature.py).
from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Final

import msgspec

from idunno.base.errors import NotFound
from idunno.base.structs import AsDataclass
from idunno.client.connection.base import Deadline
from idunno.client.files.folders import Folders
from idunno.client.files.transfer import sink_of
from idunno.features.drift.api import QUALITY, Quality
from idunno.models.signature import (
    DEFAULT,
    Contract,
    batching_note,
    contract_name,
    decode,
    fits_labels,
    takes_files,
    takes_whole,
)
from idunno.scheduler.api.calls import GET_MODEL, VERSIONS, ByModel, GetModel, ModelInfo

HOW_TO_MERGE: Final = (
    "if each row's output depends on that row alone, `batch = true` in its model.toml lets requests share a call, "
    "which is faster under load"
)


class ModelContract(Contract, AsDataclass, frozen=True, kw_only=True, omit_defaults=False):
    """What a model takes and gives, and how its queries run."""

    model: str
    version: int
    state: str  # undeployed | deployed | failed
    versions: list[int]  # the one that serves, and those to which `rollback` can go


class Contracts(Folders):
    async def contract(self, model: str) -> ModelContract:
        """Tell what a model takes and gives, and whether its queries run together.

        Raises NotFound, also while no worker has loaded the model yet.

        >>> [port.shape for port in (await cluster.contract("digits")).inputs]
        """
        deadline = self._deadline()
        info = await self._ask(GET_MODEL, GetModel(model), deadline)
        found = await self._stored_contract(info, deadline)
        if found is None:
            raise NotFound(
                f"what {model} version {info.version} takes is not known yet: the first worker that loads it finds that "
                f"out; see `idunno explain {model}`"
            )
        versions = (await self._ask(VERSIONS, ByModel(model), deadline)).versions
        return ModelContract(
            model=model,
            version=info.version,
            state=info.state,
            versions=versions,
            **msgspec.structs.asdict(found),
        )

    async def quality(self, model: str) -> Quality:
        """Tell on which of the last days a model was asked or answered otherwise than before.

        Raises NotFound, and PermissionDenied for others than its owner and admins.

        >>> [(day.day, day.differences) for day in (await cluster.quality("digits")).days]
        """
        return await self._ask(QUALITY, ByModel(model))

    async def _stored_contract(self, info: ModelInfo, deadline: Deadline) -> Contract | None:
        """None if no worker has written it yet. Workers of earlier releases never do."""
        content = io.BytesIO()
        try:
            await self._get_file(contract_name(info.model, info.version), sink_of(content), deadline=deadline)
        except NotFound:
            return None
        return decode(content.getvalue())

    async def _takes_files(self, info: ModelInfo, deadline: Deadline) -> bool:
        """Whether a file of any kind is one query of the model."""
        return info.runtime != "onnx" and takes_files(await self._stored_contract(info, deadline))


def could_merge(contract: Contract) -> bool:
    """Whether the model has passed the batch-invariance check, and only its owner's word is
    missing."""
    return bool(contract.batched) and contract.merged is False and not (contract.batch or contract.missing_apart)


def to_know(model: str, contract: Contract) -> Iterator[str]:
    """What the user of a new model must know, in one line each."""
    if contract.batched is False and contract.batch != 1:
        where = " in jobs, and each request whole" if contract.whole else ""
        yield f"{model} answers one query at a time{where}{contract.why and f': {contract.why}'}"
    if contract.missing_apart:
        yield f"{model}: {batching_note(contract)}"
    if could_merge(contract):
        yield f"{model} gets each request in a call of its own; {HOW_TO_MERGE}"
    if unknown := contract.sources.get("missing"):
        yield (
            f"{unknown}, so which one is a missing text is not known: it stays empty, unless the model's .toml says "
            'missing = "nan"'
        )
    if contract.top_k and not any(fits_labels(port, len(contract.labels)) for port in contract.outputs):
        yield (
            f"how many values an output of {model} has is not known: only answers with {len(contract.labels)} values get "
            "labels"
        )
    if takes_whole(contract) or not any(port.meaning == "picture" for port in contract.inputs):
        return
    source = contract.sources.get("picture", "")
    if contract.picture is None:
        yield f"{model} takes arrays, but no pictures: {source}; a [picture] in its .toml file may say how to prepare them"
    elif source == DEFAULT and any(port.type.startswith("float") for port in contract.inputs):
        yield (
            f"no file says how pictures for {model} are prepared, so they are only resized and scaled: models of "
            f"torchvision want mean and deviation too, in a .toml file beside the model; see `idunno models {model} --toml`"
        )
