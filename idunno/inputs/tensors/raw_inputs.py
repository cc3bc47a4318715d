# Rows for a model that takes them unconverted: JSON values, files or images.
#
# Rule 1: an invalid row becomes a Bad.
# Rule 2: within JSON a file is {"b64": "..."}. Another string stands for its UTF-8, and another
#         value for its JSON. An image may also be a base64 string.
from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Final

import msgspec
import numpy as np

from idunno.inputs.common.rows import Array, Bad, EncodedImage
from idunno.inputs.common.values import RowError
from idunno.inputs.images.decoding import decode
from idunno.models.signature import IMAGE, JSON, TEXT, Signature, declared_columns

NEEDS_COLUMN: Final = "is a row of a table, and the model takes images: name their column with --column"
PIXELS_KEPT: Final = 32_000_000
"""Decoded pixels kept for a chunk: 128 MB. Later images stay encoded until the model is called."""


def read(rows: Iterable[object], signature: Signature) -> tuple[list[int], Array, dict[int, Bad]]:
    """The positions of the valid rows, those rows, and the invalid ones by position."""
    readers: dict[str, Callable[[object], object]] = {"file": _read_file, IMAGE: _Images().read}
    reader = readers.get(signature.inputs[0].meaning, _read_value)
    good: dict[int, object] = {}
    bad: dict[int, Bad] = {}
    for index, row in enumerate(rows):
        try:
            if isinstance(row, Bad):
                raise RowError(row.error)
            good[index] = reader(row.tolist() if isinstance(row, np.ndarray | np.generic) else row)
        except RowError as error:
            bad[index] = Bad(str(error))
    return list(good), np.fromiter(good.values(), object, len(good)), bad


def as_bodies(rows: Iterable[object], signature: Signature) -> Iterator[object]:
    """The rows of a table as a web app's callers would write them, by the app's schema."""
    declared = {column.name: column for column in declared_columns(signature)}
    for row in rows:
        if not isinstance(row, dict):
            yield row
            continue
        body = dict(row)
        for name in declared.keys() & row.keys():
            cell, column = row[name], declared[name]
            if (cell is None or cell != cell) and not column.nullable:
                del body[name]  # so the field's default applies, or the app reports it as missing
            elif column.type == TEXT and type(cell) is int:
                body[name] = str(cell)
            elif column.type == JSON and isinstance(cell, str):
                with suppress(msgspec.DecodeError, RecursionError):  # the app rejects the text
                    body[name] = msgspec.json.decode(cell)
        yield body


def _read_value(row: object) -> object:
    if isinstance(row, EncodedImage):
        raise RowError("is a file or an image, and the model takes JSON values or the rows of a table")
    return row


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
        if isinstance(row, dict) and row.keys() != {"b64"}:
            raise RowError(NEEDS_COLUMN)
        content = _read_file(row)
        image = decode(content, "RGB")
        self._pixels += image.width * image.height
        return image if self._pixels <= PIXELS_KEPT else content
