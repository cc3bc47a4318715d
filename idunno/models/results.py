# A task's results as columns: the stored format, and the JSON Lines that it stands for.
#
# Rule 1: the file is MAGIC and a series of blocks, each a length (4 bytes, little-endian) and that
#         many bytes of MessagePack. A file without MAGIC has JSON Lines.
# Rule 2: a model's process writes it, so readers trust none of it.
# Rule 3: nodes convert it for clients of earlier releases, so this module needs neither numpy nor
#         pyarrow.
from __future__ import annotations

import math
import struct
from collections.abc import Iterable, Iterator, Mapping
from typing import IO, Annotated, Any, Final

import msgspec

from idunno.base.errors import Corrupt
from idunno.models.signature import JSON

MAGIC: Final = b"\x89idunno1"
BLOCK_BYTES_MAX: Final = 1024**3
BLOCK_ROWS_MAX: Final = 65_536
UNTYPED: Final = b"untyped"
"""In the metadata of a kept column: its strings are cells of a text file, which has no types."""
CODES: Final = {
    "bool": "?",
    "float16": "e",
    "float32": "f",
    "float64": "d",
    "int8": "b",
    "int16": "h",
    "int32": "i",
    "int64": "q",
    "uint8": "B",
    "uint16": "H",
    "uint32": "I",
    "uint64": "Q",
}
"""numpy's types as `struct` names them."""
_LENGTH: Final = struct.Struct("<I")


class OutputColumn(msgspec.Struct, frozen=True, gc=False):
    """One output of the rows without an error."""

    name: str
    """"": each row's whole output. Otherwise that is an object, and this is one of its keys."""
    type: str
    """A key of CODES, or JSON."""
    shape: Annotated[list[Annotated[int, msgspec.Meta(ge=1)]], msgspec.Meta(max_length=64)]
    """Of one row."""
    data: bytes
    """Row-major and little-endian, or a JSON list with an item for each row."""


class Block(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The results of consecutive rows."""

    first: int
    count: Annotated[int, msgspec.Meta(ge=1, le=BLOCK_ROWS_MAX)]
    outputs: list[OutputColumn] = []
    errors: dict[int, str] = {}
    """By position in the block."""
    ids: list[str | int] = []
    """Empty if they are the row numbers."""
    kept: bytes = b""
    """An Arrow IPC stream with the kept input columns of all rows."""


class _OutputLine(msgspec.Struct, frozen=True, gc=False):
    query: str | int
    output: object


class _ErrorLine(msgspec.Struct, frozen=True, gc=False):
    query: str | int
    error: str


def encode(block: Block) -> bytes:
    content = msgspec.msgpack.encode(block)
    return _LENGTH.pack(len(content)) + content


def is_columnar(file: IO[bytes]) -> bool:
    """`file` is at its beginning, and stays there."""
    found = file.read(len(MAGIC)) == MAGIC
    file.seek(0)
    return found


def blocks(file: IO[bytes]) -> Iterator[Block]:
    """The blocks of a columnar file, whose sizes agree with each other. Raises Corrupt."""
    file.seek(len(MAGIC))
    while head := file.read(_LENGTH.size):
        try:
            (length,) = _LENGTH.unpack(head)
            block = msgspec.msgpack.decode(file.read(min(length, BLOCK_BYTES_MAX)), type=Block)
        except (struct.error, msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise Corrupt(f"stored results cannot be read: {error}") from error
        if not _is_consistent(block):
            raise Corrupt(f"the stored results from row {block.first} on are inconsistent")
        yield block


def _is_consistent(block: Block) -> bool:
    rows = block.count - len(block.errors)
    numbers = [one for one in block.outputs if one.type != JSON]
    return (
        len(block.ids) in (0, block.count)
        and all(0 <= position < block.count for position in block.errors)
        and bool(block.outputs) == bool(rows)
        and all(one.type in CODES for one in numbers)
        and all(len(one.data) == rows * math.prod(one.shape) * struct.calcsize(CODES[one.type]) for one in numbers)
    )


def values(column: OutputColumn, rows: int) -> list[Any]:
    """Each row's value. Raises Corrupt."""
    if column.type != JSON:
        found = list(struct.unpack(f"<{rows * math.prod(column.shape)}{CODES[column.type]}", column.data))
        for size in reversed(column.shape):
            found = [found[at : at + size] for at in range(0, len(found), size)]
        return found
    try:
        found = msgspec.json.decode(column.data, type=list[Any])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"stored results cannot be read: {error}") from error
    if len(found) != rows:
        raise Corrupt(f"stored results have {len(found)} outputs for {rows} rows")
    return found


def lines(block: Block) -> bytes:
    """The block as JSON Lines. NaN and infinities become null. Raises Corrupt."""
    columns = {one.name: values(one, block.count - len(block.errors)) for one in block.outputs}
    by_row = (dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True))
    outputs = columns[""] if list(columns) == [""] else by_row
    ids = block.ids or range(block.first, block.first + block.count)
    return json_lines(ids, outputs, block.errors)


def json_lines(ids: Iterable[str | int], outputs: Iterable[object], errors: Mapping[int, str]) -> bytes:
    """`outputs`: those of the rows without an error. `errors`: by position."""
    if not errors:
        return msgspec.json.Encoder().encode_lines(map(_OutputLine, ids, outputs))
    each = iter(outputs)
    return msgspec.json.Encoder().encode_lines(
        _ErrorLine(name, errors[at]) if at in errors else _OutputLine(name, next(each)) for at, name in enumerate(ids)
    )
