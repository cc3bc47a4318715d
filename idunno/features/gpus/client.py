"""The warning about containers that have GPUs, and may compute on the CPU."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from idunno.base.errors import IdunnoError
from idunno.base.text import some_of
from idunno.client.connection.base import Base
from idunno.features.gpus.api import MODEL_DEVICES, AskDevices
from idunno.models.hosted.devices import UNOPENED
from idunno.scheduler.api.calls import ModelInfo


async def warn_of_unopened_gpus(client: Base, info: ModelInfo, warn: Callable[[str], None]) -> None:
    """Call it once the version has loaded."""
    if not info.gpus:
        return
    with suppress(IdunnoError):  # it has loaded all the same
        if nodes := (await client._call(MODEL_DEVICES, AskDevices(info.model, info.version))).unopened_on:
            warn(f"warning: on {some_of(nodes)}, {UNOPENED}")
