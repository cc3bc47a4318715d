"""A worker's images, on a file store in memory."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any, cast

import msgspec

from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.models.hosted.containers import Container, own_architecture
from idunno.models.images.paths import config_path, layer_path
from idunno.models.kinds.files import ENTRY
from idunno.models.kinds.launch import Launch
from idunno.sandbox.containers.podman import Podman
from idunno.sdfs.client.download import Sink
from idunno.sdfs.core.block_id import block_id
from idunno.worker.images.images import Images
from idunno.worker.images.store import ImageStore
from tests.support.samples.saved_images import config_of, sha
from tests.support.state_machine import World


def version_of(*layers: bytes, **fields: Any) -> dict[str, bytes]:
    """The files of a version, by path."""
    config = config_of(layers, **fields)
    entry = msgspec.json.encode({"launch": Launch(container=Container(sha(config), own_architecture()))})
    return {ENTRY: entry, config_path(sha(config)): config} | {layer_path(sha(one)): one for one in layers}


class Worker:
    """It is also the file client and the log of its `images`."""

    def __init__(self, directory: Path, podman: Podman) -> None:
        self.folder, self._podman = directory / "records", podman
        self.world = World.newest()
        self.machine = self.world.machine
        self.fetched: list[bytes] = []  # only layers
        self._contents: dict[str, bytes] = {}
        self.restart()

    def restart(self) -> None:
        self.store = ImageStore(self.folder, self._podman)
        self.images = Images(self.store, cast(Any, self), cast(Any, self))

    def held(self, version: Mapping[str, bytes]) -> AbstractAsyncContextManager[str]:
        files = []
        for path, content in version.items():
            block = Block(block_id(content), len(content))
            self._contents[block.block] = content
            files.append(ModelFile(path, f".idunno/models/app/private/r/{path}", 1, block.size, (block,)))
        return self.images.held(files, own_architecture(), lambda step: None)

    async def load(self, version: Mapping[str, bytes]) -> str:
        async with self.held(version) as image:
            return image

    async def fetch(self, blocks: Sequence[Block], sink: Sink, *, what: str, timeout_s: float) -> None:
        content = self._contents[blocks[0].block]
        if what.startswith("layer"):
            self.fetched.append(content)
        for offset, piece in ((0, content[:1]), (1, content[1:])):  # a hand-made file may have any blocks
            await sink(offset, piece)

    async def read(self, timeout_s: float) -> ClusterStateMachine:
        return self.world.machine
