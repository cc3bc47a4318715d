"""Reads the column of a table that has a model's images, recordings or other files."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from idunno.inputs.common.rows import Bad, Budget, Chunk, EncodedImage, Layer, Reader, Table
from idunno.inputs.common.values import RowError
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tensors.raw_inputs import from_base64
from idunno.models.signature import TEXT, Signature, TensorSpec

BATCH_ROWS: Final = 32
"""The most rows that are decoded at once. A footer does not show the size of repeated cells."""
CHUNK_BYTES: Final = 32 * 1024**2
PATH_CHARACTERS_MAX: Final = 1024
"""The limit of a key in S3."""
_BASE64: Final = re.compile(r"data:|(iVBORw0KGg|/9j/|R0lGOD|UklGR|ZkxhQ|T2dnU|SUQz)[\w+/=\s]{40}|[\w+/=\s]{1024}")
"""A data URL, the start of a common format, or a run that is too long for a path."""
_NO_PATHS: Final = Bad("holds a path, which only a dataset job reads: see `idunno docs reference/datasets`")


def for_cells(signature: Signature) -> Signature:
    """The signature with which every reader of tables gives one column's cells unchanged."""
    return replace(signature, inputs=(TensorSpec(signature.inputs[0].name, TEXT, (None,), 0, "text"),))


class MediaColumn(Layer):
    """A Reader with a file in each row. `source` was opened with `for_cells`."""

    def __init__(self, source: Reader, bytes_max: int) -> None:
        super().__init__(source)
        self._bytes_max = bytes_max
        self.file_at: Callable[[str], object] = lambda path: _NO_PATHS
        """Gives the row for a cell that holds a path."""
        if isinstance(source, Columnar):
            source.batch_rows = BATCH_ROWS

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        chunk, rows = self._read(first, last, budget)
        return Chunk(chunk.ids, (self.file_at(row) if isinstance(row, str) else row for row in rows), chunk.kept)

    def paths(self, rows: range) -> Iterator[tuple[int, str]]:
        """Those of the rows that hold a path, each with that path."""
        first = rows.start
        while first < rows.stop and (found := self._read(first, rows.stop, Budget())[1]):
            yield from ((at, row) for at, row in enumerate(found, first) if isinstance(row, str))
            first += len(found)

    def _read(self, first: int, last: int, budget: Budget) -> tuple[Chunk, list[EncodedImage | Bad | str]]:
        """Up to about CHUNK_BYTES of files. Their sizes show only when they are read."""
        chunks, rows = list[Chunk](), list[EncodedImage | Bad | str]()
        size, step = 0, 1 if isinstance(self.source, Columnar) else last - first
        while first < last and step > 0 and (chunk := self.source.read(first, min(last, first + step), budget)).ids:
            new = list(map(self._row, _cells(chunk)))
            size += sum(len(row.content) for row in new if isinstance(row, EncodedImage))
            rows += new
            chunks.append(Chunk(chunk.ids, (), chunk.kept))
            first, step = first + len(new), min(BATCH_ROWS, (CHUNK_BYTES - size) * len(rows) // max(1, size))
        return Chunk.joined(chunks) if chunks else Chunk((), ()), rows

    def _row(self, cell: object) -> EncodedImage | Bad | str:
        """A cell's file or path, or why it has neither."""
        match cell:
            case Bad():
                return cell
            case bytes(content) | {"bytes": bytes(content)} if content:
                is_large = len(content) > self._bytes_max
                return Bad(f"has more than {self._bytes_max} bytes") if is_large else EncodedImage(content)
            case {"b64": str(text)}:
                try:
                    return EncodedImage(from_base64(text))
                except RowError as error:
                    return Bad(str(error))
            case str(text) | {"bytes": str(text)} | {"path": str(text)} if text:
                return _as_path(text)
            case None | "" | b"" | {"bytes": None | b""}:
                return Bad("is empty")
        return Bad(f"holds a value of type {type(cell).__name__}, not bytes, a path, or a struct of bytes and path")


def _cells(chunk: Chunk) -> list[object]:
    if isinstance(chunk.rows, Table):
        return [row if isinstance(row, Bad) else row[0] for row in chunk.rows.rows]
    return list(chunk.rows)  # type: ignore[arg-type] # `read` of a format gives no Arrow table


def _as_path(text: str) -> str | Bad:
    if text[:8].lower().startswith(("http://", "https://")):
        return Bad("holds an HTTP URL, which workers never fetch: download the files, and give their paths or bytes")
    if _BASE64.match(text):
        return Bad('holds base64 text, not a file: store the decoded bytes, or in JSON write {"b64": "..."}')
    return text if len(text) <= PATH_CHARACTERS_MAX else Bad("holds text that is too long for a path")
