"""What a node and its sandboxed processes tell each other about the files of a dataset."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Annotated, Any, Final, Literal, NamedTuple, TypeAlias

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.formats.table_parts import Value
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.models.batching import IF_INDEPENDENT
from idunno.models.openai import GENERATING
from idunno.models.options import Options, checked_names
from idunno.models.plans import Verdict
from idunno.models.signature import JSON, TEXT, Column, Signature

Natural: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 50)]
Kind: TypeAlias = Literal["", "parquet", "csv", "jsonl", "media", "documents", "shards"]
"""Of an input's files. "": tables whose names do not show their format."""
TABLE_KINDS: Final = ("", "parquet", "csv", "jsonl")
GROUPED: Final = ("media", "documents")
"""Each file of these kinds is one row."""
WITHOUT_COLUMNS: Final = (*GROUPED, "shards")
INTERACTING: Final = (
    "the model's rows may affect each other, so its results would depend on how the input is split: use --per-file "
    f"if each file is a unit, or, {IF_INDEPENDENT}"
)
TYPE: Final = re.compile(r"(bool|int64|float64|string|date$)(?:\[([1-9]\d{0,5}|)\])?")
"""Of `--schema`."""


class TextRange(msgspec.Struct, frozen=True, gc=False):
    """Whole records of a text file. Their copy has the file's first `head` bytes before them, so
    that every split detects the same format."""

    head: Natural
    start: Natural
    end: Natural
    row: Natural  # the number of the first record


class Span(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The rows [first, last) of a file."""

    first: Natural
    last: Natural
    text: TextRange | None = None


class Place(NamedTuple):
    """Where a file is in a local copy."""

    offset: int
    size: int


class Referenced(msgspec.Struct, frozen=True):
    """The local copy of the files that a column of media names."""

    path: str
    places: dict[str, Place | str]  # by the path in a cell; a string is the error of its rows
    versions: str = ""  # as in Part.referenced


class Piece(msgspec.Struct, frozen=True):
    """What one local copy holds: rows of a table, or small files one after another."""

    kind: Kind
    files: list[tuple[str, int]]  # names and sizes; -1: too large to be copied
    span: Span | None = None  # None: all rows
    partition: dict[str, Value] = {}  # the columns that its folders name
    optional: tuple[str, ...] = ()  # the model's columns that a table may lack: those in `--schema`
    outer: tuple[str, ...] = ()  # the keys of the input's own path, for which the output has no folders
    delta_schema: bytes = b""  # of the Delta table that has the file
    deletion_vector: bytes = b""  # `span` counts only the rows that it leaves
    referenced: Referenced | None = None  # of a table with a column of media
    left_out: dict[int, str] = {}  # the errors of those tables of a group that give no rows, by position
    file_rows: list[Natural] = []  # of each table of a group, once an application has counted them
    padded: tuple[str, ...] = ()  # the keys that are text only for their leading zeros; a model gets integers

    @property
    def is_table_group(self) -> bool:
        """Whether it holds several whole tables."""
        return len(self.files) > 1 and self.kind in TABLE_KINDS


class Types(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the first run has fixed for all parts. Only sandboxed processes look inside."""

    positional: tuple[str, ...] = ()  # the columns of a model that names none
    stored: bytes = b""  # the Arrow schema of the model's columns in Parquet
    frame: tuple[Column, ...] = ()  # of a model that takes any columns
    kept: bytes = b""  # an Arrow schema
    outputs: Any = None  # a form (formats/outputs.py)
    verdict: Verdict | None = None
    readers: tuple[Types, ...] = ()  # of each model of an application that reads the input
    has_header: bool | None = None  # a sampled CSV file has one; None: 0.4.0 has sampled. It changes no part
    empty: tuple[str | int, ...] = ()  # those of `frame` without a value in sampled text: each split types them

    @property
    def outline(self) -> set[tuple[str | int, bool]]:
        """The names of the models' columns, each with whether it is text. Samples agree on that."""
        return {(one.name, one.type == TEXT) for types in (self, *self.readers) for one in types.frame}

    def after(self, last: Types) -> Types:
        """These types beside parts that stay, whose inputs the sample has not seen."""
        pairs = zip(self.readers, last.readers, strict=False)
        readers = [msgspec.structs.replace(own, positional=own.after(old).positional) for own, old in pairs]
        return msgspec.structs.replace(
            self,
            positional=last.positional if set(last.positional) == set(self.positional) else self.positional,
            kept=last.kept,
            readers=(*readers, *self.readers[len(readers) :]),
            has_header=self.has_header if last.has_header is None else last.has_header,
        )


class Carry(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The rows that a new part takes from an earlier one. With `ranges`, nothing is scored.
    Without, a row keeps its earlier result if it has one; with `prefers_new`, only if it gets no
    new one."""

    part: str
    ranges: list[tuple[Natural, Natural]] | None = None
    prefers_new: bool = False


class Scoring(msgspec.Struct, frozen=True):
    """All that a model's process needs to make one part."""

    piece: Piece
    spec: DatasetSpec
    types: Types
    model_version: int


class Layout(msgspec.Struct, frozen=True):
    """The blocks of a table that can be read alone: row groups, or runs of records."""

    rows: list[Natural] = []  # of each block
    sizes: list[Natural] = []  # the bytes to fetch for each
    text: TextRange | None = None  # all blocks together, of text that can be divided by bytes
    kept: list[bytes] = []  # Arrow schemas of its kept columns


def options_of(spec: DatasetSpec) -> Options:
    return Options(
        spec.params, spec.column, spec.keep, spec.keep_all, names=checked_names(spec.names), drop=spec.dropped
    )


def may_read(signature: Signature, kept: Collection[str]) -> bool:
    """Whether a model's outputs may depend on kept columns that it does not declare."""
    if not set(GENERATING).isdisjoint(signature.endpoints):
        return any(parameter.name in kept for parameter in signature.parameters)
    return any(spec.type == JSON and not spec.columns for spec in signature.inputs)


def check_schema(schema: dict[str, str]) -> None:
    """Raises InvalidArgument."""
    for name, kind in schema.items():
        if not TYPE.fullmatch(kind):
            raise InvalidArgument(
                f"{kind[:40]!r} is not a type for {name[:80]}: use bool, int64, float64, string or date, for lists with [] "
                "or [LENGTH] after it"
            )
