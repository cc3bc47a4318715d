# A task's results as columns: the stored format, and the JSON Lines that it stands for.
#
# Rule 1: the file is MAGIC and a series of blocks, each a length (4 bytes, little-endian) and that
#         many bytes of MessagePack. A file without MAGIC has JSON Lines.
# Rule 2: a model's process writes it, so readers trust none of it.
# Rule 3: nodes convert it for callers that read only JSON Lines, so this module needs neither
#         numpy nor pyarrow.
from __future__ import annotations

import math
import struct
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import IO, Annotated, Any, Final, TypeAlias

import msgspec

from idunno.base.errors import Corrupt, TooLarge
from idunno.models.signature import JSON, Signature

MAGIC: Final = b"\x89idunno1"
KIND: Final = "blocks"
"""The kind of an input in this format, which one stage of an application passes to the next."""
OUTPUT: Final = "output"
"""The name of an output that has none."""
ESTIMATORS: Final = ("sklearn", "xgboost", "lightgbm", "catboost")
"""The kinds that return a label with probabilities, or a number."""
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
WIDTH_MAX: Final = 2_048
"""An output with more values for each row is one column of a table, not a column for each."""
LABEL_CHARACTERS_MAX: Final = 64 * 1024
"""For all labels that name columns, since routes and responses carry them."""
OBJECTS_MAX: Final = 4_000_000
"""Bounds the Python objects that a forged block can make of a few bytes each."""
VALUES_AT_ONCE: Final = 16_384
"""So many become Python objects in one step, during which no other thread runs: about 2 ms."""
_LENGTH: Final = struct.Struct("<I")


CellPath: TypeAlias = tuple[int | str, ...]
"""A row's position in a column, and the keys and positions that lead to a value in that row."""


class CellType(msgspec.Struct, frozen=True, omit_defaults=True, cache_hash=True):
    """What a JSON value stands for (formats/typed_cells.py)."""

    name: str
    """A type of numpy, pandas or Python; or "inf", "-inf" or "nan" for a null."""
    zone: str = ""
    """The name of a time's zone, or its offset in seconds with a sign."""
    categories: bytes = b""
    """A JSON list, if the value is one of these. The fields above then describe its items."""
    ordered: bool = False


class Mark(msgspec.Struct, frozen=True, gc=False):
    """The values of a JSON column that have a certain type."""

    type: CellType
    paths: list[CellPath] = []
    """Empty: each row's whole value."""


class OutputColumn(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """One output of the rows without an error."""

    name: str
    """"": each row's whole output. Otherwise that is an object, and this is one of its keys."""
    type: str
    """A key of CODES, or JSON."""
    shape: Annotated[list[Annotated[int, msgspec.Meta(ge=1)]], msgspec.Meta(max_length=64)]
    """Of one row."""
    data: bytes
    """Row-major and little-endian, or a JSON list with an item for each row."""
    marks: list[Mark] = []
    """Only applications write them."""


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


class _Line(msgspec.Struct, frozen=True, gc=False):
    query: str | int
    output: msgspec.Raw = msgspec.Raw(b"null")
    error: str | None = None


def column_labels(signature: Signature) -> tuple[str, ...]:
    """The labels that name the columns of an output. With `top_k`, outputs have their labels."""
    return signature.labels if not signature.top_k and are_few(signature.labels) else ()


def are_few(labels: Sequence[str]) -> bool:
    """Whether routes and tasks may carry them."""
    return len(labels) <= WIDTH_MAX and sum(map(len, labels)) <= LABEL_CHARACTERS_MAX


def encode(block: Block) -> bytes:
    content = msgspec.msgpack.encode(block)
    return _LENGTH.pack(len(content)) + content


def is_columnar(file: IO[bytes]) -> bool:
    """`file` is at its beginning, and stays there."""
    found = file.read(len(MAGIC)) == MAGIC
    file.seek(0)
    return found


def blocks(file: IO[bytes], position: int = 0) -> Iterator[Block]:
    """The blocks of a columnar file, whose sizes agree with each other. `position`: the bytes of
    the blocks to skip. Raises Corrupt."""
    file.seek(len(MAGIC) + position)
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


def of_values(first: int, outputs: Sequence[bytes | msgspec.Raw]) -> Block:
    """The block for these JSON values."""
    column = OutputColumn("", JSON, [], b"[%b]" % b",".join(outputs))
    return Block(first, len(outputs), [column] if outputs else [])


def of_lines(first: int, some: Sequence[bytes]) -> Block:
    """The block that these JSON Lines stand for. Raises Corrupt."""
    try:
        rows = msgspec.json.decode(b"[%b]" % b",".join(some), type=list[_Line])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"a line of the results is not valid: {error}") from error
    errors = {at: row.error for at, row in enumerate(rows) if row.error is not None}
    outputs = of_values(first, [row.output for row in rows if row.error is None]).outputs
    ids = [row.query for row in rows]
    return Block(first, len(rows), outputs, errors, [] if ids == list(range(first, first + len(rows))) else ids)


