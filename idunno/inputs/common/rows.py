# The interface of all input readers: rows with their ids.
#
# Rule 1: rows are numbered in input order. A row's id is the member's name in an archive, and
#         otherwise the row number, from 0.
# Rule 2: every input may be hostile. Each length is checked before anything is read, and nothing is
#         unpickled.
# Rule 3: an error in the whole input is one InvalidArgument. An invalid row becomes a Bad.
from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

import numpy.typing as npt

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.models.plans import Plan

MEMBER_BYTES_MAX: Final = 64 * 1024 * 1024
"""The size limit of a decompressed member, .jsonl line or .csv record. A 24 Mpx PNG fits."""
EXPANSION_BYTES_MAX: Final = 1024**3
"""The bytes that decompression may add in one task. Images, already compressed, add nothing."""
ROWS_MAX: Final = 1_000_000_000
CELLS_AT_ONCE: Final = 2_000_000
"""The limit of table cells in one chunk. Each is about 60 bytes in Python, 4 in a tensor."""
HEAD_ROWS: Final = 1000
"""The format of the whole input is detected from this many rows."""
CHECK_ROWS: Final = 16
"""The most real rows in one batch-invariance check."""

Array: TypeAlias = npt.NDArray[Any]
RowId: TypeAlias = str | int


def sample_indices(count: int) -> range:
    """Evenly spaced rows for a check. Adjacent rows often share the key that a model sorts by."""
    return range(0, count, -(-count // CHECK_ROWS))


def in_one_unit(tables: list[Any]) -> list[Any]:
    """Arrow tables or batches, in which a column has microseconds if it has them in any. Spark's
    INT96 is read so in the row groups that have a year such as 9999."""
    import pyarrow

    if all(table.schema == tables[0].schema for table in tables[1:]):
        return tables
    coarse = {one.name: one for table in tables for one in table.schema if getattr(one.type, "unit", "") == "us"}
    return [
        table.cast(pyarrow.schema(coarse.get(one.name, one) for one in table.schema), safe=False) for table in tables
    ]


class NoRows(InvalidArgument):
    """The input is a valid table, but empty."""

    def __init__(self, header: Sequence[str] = ()) -> None:
        super().__init__("the input has a header and no rows" if header else "the input has no rows")
        self.header = header


@dataclass(frozen=True, slots=True)
class EncodedImage:
    """An image file's bytes, not yet decoded."""

    content: bytes


@dataclass(frozen=True, slots=True)
class Bad:
    """A row that cannot be read, and why."""

    error: str


@dataclass(frozen=True, slots=True)
class Table:
    """Some rows of a table. Each is a Bad, or has one cell for each value that the model's inputs
    want, in their order."""

    rows: list[list[object] | Bad]
    all_text: bool = False  # all cells are strings: the model's type decides how each is read


@dataclass(frozen=True, slots=True)
class ArrowRows:
    """Some rows as an Arrow table, with the columns that the model wants, in its order."""

    table: Any
    all_text: bool = False  # they come from delimited text
    index: Any = None  # the index that pandas has stored with them, for a DataFrame


@dataclass(frozen=True, slots=True)
class Converted:
    """Some rows as the model's inputs."""

    arrays: dict[str, Any]  # by input: an array or a Frame with the rows that are not in `bad`
    bad: dict[int, Bad]  # by position
    all_text: bool = False


@dataclass(frozen=True, slots=True)
class Origin:
    """What an input's format says about its cells. The default is JSON."""

    is_text: bool = False  # delimited text or a sheet, where an empty cell is also a missing value
    types: tuple[str, ...] = ()  # numpy's type of each column that the model gets, or one for all; "": not a number


@dataclass(frozen=True, slots=True)
class Chunk:
    """Some rows in order.

    `rows` is an array whose first axis is the rows, a table, or an iterable with one value
    (EncodedImage, Bad, or a JSON value) for each id. The iterable can be read only once.
    """

    ids: Sequence[RowId]
    rows: Array | Table | ArrowRows | Converted | Iterable[object]
    kept: Any = None  # an Arrow table with the input columns that the results repeat
    origin: Origin | None = None  # only for a model to which it matters
    skipped: frozenset[int] = frozenset()  # the positions of rows that the model must not get

    @staticmethod
    def joined(chunks: Sequence[Chunk]) -> Chunk:
        """The ids and kept columns of consecutive chunks."""
        head, tail, kept = chunks[0].ids, chunks[-1].ids, None
        if chunks[0].kept is not None:
            import pyarrow

            kept = pyarrow.concat_tables(in_one_unit([chunk.kept for chunk in chunks]), promote_options="permissive")
        if isinstance(head, range) and isinstance(tail, range):
            return Chunk(range(head.start, tail.stop), (), kept)
        return Chunk([name for chunk in chunks for name in chunk.ids], (), kept)


class Budget:
    """What decompression may still add while one task is read."""

    def __init__(self, bytes_max: int = EXPANSION_BYTES_MAX) -> None:
        self._left, self._max = bytes_max, bytes_max

    def spend(self, size: int) -> None:
        """Raises InvalidArgument when the limit is exceeded."""
        self._left -= max(0, size)
        if self._left < 0:
            raise InvalidArgument(
                f"the archive expands by more than {self._max} bytes in one task: use a smaller batch, or store the "
                "members uncompressed"
            )


class Reader(ABC):
    """An open input."""

    note = ""  # a warning for the user about how it is read
    origin: Origin | None = None  # for its chunks, if it is the outermost reader of a table

    @abstractmethod
    def count(self) -> int:
        """The number of rows. Raises InvalidArgument if the content does not match its format."""

    @abstractmethod
    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        """The rows [first, last), or fewer if they are too large together, but at least one."""

    def read_arrow(self, first: int, last: int, budget: Budget) -> Chunk:
        """As `read`, but it may give ArrowRows, which is faster."""
        return self.read(first, last, budget)

    def plan(self) -> Plan:
        """What lets another reader open the same input faster."""
        return Plan()

    def close(self) -> None:  # noqa: B027 - some readers hold nothing
        """Release its files and memory."""


class Layer(Reader):
    """A reader that changes the chunks of another one."""

    def __init__(self, source: Reader) -> None:
        self.source, self._note = source, ""

    @property
    def note(self) -> str:
        """With that of the source, which may grow while it is read."""
        return join_notes(*self.source.note.split("; "), *self._note.split("; "))

    @note.setter
    def note(self, note: str) -> None:
        self._note = note

    def count(self) -> int:
        return self.source.count()

    def plan(self) -> Plan:
        return self.source.plan()

    def close(self) -> None:
        self.source.close()


def base_of(reader: Reader) -> Reader:
    """The reader of the file's format, inside all layers."""
    return base_of(reader.source) if isinstance(reader, Layer) else reader


class RowList(Reader):
    """Rows that are all in memory. `kept`: as in Chunk. `is_table`: they are those of a Table."""

    def __init__(self, rows: list[Any], kept: Any = None, *, is_table: bool = False) -> None:
        self._rows, self._kept, self._is_table = rows, kept, is_table

    def count(self) -> int:
        return len(self._rows)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        rows = self._rows[first:last]
        kept = None if self._kept is None else self._kept.slice(first, len(rows))
        return Chunk(range(first, first + len(rows)), Table(rows) if self._is_table else rows, kept, self.origin)

    def close(self) -> None:
        self._rows = []
