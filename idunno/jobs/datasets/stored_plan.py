"""The splits of a run, as the planner stores them in SDFS for the workers."""

from __future__ import annotations

import zlib
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

import msgspec

from idunno.formats.table_parts import Value
from idunno.jobs.datasets.delta import DataFile
from idunno.jobs.datasets.pieces import Carry, Kind, Span, Types
from idunno.jobs.store import Entry

PAGE_FILES: Final = 128


class Split(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    part: str
    replaces: str  # the version that the part had when the run was planned
    inputs: list[Entry]
    span: Span | None
    partition: dict[str, Value]
    files: int  # that count as done with it
    rows: int  # expected
    error: str = ""  # with which it fails, because its file could not be divided
    delta_files: dict[str, DataFile] = {}  # by the name of the input
    had_rows: bool = False  # its file has results, which an empty part must not replace
    filled: list[int] = []  # the same for a group of tables: the positions of such files
    carry: Carry | None = None
    unread_max: int | None = None  # of the files that its rows name: more would turn results into errors

    @property
    def is_copy(self) -> bool:
        """Whether it only takes rows of an earlier part, and has no inputs."""
        return not self.inputs


class StoredPlan(msgspec.Struct, frozen=True):
    """A worker keeps the pages compressed, since it needs only a few of the splits."""

    folder: str  # of the input
    kind: Kind
    types: Types
    row_s: float
    pages: list[tuple[int, bytes]]  # each with the number of its first split
    delta_schema: bytes = b""  # as in Piece
    padded: tuple[str, ...] = ()  # as in Piece

    def split(self, number: int) -> Split:
        first, page = self.pages[bisect_right(self.pages, number, key=lambda page: page[0]) - 1]
        return msgspec.msgpack.decode(zlib.decompress(page), type=list[Split])[number - first]


def pages_of(splits: Sequence[Split]) -> list[tuple[int, bytes]]:
    pages = []
    first = files = 0
    for end, split in enumerate(splits, 1):
        files += len(split.inputs)
        if files >= PAGE_FILES or end == len(splits):
            pages.append((first, zlib.compress(msgspec.msgpack.encode(splits[first:end]))))
            first, files = end, 0
    return pages
