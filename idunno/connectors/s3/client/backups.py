# A prefix of a bucket as the objects of an archive (client/admin/archive.py).
from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import IO, Final

from idunno.base.errors import Corrupt
from idunno.connectors.s3.client.buckets import Bucket, open_bucket

PART_BYTES: Final = 8 * 1024 * 1024
"""A request has a deadline, so a large snapshot is moved in parts."""
PARTS_AT_ONCE: Final = 4


class Prefix:
    def __init__(self, bucket: Bucket) -> None:
        self._bucket, self._store = bucket, bucket.store

    def url(self, key: str) -> str:
        return self._bucket.url(self._bucket.below(key))

    async def sizes(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        prefix, top = self._bucket.below(folder), self._bucket.below("")
        with self._bucket.errors("list", prefix):
            async for page in self._store.list_async(prefix, chunk_size=1000):
                for found in page:
                    yield found["path"].removeprefix(top), found["size"]

    async def read(self, key: str, size: int) -> memoryview:
        path = self._bucket.below(key)
        with self._bucket.errors("read", path):
            response = await self._store.get_async(path)
            if response.meta["size"] != size:
                raise Corrupt(f"{self.url(key)} does not have {size:,} bytes")
            return memoryview(await response.bytes_async())

    async def download(self, key: str, file: IO[bytes]) -> None:
        path = self._bucket.below(key)
        with self._bucket.errors("read", path):
            size = (await self._store.head_async(path))["size"]
            for at in range(0, size, PART_BYTES):
                file.write(await self._store.get_range_async(path, start=at, end=min(size, at + PART_BYTES)))

    async def write(self, key: str, content: bytes | Path) -> None:
        path = self._bucket.below(key)
        with self._bucket.errors("write", path):
            await self._store.put_async(path, content, chunk_size=PART_BYTES, max_concurrency=PARTS_AT_ONCE)


def open_objects(url: str) -> Prefix:
    """Raises InvalidArgument."""
    return Prefix(open_bucket(url))
