# Rows for a model that takes them unconverted: JSON values, records with any columns, files or
# images.
#
# Rule 1: an invalid row becomes a Bad.
# Rule 2: within JSON a file is {"b64": "..."}. Another string stands for its UTF-8, and another
#         value for its JSON. An image may also be a base64 string.
from __future__ import annotations

import base64
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final

import msgspec
import numpy as np

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.column_matching import ColumnSpec, column_spec, match_columns
from idunno.inputs.common.rows import Array, Bad, Chunk, EncodedImage, Table
from idunno.inputs.common.values import RowError
from idunno.inputs.images.decoding import decode
from idunno.models.columns import listed
from idunno.models.signature import IMAGE, Signature

PIXELS_KEPT: Final = 32_000_000
"""Decoded pixels kept for a chunk: 128 MB. Later images stay encoded until the model is called."""


def read(chunk: Chunk, signature: Signature) -> tuple[list[int], Array, dict[int, Bad]]:
    """The positions of the valid rows, those rows, and the invalid ones by position."""
    readers: dict[str, Callable[[object], object]] = {
        "columns": partial(_read_record, column_spec(signature)),
        "file": _read_file,
        IMAGE: _Images().read,
    }
    reader = readers.get(signature.inputs[0].meaning, _read_value)
    good: dict[int, object] = {}
    bad: dict[int, Bad] = {}
    for index, row in enumerate(chunk.rows.rows if isinstance(chunk.rows, Table) else chunk.rows):
        try:
            if isinstance(row, Bad):
                raise RowError(row.error)
            good[index] = reader(row.tolist() if isinstance(row, np.ndarray | np.generic) else row)
        except RowError as error:
            bad[index] = Bad(str(error))
    rows = _with_all_columns(list(good.values())) if signature.inputs[0].meaning == "columns" else good.values()
    return list(good), np.fromiter(rows, object, len(good)), bad


def _with_all_columns(rows: list[object]) -> list[object]:
    """Fill the columns that only some rows omit, so that a row run alone has them too."""
    headers = dict.fromkeys(tuple(row) for row in rows if isinstance(row, dict))
    if len(headers) < 2:
        return rows
    empty = dict.fromkeys(name for header in headers for name in header)
    return [empty | row if isinstance(row, dict) else row for row in rows]


def _read_value(row: object) -> object:
    if isinstance(row, EncodedImage):
        raise RowError("is a file or an image, and the model takes JSON values or the rows of a table")
    return row


def _read_record(want: ColumnSpec, row: object) -> object:
    """An object with the columns that the model names. Without names, an object or a list."""
    if not isinstance(_read_value(row), dict | list):
        row = [row]
    if not want.names:
        return row
    if isinstance(row, dict):
        cells = list(row.values())
        row = [cells[index] for index in _column_indices(tuple(row), want)]
    assert isinstance(row, list)
    if len(row) != len(want.names):
        raise RowError(f"has {len(row)} values, the model expects {listed(want.names, 9)}")
    return dict(zip(want.names, row, strict=True))


@lru_cache(maxsize=16)
def _column_indices(names: tuple[str, ...], want: ColumnSpec) -> tuple[int, ...]:
    try:
        return match_columns(names, want).indices
    except InvalidArgument as error:
        raise RowError(str(error).removeprefix("the input ")) from None


def _read_file(row: object) -> bytes:
    if isinstance(row, EncodedImage):
        return row.content
    if isinstance(row, bytes):
        return row
    if isinstance(row, dict) and row.keys() == {"b64"}:
        try:
            return base64.b64decode("".join(row["b64"].split()), validate=True)
        except (ValueError, AttributeError):
            raise RowError("is not a file in base64") from None
    try:
        return row.encode(errors="replace") if isinstance(row, str) else msgspec.json.encode(row)
    except UnicodeEncodeError:
        raise RowError("has a string with a lone surrogate") from None


def from_base64(text: str) -> bytes:
    """The file in a string, which may be a data URL. Raises RowError."""
    return _read_file({"b64": text.rpartition("base64,")[2]})


class _Images:
    def __init__(self) -> None:
        self._pixels = 0

    def read(self, row: object) -> object:
        if isinstance(row, str):
            row = from_base64(row)
        if not isinstance(row, EncodedImage | bytes | dict):
            raise RowError("holds numbers, the model takes images: send image files")
        content = _read_file(row)
        image = decode(content, "RGB")
        self._pixels += image.width * image.height
        return image if self._pixels <= PIXELS_KEPT else content
