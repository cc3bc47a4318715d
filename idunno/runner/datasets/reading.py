"""Reads the local copy of a split: some rows of a table, or a group of small files."""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from dataclasses import replace
from functools import partial
from itertools import accumulate
from shlex import quote

from idunno.base.errors import InvalidArgument
from idunno.base.text import document_text, join_notes
from idunno.formats.detection import HEAD_BYTES, kind_of_bytes
from idunno.formats.members import media_of
from idunno.formats.table_parts import TypedText
from idunno.inputs.common.column_matching import ColumnSpec, MissingColumns, column_spec, fold_name
from idunno.inputs.common.record_file import RecordFile
from idunno.inputs.common.rows import Bad, Budget, Chunk, EncodedImage, Layer, NoRows, Reader, base_of
from idunno.inputs.common.values import as_read
from idunno.inputs.formats import open_by_content
from idunno.inputs.images.archives import Shard
from idunno.inputs.media import MediaColumn
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.json_files import JsonDocument, JsonLines
from idunno.inputs.tables.typed import Typed
from idunno.jobs.datasets.notes import sentences
from idunno.jobs.datasets.pieces import GROUPED, Piece, Referenced
from idunno.models.columns import listed
from idunno.models.options import Options
from idunno.models.plans import Plan
from idunno.models.signature import Column, Signature, declared_columns, takes_raw
from idunno.runner.datasets.delta.files import DeltaFile


class FileGroup(Reader):
    """A Reader with a row for each file."""

    def __init__(self, path: str, files: Sequence[tuple[str, int]], *, as_text: bool = False) -> None:
        self._file = open(path, "rb")  # noqa: SIM115 - closed by close()
        self._files, self._as_text = files, as_text
        self._offsets = [0, *accumulate(max(0, size) for _, size in files)]

    def count(self) -> int:
        return len(self._files)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        return Chunk([name for name, _ in self._files[first:last]], map(self._row, range(first, last)))

    def _row(self, at: int) -> object:
        if (size := self._files[at][1]) < 0:
            return Bad("is too large for one row: see `idunno docs limits`")
        content = os.pread(self._file.fileno(), size, self._offsets[at])
        try:
            return document_text(content) if self._as_text else EncodedImage(content)
        except UnicodeDecodeError:
            return Bad("is not UTF-8 text: save it in that encoding")

    def close(self) -> None:
        self._file.close()


def open_table(path: str, piece: Piece, signature: Signature, options: Options, names: tuple[str, ...] = ()) -> Reader:
    """`names`: the order of columns for a model that names none. Raises InvalidArgument."""
    with open(path, "rb") as file:
        is_parquet = kind_of_bytes(file.read(HEAD_BYTES)) == "parquet"
    if piece.kind and (piece.kind == "parquet") != is_parquet:
        raise InvalidArgument(f"its content is not {piece.kind}")
    signature = as_read(signature)
    want = column_spec(signature, options)
    takes_all = takes_raw(signature) and not want.names and not signature.stepwise
    named = set(map(fold_name, (*want.names, *want.keep, *want.drop)))
    partition = {key: int(str(one)) if one and key in piece.padded else one for key, one in piece.partition.items()}
    if want.is_open:  # a key of the input's own path that is here only to be kept must not reach the model
        needed = set(map(fold_name, (*piece.optional, *(str(one.name) for one in declared_columns(signature)))))
        copied = set(map(fold_name, piece.outer)) - needed
        want = want.without(copied)
        partition = {key: one for key, one in partition.items() if fold_name(key) not in copied}
    constants = tuple(
        (key, value.text if isinstance(value, TypedText) and not is_parquet else value)
        for key, value in partition.items()
        if takes_all or fold_name(key) in named
    )
    want = replace(want, names=names or want.names, constants=constants, is_sparse=True)
    if piece.delta_schema:
        want = replace(want, columnar=partial(DeltaFile, piece))
    opened = _open_with_gaps(path, piece, signature, replace(want, keeps_index=want.keep_all))
    base = base_of(opened)
    if not isinstance(base, Columnar | RecordFile | JsonDocument):
        opened.close()
        raise InvalidArgument(f"its content is not {piece.kind or 'Parquet, CSV or JSON Lines'}")
    if piece.span is not None and piece.span.text is not None and isinstance(base, RecordFile):
        base.begin_at(piece.span.text.head)
    if isinstance(opened, MediaColumn) and piece.referenced is not None:
        opened.file_at = partial(_referenced_file, piece.referenced)
    return opened


def _open_shard(path: str, piece: Piece, signature: Signature) -> Shard:
    """Only the end blocks follow the last byte range, so one that reaches the file's end is cut."""
    (name, size), text = piece.files[0], piece.span.text if piece.span is not None else None
    return Shard(path, name, media_of(signature), is_range=text is not None and text.end < size)


def _referenced_file(files: Referenced, path: str) -> EncodedImage | Bad:
    if isinstance(place := files.places.get(path, "has no bytes, against the statistics in the table's footer"), str):
        return Bad(place)
    with open(files.path, "rb", buffering=0) as file:
        return EncodedImage(os.pread(file.fileno(), place.size, place.offset))


