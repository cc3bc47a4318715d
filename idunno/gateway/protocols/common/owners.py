"""Tells an admin who rolls back over HTTP that the model has changed its owner."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from idunno.base.errors import IdunnoError
from idunno.gateway.http.request import Request
from idunno.gateway.protocols.common.notes import set_note

if TYPE_CHECKING:
    from idunno.client.api import Cluster


@asynccontextmanager
async def noting_new_owner(request: Request, cluster: Cluster, model: str) -> AsyncIterator[None]:
    """The response gets a note if the model has another owner after the block."""
    from idunno.client.serving.model_files import new_owner_in_words, owner_of  # most gateways never load the client

    old = await owner_of(cluster, model)
    yield
    try:
        if old and (new := await owner_of(cluster, model)) not in ("", old):
            set_note(request, new_owner_in_words(model, old, new))
    except IdunnoError as error:  # the change is made, so the request must not fail
        set_note(request, f"could not check whether {model} still belongs to {old}: {error}")
