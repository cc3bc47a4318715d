"""Fetches and verifies the layers of an image that a worker lacks, as Podman asks for them."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Final

from idunno.base.disk import Buffer
from idunno.base.tasks import in_thread
from idunno.base.times import slow_link_s
from idunno.coordinator.state_machine.schema.records import ModelFile
from idunno.models.images.config import compression_of
from idunno.sandbox.host.limits import megabytes
from idunno.sdfs.client.file_client import FileClient
from idunno.worker.images.registry import Body, Send
from idunno.worker.images.versions import StoredLayer, invalid
from idunno.worker.storage.stored_files import TRANSFER_S

LAYERS_AT_ONCE: Final = 2
"""So a large layer does not hold up those below it. Each takes a few blocks of memory."""


class MissingLayers:
    """The layers of one load. Fetching one raises Unresolvable, and as FileClient does."""

    def __init__(
        self, store: FileClient, files: Mapping[StoredLayer, ModelFile], on_step: Callable[[str], None]
    ) -> None:
        self._store, self._files, self._on_step = store, files, on_step
        self._slots = asyncio.Semaphore(LAYERS_AT_ONCE)
        self._under_way: list[StoredLayer] = []
        self._verified: set[StoredLayer] = set()
        self.bodies: dict[StoredLayer, Body] = {layer: partial(self._fetch, layer) for layer in files}
        self.timeout_s = TRANSFER_S + slow_link_s(sum(layer.size for layer in files))
        """For all of them, since they share the link."""

    async def verify_rest(self) -> None:
        """Read those that Podman has not asked for, since it has them from other blocks."""
        for layer in self._files:
            if layer not in self._verified:
                await self._fetch(layer, _discard)

    async def _fetch(self, layer: StoredLayer, send: Send) -> None:
        """The last piece is sent only if the layer is right, so Podman unpacks no other."""
        hasher, what = hashlib.sha256(), f"layer {layer.digest[:12]}"

        def check_digest() -> None:
            if hasher.hexdigest() != layer.digest:
                raise invalid(f"{what} does not match its digest")

        async def sink(offset: int, piece: Buffer) -> None:
            if offset == 0 and compression_of(bytes(piece[:8])):  # Podman would unpack it to any size
                raise invalid(f"{what} is compressed")
            await in_thread(hasher.update, piece)
            if offset + len(piece) >= layer.size:
                check_digest()
                self._verified.add(layer)
            await send(piece)

        async with self._slots:
            with self._reported(layer):
                await self._store.fetch(self._files[layer].blocks, sink, what=what, timeout_s=self.timeout_s)
        check_digest()  # an empty file has no piece

    @contextmanager
    def _reported(self, layer: StoredLayer) -> Iterator[None]:
        self._under_way.append(layer)
        self._on_step(self._step())
        try:
            yield
        finally:
            self._under_way.remove(layer)
        self._on_step(self._step())

    def _step(self) -> str:
        for number, layer in enumerate(self._files, 1):
            if layer in self._under_way:
                size = f" ({megabytes(layer.size)})" if layer.size >= 10**6 else ""
                return f"fetching layer {number} of {len(self._files)}{size}"
        return "unpacking the image"


async def _discard(piece: Buffer) -> None:
    """The `Send` of a layer that is only verified."""