def _open_with_gaps(path: str, piece: Piece, signature: Signature, want: ColumnSpec) -> Reader:
    """Open a table that may lack kept columns, and features that `--schema` names."""
    try:
        return open_by_content(path, piece.kind, signature, want, Plan())
    except MissingColumns as error:
        lacking = error.features or [error.kept]
        if error.kept in (*want.keep, *want.drop):
            want = want.without([error.kept])
        elif len(lacking) >= len(want.names) or dict(want.constants).keys() & lacking:
            raise
        elif required := [name for name in lacking if name not in piece.optional]:
            raise InvalidArgument(f"{error}; {_may_lack(required[0])}") from error
        else:
            want = replace(want, constants=(*want.constants, *dict.fromkeys(lacking).items()))
    opened = _open_with_gaps(path, piece, signature, want)
    note_gaps(opened, lacking)
    return opened


def _may_lack(name: str) -> str:
    return f"--schema {quote(f'{name}=TYPE')} makes that column null in the files that lack it"


def note_gaps(reader: Reader, names: Sequence[str]) -> None:
    notes = (f"the column {name} is null in the files that lack it" for name in names)
    reader.note = join_notes(reader.note, *notes)


def notes_of(reader: Reader) -> list[str]:
    """The notes of all layers, which may have got more while they were read."""
    return list(dict.fromkeys(sentences(reader.note)))


def check_columns(own: Collection[object], fixed: Collection[object], *, is_frame: bool = False) -> None:
    """Raises InvalidArgument unless a file has the dataset's columns."""
    if missing := sorted(map(str, set(fixed) - set(own))):
        advice = _may_lack(missing[0]) if is_frame else "correct or remove it"
        raise InvalidArgument(f"it lacks {listed(missing)}, which the other files have: {advice}")
    if extra := sorted(map(str, set(own) - set(fixed))):
        advice = "name the needed columns in model.toml" + (f", or {_may_lack(extra[0])}" if is_frame else "")
        raise InvalidArgument(f"it has {listed(extra)}, which the other files lack: {advice}")


class SplitReader(Layer):
    """A Reader of the piece's rows. It counts them from 0, and their ids are those in the file."""

    def __init__(self, path: str, piece: Piece, signature: Signature, options: Options) -> None:
        """Raises InvalidArgument."""
        self.piece = piece
        self._arguments = path, piece, signature, options
        self._is_positional = piece.kind not in GROUPED and not (
            takes_raw(signature) or column_spec(signature, options).names
        )
        self.schema: tuple[Column, ...] | None = None
        self.lone_header: Sequence[str] = ()
        """The only line of a text file without rows."""
        super().__init__(self._open())
        span, count = piece.span, self.source.count()
        self._skipped = span.text.row if span is not None and span.text is not None else 0
        self.rows = range(count) if span is None else range(span.first - self._skipped, span.last - self._skipped)
        """Of `source`."""
        if not 0 <= self.rows.start <= self.rows.stop <= count:
            self.close()
            raise InvalidArgument("it has other rows than the manifest says: score the input into a new output")

    def _open(self) -> Reader:
        path, piece, signature, _ = self._arguments
        if piece.kind == "shards":
            is_padding = piece.span is not None and piece.span.first == piece.span.last
            return FileGroup(path, []) if is_padding else _open_shard(path, piece, signature)
        if piece.kind in GROUPED:
            return FileGroup(path, piece.files, as_text=piece.kind == "documents")
        try:
            return open_table(*self._arguments)
        except NoRows as empty:  # as Spark writes for an empty partition
            self.lone_header = empty.header
            return FileGroup(path, [])

    @property
    def typed(self) -> Typed | None:
        return self.source if isinstance(self.source, Typed) else None

    @property
    def positional(self) -> tuple[str, ...]:
        """The columns that the model gets, if only their order tells it which is which."""
        base = base_of(self)
        if self._is_positional and isinstance(base, Columnar | Delimited | JsonLines | JsonDocument):
            return tuple(base.used)
        return ()

    @property
    def has_header(self) -> bool | None:
        """None unless it is delimited text with several columns."""
        return base.has_header if isinstance(base := base_of(self), Delimited) else None

    @property
    def absent(self) -> tuple[str, ...]:
        """The needed fields that no row of a JSON file has."""
        return base.absent if isinstance(base := base_of(self), JsonLines | JsonDocument) else ()

    def order_as(self, names: tuple[str, ...]) -> None:
        """Raises InvalidArgument unless they are the `positional` ones."""
        check_columns(self.positional, names)
        if names != self.positional:
            self.close()
            self.source = open_table(*self._arguments, names)

    def count(self) -> int:
        return len(self.rows)

    def plan(self) -> Plan:
        return Plan(schema=self.schema)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        rows = self.rows[first:last]
        chunk = self.source.read(rows.start, rows.stop, budget)
        if not isinstance(chunk.ids, range):
            return chunk
        return replace(chunk, ids=range(chunk.ids.start + self._skipped, chunk.ids.stop + self._skipped))
