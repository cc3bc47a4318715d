"""Fetches and verifies the layers of an image that a worker lacks, as Podman asks for them."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Callable, Container, Mapping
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
"""So one large layer does not hold up the others. Each takes a few blocks of memory."""
MAGIC_BYTES: Final = 8


class MissingLayers:
    """The layers of one load. Fetching one raises Unresolvable, and as FileClient does."""

    def __init__(
        self, store: FileClient, files: Mapping[StoredLayer, ModelFile], on_step: Callable[[str], None]
    ) -> None:
        self._store, self._files, self._on_step = store, files, on_step
        self._slots = asyncio.Semaphore(LAYERS_AT_ONCE)
        self._verified: set[StoredLayer] = set()
        self.bodies: dict[StoredLayer, Body] = {layer: partial(self._fetch, layer) for layer in files}
        self.timeout_s = TRANSFER_S + slow_link_s(sum(layer.size for layer in files))
        """For all of them, since they share the link."""

    async def verify(self, digests: Container[str]) -> None:
        """Read those with these digests now."""
        for layer in self._files:
            if layer.digest in digests:
                await self._fetch(layer, _discard)

    async def verify_rest(self) -> None:
        """Read those that Podman has not asked for, since it has them from other blocks."""
        for layer in self._files:
            if layer not in self._verified:
                await self._fetch(layer, _discard)

    async def _fetch(self, layer: StoredLayer, send: Send) -> None:
        """The last piece is sent only if the layer is right, so Podman unpacks no other."""
        hasher, start, what = hashlib.sha256(), bytearray(), f"layer {layer.digest[:12]}"

        def check_digest() -> None:
            if hasher.hexdigest() != layer.digest:
                raise invalid(f"{what} does not match its digest")

        async def sink(offset: int, piece: Buffer) -> None:
            start.extend(piece[: MAGIC_BYTES - len(start)])
            if compression_of(bytes(start)):  # Podman would unpack it to any size
                raise invalid(f"{what} is compressed")
            await in_thread(hasher.update, piece)
            if offset + len(piece) >= layer.size:
                check_digest()
                self._verified.add(layer)
            await send(piece)

        async with self._slots:
            self.report()
            await self._store.fetch(self._files[layer].blocks, sink, what=what, timeout_s=self.timeout_s)
        check_digest()  # an empty file has no piece
        self._verified.add(layer)
        self.report()

    def report(self) -> None:
        """Name the lowest layer that has yet to arrive. Podman unpacks from the lowest up."""
        for number, layer in enumerate(self._files, 1):
            if layer not in self._verified:
                size = f" ({megabytes(layer.size)})" if layer.size >= 10**6 else ""
                self._on_step(f"fetching layer {number} of {len(self._files)}{size}")
                return
        self._on_step("unpacking the image")


async def _discard(piece: Buffer) -> None:
    """The `Send` of a layer that is only verified."""
