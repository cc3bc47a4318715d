# What every reader of a job's input gives: queries with their ids.
#
# Rule 1: queries are numbered in input order. A query's id is the member's name in an archive, and
#         the row number, from 0, in everything else.
# Rule 2: every input may be hostile. Each length is checked before anything is read, and nothing is
#         unpickled.
# Rule 3: a mistake in the whole input is one InvalidArgument. A mistake in one row is a Bad in its
#         place.
from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final, Protocol, TypeAlias

import numpy.typing as npt

from idunno.base.errors import InvalidArgument

MEMBER_BYTES_MAX: Final = 64 * 1024 * 1024
"""For one member after decompression, .jsonl line or .csv record; a 24 Mpx photo as PNG fits."""
EXPANSION_BYTES_MAX: Final = 1024**3
"""What decompression may add in one task. Pictures are compressed already and add nothing."""
ROWS_MAX: Final = 1_000_000_000
CELLS_AT_ONCE: Final = 2_000_000
"""Of a table: each is a Python value of about 60 bytes, where the model gets 4."""
HEAD_ROWS: Final = 1000
"""So many rows settle how the whole input is read."""

Array: TypeAlias = npt.NDArray[Any]
QueryId: TypeAlias = str | int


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
    written: bool = False  # all cells are text: the model's type decides how each is read


@dataclass(frozen=True, slots=True)
class Chunk:
    """Some queries in order.

    `rows` is an array whose first axis is the queries, a table, or an iterable with one value
    (Picture, Bad, or a JSON value) for each id. The iterable can be read only once.
    """

    ids: list[QueryId]
    rows: Array | Table | Iterable[object]


class Budget:
    """What decompression may still add while one task is read."""

    def __init__(self, bytes_max: int = EXPANSION_BYTES_MAX) -> None:
        self._left, self._max = bytes_max, bytes_max

    def spend(self, size: int) -> None:
        """Raises InvalidArgument when the bound is passed."""
        self._left -= max(0, size)
        if self._left < 0:
            raise InvalidArgument(
                f"the archive expands by more than {self._max} bytes in one task: use a smaller batch, or store the "
                "members uncompressed"
            )


class Reader(Protocol):
    """An open input. `note` says what the user must know of how it is read."""

    note: str

    def count(self) -> int:
        """How many queries it has. Raises InvalidArgument when it is not what its kind says."""
        ...

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        """Queries from `first` on: at least one, and those up to `last` if they are not too large
        together."""
        ...

    def close(self) -> None: ...
