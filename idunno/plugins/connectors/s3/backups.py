# A prefix of a bucket as the objects of an archive.
from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import IO, Final

from obstore.store import S3Store

from idunno.plugins.connectors.interface import Corrupt
from idunno.plugins.connectors.s3.store import open_bucket

PART_BYTES: Final = 8 * 1024 * 1024
"""A request has a deadline, so a large snapshot is moved in parts."""
PARTS_AT_ONCE: Final = 4


class Prefix:
    def __init__(self, url: str) -> None:
        self._bucket = open_bucket(url)

    def url(self, key: str) -> str:
        return self._bucket.url(self._bucket.below(key))

    async def sizes(self, folder: str) -> AsyncIterator[tuple[str, int]]:
        prefix, top = self._bucket.below(folder), self._bucket.below("")
        async for page in self._bucket.pages(prefix):
            for found in page:
                yield found["path"].removeprefix(top), found["size"]

    async def read(self, key: str, size: int) -> memoryview:
        async def get(store: S3Store) -> memoryview:
            response = await store.get_async(path)
            if response.meta["size"] != size:
                raise Corrupt(f"{self.url(key)} does not have {size:,} bytes")
            return memoryview(await response.bytes_async())

        path = self._bucket.below(key)
        return await self._bucket.request("read", path, get)

    async def download(self, key: str, file: IO[bytes]) -> None:
        async def get(store: S3Store, start: int) -> None:
            response = await store.get_async(path, options={"range": (start, min(size, start + PART_BYTES))})
            file.write(await response.bytes_async())

        path = self._bucket.below(key)
        size = (await self._bucket.request("read", path, lambda store: store.head_async(path)))["size"]
        for start in range(0, size, PART_BYTES):
            await self._bucket.request("read", path, partial(get, start=start))

    async def write(self, key: str, content: bytes | Path) -> None:
        async def put(store: S3Store) -> None:
            await store.put_async(path, content, chunk_size=PART_BYTES, max_concurrency=PARTS_AT_ONCE)

        path = self._bucket.below(key)
        await self._bucket.request("write", path, put)
