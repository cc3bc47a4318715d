"""The files of the logs that a node keeps. Their folder is closed to sandboxes, searches and dumps.

Rule 1: a model has segments with all its lines, and one file with its errors. Each has a line of
        JSON for each record, so damage costs only the records that it hits.
Rule 2: a segment is not continued after a restart or a failed write, which may have torn its end.
Rule 3: a file's name has the highest version in it. So the files of an undeployed model are
        recognised even if the name is in use again.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import msgspec

from idunno.base.disk import Disk, opened
from idunno.base.errors import Corrupt, NotFound
from idunno.features.model_logs.core.errors import Category, Error, Kind
from idunno.features.model_logs.core.lines import Line, Source, size_of
from idunno.sdfs.core.block_id import Offload

FOLDER: Final = "model-logs"
SEGMENT_BYTES: Final = 128 * 1024
"""Small, because each page of a reader decodes whole segments."""
MODEL_BYTES_MAX: Final = 8 * 1024 * 1024
NODE_BYTES_MAX: Final = 256 * 1024 * 1024
BLOCK_BYTES: Final = 4096
"""The least that a file counts, which bounds their number."""
FILE_BYTES_MAX: Final = 16 * 1024 * 1024
ERRORS: Final = 0
"""The `first_us` of a file of errors."""
_NAME: Final = re.compile(r"([\w.-]+)@(\d+)-v(\d+)\.jsonl")

type _Row = tuple[int, int, int, str]
_LINE: Final = msgspec.json.Decoder(_Row)
_ERROR: Final = msgspec.json.Decoder(tuple[int, Category, Kind, list[_Row]])


@dataclass(slots=True)
class _File:
    model: str
    first_us: int
    version: int
    size: int = 0
    may_grow: bool = False

    @property
    def path(self) -> str:
        return f"{FOLDER}/{self.model}@{self.first_us}-v{self.version}.jsonl"


class LogFiles:
    """All models' files. One task changes them, and any may read. Methods raise DiskFailed."""

    def __init__(self, disk: Disk, offload: Offload) -> None:
        self._disk, self._offload = disk, offload
        self._files: dict[str, list[_File]] = {}  # by model

    def __contains__(self, model: str) -> bool:
        return model in self._files

    def models(self) -> list[str]:
        return list(self._files)

    def first_us(self, model: str) -> int:
        """The time of the oldest line in a segment, or 0."""
        return min((file.first_us for file in self._segments(model)), default=0)

    def is_full(self, model: str) -> bool:
        """Whether the model's oldest segments give way to new ones."""
        return self._size(model) > MODEL_BYTES_MAX - 2 * SEGMENT_BYTES

    async def scan(self) -> None:
        """Find the files of earlier runs."""
        self._files = {}
        for entry in await self._disk.list(FOLDER):
            if name := _NAME.fullmatch(entry.name):
                self._add(_File(name[1], int(name[2]), int(name[3]), entry.size))
            elif entry.name.endswith(".new"):  # of a `replace` that was interrupted
                await self._disk.remove(f"{FOLDER}/{entry.name}")

    async def lines(self, model: str, after_us: int, room: int, *, newest: bool) -> list[Line]:
        """The oldest or newest lines after that time, in no order: all, or more than `room`."""
        segments = self._segments(model)
        begun = sum(file.first_us <= after_us for file in segments)
        segments = segments[max(0, begun - 1) :]
        found: set[Line] = set()  # a write that was tried again may have repeated some
        for file in reversed(segments) if newest else segments:
            found.update(await self._offload(partial(_decode_lines, await self._read(file), after_us)))
            if size_of(found) > room:
                break
        return list(found)

    async def errors(self, model: str) -> list[Error]:
        found: list[Error] = []
        for file in self._error_files(model):
            found += await self._offload(partial(_decode_errors, await self._read(file)))
        return found

    async def append(self, model: str, lines: list[Line]) -> None:
        version = max(line.source.version for line in lines)
        for first_us, content in await self._offload(lambda: list(_encode_lines(lines))):
            file = await self._segment_for(model, first_us, version, len(content))
            offset = file.size
            file.size, file.may_grow = offset + len(content), False
            async with opened(self._disk, file.path, create=True) as segment:
                await segment.write(offset, [content])
            file.may_grow = True
        await self._rotate(model)

    async def replace_errors(self, model: str, errors: list[Error]) -> None:
        content = await self._offload(partial(_encode_errors, errors))
        new = _File(model, ERRORS, max(error.version for error in errors), len(content))
        earlier = self._error_files(model)
        await self._disk.make_directory(FOLDER)
        self._add(new)  # first, so that `remove` also finds what a failed write leaves
        await self._disk.replace(new.path, content)
        for file in earlier:
            if file.path != new.path:
                await self._remove(file)
        await self._rotate(model)

    async def remove(self, model: str, *, before_version: int | None = None) -> None:
        """Remove all files of a model, or those that have only earlier versions."""
        for file in list(self._files.get(model, ())):
            if before_version is None or file.version < before_version:
                await self._remove(file)

    def _segments(self, model: str) -> list[_File]:
        """The oldest first."""
        segments = [file for file in self._files.get(model, ()) if file.first_us != ERRORS]
        return sorted(segments, key=lambda file: file.first_us)

    def _error_files(self, model: str) -> list[_File]:
        return [file for file in self._files.get(model, ()) if file.first_us == ERRORS]

    def _size(self, model: str) -> int:
        return sum(max(file.size, BLOCK_BYTES) for file in self._files.get(model, ()))

    def _add(self, new: _File) -> None:
        others = [file for file in self._files.get(new.model, ()) if file.path != new.path]
        self._files[new.model] = [*others, new]

    async def _segment_for(self, model: str, first_us: int, version: int, size: int) -> _File:
        if segments := self._segments(model):
            last = segments[-1]
            if last.may_grow and last.version >= version and last.size + size <= SEGMENT_BYTES:
                return last
        await self._disk.make_directory(FOLDER)
        new = _File(model, first_us, version)
        self._add(new)
        return new

    async def _rotate(self, model: str) -> None:
        while self._size(model) > MODEL_BYTES_MAX:
            await self._remove_oldest(model)
        while sum(map(self._size, self._files)) > NODE_BYTES_MAX:
            with_prints = [one for one in self._files if self._segments(one)]
            await self._remove_oldest(max(with_prints or self.models(), key=self._size))

    async def _remove_oldest(self, model: str) -> None:
        files = self._segments(model) or self._error_files(model)
        await self._remove(files[0])

    async def _remove(self, file: _File) -> None:
        for path in (file.path, f"{file.path}.new"):
            with suppress(NotFound):
                await self._disk.remove(path)
        self._files[file.model].remove(file)
        if not self._files[file.model]:
            del self._files[file.model]

    async def _read(self, file: _File) -> bytes:
        try:
            return await self._disk.read_all(file.path, bytes_max=FILE_BYTES_MAX)
        except NotFound, Corrupt:  # it has just been rotated, or is too large to be ours
            return b""


