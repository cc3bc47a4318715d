"""Turns the failed requests of this node's gateway into lines of their models' logs."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.features.model_logs.core.failed_requests import FailedRequest
from idunno.features.model_logs.service.store import LogStore
from idunno.ipc.masking import MASK, Mask
from idunno.sdfs.core.block_id import Offload

log = logging.getLogger("idunno.node")

BATCHES_MAX: Final = 256
SECRETS_S: Final = 0.5
"""It takes time only if this node lacks their key."""

type SecretsOf = Callable[[str, int], Awaitable[Mapping[str, str]]]
"""Returns the secrets of a model's version. Raises IdunnoError."""


class RequestLines:
    """A queue of the gateway's reports. Their paths are masked here, since it has no secrets."""

    def __init__(self, store: LogStore, secrets_of: SecretsOf, offload: Offload) -> None:
        self._store, self._secrets_of, self._offload = store, secrets_of, offload
        self._batches = asyncio.Queue[bytes](BATCHES_MAX)
        self._dropped = 0

    def add(self, batch: bytes) -> None:
        try:
            self._batches.put_nowait(batch)
        except asyncio.QueueFull:
            self._dropped += 1

    async def run(self) -> None:
        """Until it is cancelled."""
        while True:
            batch = msgspec.msgpack.decode(await self._batches.get(), type=list[FailedRequest])
            for version in sorted({one.version for one in batch}):
                await self._write([one for one in batch if one.version == version])
            if self._dropped and self._batches.empty():
                log.warning("failed requests are missing in models' logs", extra={"reports": self._dropped})
                self._dropped = 0

    async def _write(self, requests: list[FailedRequest]) -> None:
        model, version = requests[0].model, requests[0].version
        try:
            async with asyncio.timeout(SECRETS_S):
                secrets = await self._secrets_of(model, version)
        except IdunnoError, TimeoutError:  # any part of a path may be one
            masked = [one.masked(lambda _: MASK) for one in requests]
        else:
            masked = await self._offload(partial(_masked, requests, secrets))
        for request in masked:
            self._store.add_request(model, version, request.text(), request.kind())


def _masked(requests: list[FailedRequest], secrets: Mapping[str, str]) -> list[FailedRequest]:
    mask = Mask(secrets.values())
    return [one.masked(mask.text) for one in requests]
