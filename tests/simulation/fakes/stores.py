"""S3 and shared folders in memory.

S3 has no staged files, a version is a hash of the content, and a put is conditional. In a folder,
every write has a new version, and a process can stop between the comparison and the rename. In both
it can stop between the comparison and a deletion.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable, Sequence
from itertools import count

from idunno.base.disk import Disk
from idunno.base.errors import NotFound
from idunno.formats.members import is_listed
from idunno.jobs.store import ABSENT, Copy, Entry, check_read, check_replaces, digest_of, staged_name
from idunno.jobs.urls import split


class Lake:
    """The files that all machines share, by URL."""

    def __init__(self, latency_s: float = 0.005) -> None:
        self.latency_s = latency_s
        self.contents: dict[str, bytes] = {}
        self.numbers = count(1)
        self.before_change: Callable[[str, bytes | None], None] = lambda url, content: None
        self.after_comparison: Callable[[str, str], Awaitable[None]] = lambda call, url: asyncio.sleep(0)
        self._versions: dict[str, str] = {}

    def set(self, url: str, content: bytes | None) -> str:
        """None deletes the file. Returns its version."""
        self.before_change(url, content)
        if content is None:
            del self.contents[url], self._versions[url]
            return ABSENT
        self.contents[url] = content
        self._versions[url] = hashlib.sha256(content).hexdigest()[:32] if _is_s3(url) else str(next(self.numbers))
        return self._versions[url]

    def entry(self, folder: str, name: str) -> Entry | None:
        url = folder + name
        return Entry(name, len(self.contents[url]), self._versions[url]) if url in self.contents else None

    def below(self, folder: str) -> dict[str, bytes]:
        return {url.removeprefix(folder): self.contents[url] for url in sorted(self.contents) if url.startswith(folder)}


class SimExternal:
    """One node's `External`, and the `Store` of all its locations."""

    def __init__(self, lake: Lake, disk: Disk) -> None:
        self._lake, self._disk = lake, disk

    def at(self, root: str) -> SimExternal:
        return self

    async def sample(self, root: str) -> Sequence[Entry]:
        return (await self.list(root))[:1]

    async def stop(self) -> None:
        return

    async def list(self, folder: str) -> Sequence[Entry]:
        await self._travel()
        return [self._lake.entry(folder, name) for name in self._lake.below(folder) if is_listed(name)]

    async def stat(self, folder: str, name: str) -> Entry | None:
        await self._travel()
        return self._lake.entry(folder, name)

    async def fetch(self, folder: str, copies: Sequence[Copy], path: str) -> None:
        file = await self._disk.open(path)
        try:
            for copy in copies:
                check_read(folder, copy.file, await self.stat(folder, copy.file.name))
                await file.write(copy.offset, [self._lake.contents[folder + copy.file.name][copy.start : copy.end]])
        finally:
            await file.close()

    async def digests(self, folder: str, files: Sequence[Entry]) -> list[str]:
        await self._travel()
        for file in files:
            check_read(folder, file, self._lake.entry(folder, file.name))
        return [digest_of(self._lake.contents[folder + file.name]) for file in files]

    async def stage(self, folder: str, name: str, path: str) -> str:
        if _is_s3(folder):
            return path
        staged = split(folder + name)[0] + staged_name(next(self._lake.numbers))
        self._lake.set(staged, await self._upload(path))
        return staged

    async def publish(self, folder: str, name: str, staged: str, replaces: str) -> str:
        lake, url = self._lake, folder + name
        if _is_s3(folder):
            content = await self._upload(staged)
            check_replaces(url, replaces, lake.entry(folder, name))
            return lake.set(url, content)
        check_replaces(url, replaces, await self.stat(folder, name))
        if replaces != ABSENT:  # a new file is linked, which is atomic
            await lake.after_comparison("publish", url)
        if (content := lake.contents.get(staged)) is None:
            raise NotFound(f"the staged file of {url} was deleted")
        lake.set(staged, None)
        return lake.set(url, content)

    async def discard(self, folder: str, name: str, staged: str) -> None:
        await self._travel()
        if staged in self._lake.contents:
            self._lake.set(staged, None)

    async def delete(self, folder: str, files: Sequence[Entry]) -> None:
        for file in files:
            if await self.stat(folder, file.name) == file:
                await self._lake.after_comparison("delete", folder + file.name)
                if folder + file.name in self._lake.contents:
                    self._lake.set(folder + file.name, None)

    async def probe_conditions(self, folder: str) -> bool:
        return True

    async def _upload(self, path: str) -> bytes:
        content = await self._disk.read_all(path, bytes_max=1 << 30)
        await self._travel()
        return bytes(content)

    async def _travel(self) -> None:
        await asyncio.sleep(self._lake.latency_s)


def _is_s3(url: str) -> bool:
    return url.startswith("s3://")