def _row(line: Line) -> _Row:
    return line.at_us, *line.source, line.text.decode(errors="ignore")


def _line(row: _Row) -> Line:
    at_us, version, process, text = row
    return Line(at_us, Source(version, process), text.encode())


def _encode_lines(lines: list[Line]) -> Iterator[tuple[int, bytearray]]:
    """Pieces that fit into a segment, each with the time of its first line."""
    first_us, content = lines[0].at_us, bytearray()
    for line in lines:
        record = msgspec.json.encode(_row(line)) + b"\n"
        if len(content) + len(record) > SEGMENT_BYTES:
            yield first_us, content
            first_us, content = line.at_us, bytearray()
        content += record
    yield first_us, content


def _encode_errors(errors: Iterable[Error]) -> bytes:
    records = ((error.at_us, error.category, error.kind, list(map(_row, error.lines))) for error in errors)
    return b"".join(msgspec.json.encode(record) + b"\n" for record in records)


def _decode_lines(content: bytes, after_us: int) -> list[Line]:
    lines = []
    for record in content.splitlines():
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            lines.append(_line(_LINE.decode(record)))
    return [line for line in lines if line.at_us > after_us]


def _decode_errors(content: bytes) -> list[Error]:
    errors = []
    for record in content.splitlines():
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            at_us, category, kind, rows = _ERROR.decode(record)
            errors.append(Error(at_us, category, kind, list(map(_line, rows))))
    return [error for error in errors if error.lines]
