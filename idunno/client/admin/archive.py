# Backups with file contents, under a prefix of a bucket or in a folder
# (docs/internals/decisions/0036-backups.md):
#
#   blocks/ab/HASH
#   snapshots/TIME-CLUSTER-INDEX-RANDOM.backup
#
# Rule: a snapshot is added only when all its blocks are there, and nothing is ever removed.
from __future__ import annotations

import asyncio
import os
import re
import secrets
import time
from collections.abc import Mapping
from pathlib import Path
from typing import IO, TYPE_CHECKING, Final

from idunno.base.disk import Buffer
from idunno.base.errors import Conflict, InvalidArgument, NotFound
from idunno.base.ids import BlockId
from idunno.client.admin.archive_folder import Folder
from idunno.coordinator.state_machine.schema.records import Block
from idunno.plugins.connectors.registry import connector_of, scheme_of

if TYPE_CHECKING:
    from idunno.plugins.connectors.registry import Objects

_NAME: Final = re.compile(r"\d{8}T\d{6}Z-(?P<cluster>[0-9a-f]{8})-(?P<index>\d{1,20})-[0-9a-f]{6}\.backup")
_NAMED: Final = re.compile(rf"(?s)(?P<top>.*/)snapshots/(?P<name>{_NAME.pattern})")
CLUSTERS_SHOWN_MAX: Final = 5


class Archive:
    def __init__(self, objects: Objects) -> None:
        self._objects = objects

    async def lacking(self, sizes: Mapping[BlockId, int]) -> dict[BlockId, int]:
        """Those of the blocks that are not here, or have another size."""
        left = dict(sizes)
        async for key, size in self._objects.sizes("blocks"):
            block = BlockId(key.rpartition("/")[2])
            if left.get(block) == size and key == _key(block):
                del left[block]
        return left

    async def add_block(self, block: BlockId, content: bytes) -> None:
        await self._objects.write(_key(block), content)

    async def read_block(self, block: Block) -> Buffer:
        """Not verified. Raises NotFound, Corrupt."""
        return await self._objects.read(_key(block.block), block.size)

    def block_url(self, block: BlockId) -> str:
        return self._objects.url(_key(block))

    async def add_snapshot(self, path: Path, cluster: str, index: int) -> str:
        """Returns its URL."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        key = f"snapshots/{now}-{cluster[:8]}-{index}-{secrets.token_hex(3)}.backup"
        await self._objects.write(key, path)
        return self._objects.url(key)

    async def download_snapshot(self, name: str | None, file: IO[bytes]) -> str:
        """The newest one by default. Returns its URL. Raises NotFound, Conflict."""
        key = f"snapshots/{name or await self._newest()}"
        await self._objects.download(key, file)
        return self._objects.url(key)

    async def _newest(self) -> str:
        """By the log's order, since the clocks of clients may differ."""
        newest: dict[str, tuple[int, str]] = {}
        async for key, _ in self._objects.sizes("snapshots"):
            if found := _NAME.fullmatch(key.removeprefix("snapshots/")):
                this = int(found["index"]), found[0]
                newest[found["cluster"]] = max(this, newest.get(found["cluster"], this))
        names = sorted((name for _, name in newest.values()), reverse=True)
        if not names:
            raise NotFound(f"{self._objects.url('')} has no complete backup: name what was given to `idunno snapshot`")
        if len(names) > 1:
            urls = ", ".join(self._objects.url(f"snapshots/{name}") for name in names[:CLUSTERS_SHOWN_MAX])
            raise Conflict(f"there are backups of {len(names)} clusters, so name one; the newest of each: {urls}")
        return names[0]


def _key(block: BlockId) -> str:
    return f"blocks/{block[:2]}/{block}"


async def open_archive(where: str | os.PathLike[str]) -> Archive:
    """Raises InvalidArgument."""
    if not (scheme := scheme_of(where)):
        return Archive(Folder(Path(where)))
    connector = connector_of(where)
    if connector is None or connector.kind != "store":
        raise InvalidArgument(f"backups cannot be kept at {scheme}://: name s3://BUCKET/PREFIX or a folder")
    return Archive(await asyncio.to_thread(connector.objects, os.fspath(where)))


def find_archive(source: str) -> tuple[str, str | None] | None:
    """The archive that `source` is or lies in, and the name of the snapshot if it gives one. None
    for a snapshot that stands alone."""
    if not scheme_of(source):
        source = os.path.abspath(source)
    if found := _NAMED.fullmatch(source):
        return found["top"], found["name"]
    return (source, None) if scheme_of(source) or os.path.isdir(source) else None