def json_values(column: OutputColumn, rows: int, item: Any = Any) -> list[Any]:
    """Each row's value in a JSON column, decoded as `item`. Raises Corrupt."""
    # A tuple's length is checked while it is decoded, but its type takes long to make.
    type_ = list[item] if column.data.count(b",") < OBJECTS_MAX else tuple[(item,) * rows]  # type: ignore[misc]
    try:
        found = list(msgspec.json.decode(column.data, type=type_))
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Corrupt(f"stored results cannot be read: {error}") from error
    if len(found) != rows:
        raise Corrupt(f"stored results have {len(found)} outputs for {rows} rows")
    return found


def column_values(column: OutputColumn, rows: int) -> Iterator[Any]:
    """For each row, what encodes as its JSON. Raises Corrupt, TooLarge."""
    if column.type == JSON:
        yield from json_values(column, rows, msgspec.Raw)
        return
    width, code = math.prod(column.shape), CODES[column.type]
    if width * len(column.shape) > 4 * OBJECTS_MAX:
        raise TooLarge(f"an output of shape {column.shape} is too large for JSON Lines: save the results as Parquet")
    step = max(1, VALUES_AT_ONCE // width)
    for row in range(0, rows, step):
        layout, offset = f"<{min(step, rows - row) * width}{code}", row * width * struct.calcsize(code)
        found = list(struct.unpack_from(layout, column.data, offset))
        for size in reversed(column.shape):
            found = [found[at : at + size] for at in range(0, len(found), size)]
        yield from found


def row_outputs(block: Block) -> Iterator[Any]:
    """For each row without an error, what encodes as its JSON. Raises Corrupt."""
    columns = {one.name: column_values(one, block.count - len(block.errors)) for one in block.outputs}
    by_row = (dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True))
    return columns[""] if list(columns) == [""] else by_row


def lines(block: Block) -> Iterator[bytes]:
    """The block as JSON Lines, a few at a time. NaN and infinities become null. Raises Corrupt."""
    outputs = row_outputs(block)
    ids = block.ids or range(block.first, block.first + block.count)
    step = max(1, VALUES_AT_ONCE // (8 + sum(len(one.data) for one in block.outputs) // (4 * block.count)))
    for start in range(0, block.count, step):
        rows = range(start, min(start + step, block.count))
        errors = {at - start: block.errors[at] for at in rows if at in block.errors} if block.errors else {}
        yield json_lines(ids[start : start + step], islice(outputs, len(rows) - len(errors)), errors)


def json_lines(ids: Iterable[str | int], outputs: Iterable[object], errors: Mapping[int, str]) -> bytes:
    """`outputs`: those of the rows without an error. `errors`: by position."""
    if not errors:
        return msgspec.json.Encoder().encode_lines(map(_OutputLine, ids, outputs))
    each = iter(outputs)
    return msgspec.json.Encoder().encode_lines(
        _ErrorLine(name, errors[at]) if at in errors else _OutputLine(name, next(each)) for at, name in enumerate(ids)
    )
