"""Lists and reads what a version ships, straight from the store. Nothing is extracted.

A version in the sandbox has one layer. Those of an image are uncompressed tar files, of which only
the blocks with a header are fetched. All methods raise IdunnoError.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import posixpath
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from typing import Final, NamedTuple, Protocol

from idunno.base.errors import InvalidArgument
from idunno.base.tasks import in_thread
from idunno.coordinator.state_machine.schema.records import Block, ModelFile
from idunno.ipc.control import WORKING_FOLDER

ENTRIES_MAX: Final = 2_000_000
HEADER_BYTES_MAX: Final = 1024 * 1024
HEADERS_AT_ONCE: Final = 50
"""They hold up the event loop for about a millisecond."""
_WHITEOUT: Final = ".wh."
_OPAQUE: Final = ".wh..wh..opq"
_EXTENSIONS: Final = {tarfile.GNUTYPE_LONGNAME: "path", tarfile.GNUTYPE_LONGLINK: "linkpath"}

type Fetch = Callable[[Block], Awaitable[bytes]]


class Content(NamedTuple):
    """A range of a stored file. A block's name is its digest, so equal ranges have equal bytes."""

    blocks: tuple[Block, ...] = ()
    offset: int = 0
    size: int = 0
    link: str = ""  # the target, if it is a symbolic link


class Entry(NamedTuple):
    """A file or link that a layer has, or one that it removes from the layers below."""

    path: str  # without the first slash; "x/": all below that folder
    content: Content | None  # None: it is removed


class Layer(Protocol):
    @property
    def identity(self) -> object:
        """Layers with the same one have the same files."""

    def entries(self, reader: Reader) -> AsyncIterator[Entry]: ...


class Reader:
    """Reads ranges of stored files. It keeps the last block."""

    def __init__(self, fetch: Fetch) -> None:
        self._fetch = fetch
        self._last: tuple[Block, bytes] | None = None

    async def read(self, content: Content) -> bytes:
        return b"".join([piece async for piece in self._pieces(content)])

    async def digest(self, content: Content) -> str:
        """As that of an app's file in sandbox/kept/resets.py."""
        if content.link:
            return f"link {content.link}"
        hasher = hashlib.sha256()
        async for piece in self._pieces(content):
            await in_thread(hasher.update, piece)
        return hasher.hexdigest()

    async def are_equal(self, one: Content, other: Content) -> bool:
        return one == other or (one.size == other.size and await self.digest(one) == await self.digest(other))

    async def _pieces(self, content: Content) -> AsyncIterator[memoryview]:
        start, end = content.offset, content.offset + content.size
        for block in content.blocks:
            if max(start, 0) >= end:
                return
            if start < block.size:
                if self._last is None or self._last[0] != block:
                    self._last = block, await self._fetch(block)
                yield memoryview(self._last[1])[max(start, 0) : end]
            start, end = start - block.size, end - block.size


class Folder(NamedTuple):
    """The files of a version in the sandbox, whose layer has them in one folder."""

    files: Sequence[ModelFile]

    @property
    def identity(self) -> object:
        return frozenset((file.path, file.blocks) for file in self.files)

    async def entries(self, reader: Reader) -> AsyncIterator[Entry]:
        for file in self.files:
            yield Entry(f"{WORKING_FOLDER}/{file.path}", whole(file))


class Archive(NamedTuple):
    """A layer of an image."""

    file: ModelFile

    @property
    def identity(self) -> object:
        return self.file.blocks

    async def entries(self, reader: Reader) -> AsyncIterator[Entry]:
        targets: dict[str, Content] = {}  # for hard links
        async for header, offset in self._headers(reader):
            path = relative(header.name)
            folder, name = posixpath.split(path)
            if name == _OPAQUE:
                yield Entry(f"{folder}/", None)
            elif name.startswith(_WHITEOUT):
                yield Entry(posixpath.join(folder, name.removeprefix(_WHITEOUT)), None)
            elif header.issym():
                yield Entry(path, Content(link=header.linkname))
            elif header.islnk():
                yield Entry(path, targets.get(relative(header.linkname)))
            elif header.isreg():
                targets[path] = Content(self.file.blocks, offset, header.size)
                yield Entry(path, targets[path])

    async def _headers(self, reader: Reader) -> AsyncIterator[tuple[tarfile.TarInfo, int]]:
        """Each with the offset of its content. `tarfile` would block, and keep them all."""
        offset, extended = 0, dict[str, str]()
        for count in range(ENTRIES_MAX):
            raw = await reader.read(Content(self.file.blocks, offset, tarfile.BLOCKSIZE))
            if not any(raw):
                return
            header, offset = _header(raw, extended), offset + tarfile.BLOCKSIZE
            if header.type in (tarfile.XHDTYPE, *_EXTENSIONS):
                if header.size > HEADER_BYTES_MAX:
                    raise _damaged("a header is too large")
                extended |= _extension(header.type, await reader.read(Content(self.file.blocks, offset, header.size)))
            else:
                yield header, offset
                extended = {}
            offset += header.size + -header.size % tarfile.BLOCKSIZE
            if not count % HEADERS_AT_ONCE:
                await asyncio.sleep(0)
        raise InvalidArgument(f"a layer of the image has more than {ENTRIES_MAX:,} files")


async def visible(layers: Sequence[Layer], reader: Reader) -> AsyncGenerator[tuple[str, Content]]:
    """The paths that no higher layer has removed, from the top down. So the first one counts."""
    removed: set[str] = set()
    for layer in reversed(layers):
        removes = set()
        async for path, content in layer.entries(reader):
            if content is None:
                removes.add(path)
            elif not _is_removed(path, removed):
                yield path, content
        removed |= removes


def whole(file: ModelFile) -> Content:
    return Content(file.blocks, 0, file.size)


def _is_removed(path: str, removed: set[str]) -> bool:
    while path and removed:
        folder = path.rpartition("/")[0]
        if path in removed or f"{folder}/" in removed:
            return True
        path = folder
    return False


def relative(name: str) -> str:
    return posixpath.normpath(f"/{name}").lstrip("/")


def _header(raw: bytes, extended: dict[str, str]) -> tarfile.TarInfo:
    try:
        header = tarfile.TarInfo.frombuf(raw, "utf-8", "surrogateescape")
        if header.type not in (tarfile.XHDTYPE, *_EXTENSIONS):
            header.name, header.linkname = extended.get("path", header.name), extended.get("linkpath", header.linkname)
            has_content = header.isreg() or header.type not in tarfile.SUPPORTED_TYPES
            header.size = int(extended.get("size", header.size)) if has_content else 0
    except (tarfile.HeaderError, ValueError) as error:
        raise _damaged(str(error)) from None
    if header.size < 0:
        raise _damaged("a size is negative")
    return header


def _extension(kind: bytes, content: bytes) -> dict[str, str]:
    """The fields that a header gives to the next one. A PAX record is `LENGTH KEY=VALUE\\n`."""
    if kind in _EXTENSIONS:
        return {_EXTENSIONS[kind]: os.fsdecode(content.partition(b"\0")[0])}
    fields, start = {}, 0
    while (space := content.find(b" ", start, start + 10)) > start and content[start:space].isdigit():
        end = max(start + int(content[start:space]), space + 1)
        key, _, value = os.fsdecode(content[space + 1 : end - 1]).partition("=")
        if key in ("path", "linkpath", "size"):
            fields[key] = value
        start = end
    return fields


def _damaged(why: str) -> InvalidArgument:
    return InvalidArgument(f"a layer of the image is damaged ({why}): build it again")
