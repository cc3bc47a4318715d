"""Reads the table of rows and expected outputs, with the readers of job inputs."""

from __future__ import annotations

import dataclasses
import os
import re
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final

import pyarrow as pa

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.features.notebook.client.gate import Encode
from idunno.formats.detection import kind_of_name
from idunno.inputs.common import decompression
from idunno.inputs.common.cells import is_empty, is_missing, is_number
from idunno.inputs.common.column_matching import column_spec
from idunno.inputs.common.rows import ArrowRows, Bad, Budget, Reader, Table, base_of
from idunno.inputs.formats import open_by_content
from idunno.inputs.tables.columnar import Columnar
from idunno.inputs.tables.delimited import Delimited
from idunno.inputs.tables.kept import NoNames
from idunno.inputs.tables.records import head_of_text
from idunno.inputs.tables.schemas import with_point
from idunno.inputs.tables.sheets import Sheet
from idunno.models import model_toml
from idunno.models.columns import listed
from idunno.models.kinds import FoundModel
from idunno.models.options import Options
from idunno.models.plans import Plan
from idunno.models.signature import JSON, Signature, TensorSpec
from idunno.plugins.connectors.registry import scheme_of

ROWS_MAX: Final = 100_000
CELLS_MAX: Final = 10_000_000
"""The whole table is in memory, at about 100 bytes a cell."""
NO_HEADER: Final = "it must be a table whose columns have names: the inputs, and the outputs as `prediction`"
_ANY_TABLE: Final = Signature("", (TensorSpec("rows", JSON, meaning="columns"),), (), typed=True)
_ALL_COLUMNS: Final = Options(keep_all=True)


@dataclasses.dataclass
class ExpectedTable:
    """Rows of inputs, each with the outputs that the owner's environment gave."""

    path: Path | None  # None: it was given in memory
    rows: list[dict[str, Any]]
    is_text: bool  # delimited text or a sheet, whose cells have no types
    arrow: Any  # the same rows as an Arrow table, if their types must be kept; else None
    note: str  # what had to be guessed to read it

    @property
    def name(self) -> str:
        return _name_of(self.path)

    @cached_property
    def columns(self) -> list[str]:
        return list(dict.fromkeys(name for row in self.rows for name in row))

    def cells(self, column: str) -> list[Any]:
        return [row.get(column) for row in self.rows]

    def with_rows(self, numbers: Sequence[int]) -> ExpectedTable:
        arrow = None if self.arrow is None else self.arrow.take(list(numbers))
        return dataclasses.replace(self, rows=[self.rows[at] for at in numbers], arrow=arrow)

    def file_of(self, cell: object) -> Path | None:
        """The file that a cell names, from the table's folder or else the current one."""
        if not isinstance(cell, str):
            return None
        folders = [self.path.parent, Path()] if self.path else [Path()]
        return next((folder / cell for folder in folders if os.path.isfile(folder / cell)), None)

    def files(self) -> list[Path]:
        """Its own file, and those that are its rows."""
        columns = [name for name in self.columns if self.file_of(self.rows[0].get(name))]
        paths = [self.path, *(self.file_of(cell) for name in columns for cell in self.cells(name))]
        return list(filter(None, paths))

    def withheld_from(self, found: FoundModel) -> FoundModel:
        """The model without this table's file, and without the files that are its rows. Raises
        InvalidArgument, OSError."""
        private = set(map(_identity, self.files()))
        names = [file.name for file in found.files if file.path and _identity(file.path) in private]
        if not names:
            return found
        toml = next((file.path for file in found.files if file.name == model_toml.NAME), None)
        if toml is not None and (example := os.path.normpath(model_toml.read(toml.read_bytes()).example)) in names:
            raise InvalidArgument(
                f"{toml} names {example} as its example, which is stored, but the rows of --expect are never "
                "stored: use another file for one of them"
            )
        note = f"not uploaded, since the rows of --expect are never stored: {listed(names)}"
        files = [file for file in found.files if file.name not in names]
        return dataclasses.replace(found, files=files, notes=[*found.notes, note])


def _identity(path: Path) -> tuple[int, int]:
    """What all links to a file share."""
    status = path.stat()
    return status.st_dev, status.st_ino


def _name_of(path: Path | None) -> str:
    return "the expected table" if path is None else path.name


def read(given: object, encode: Encode) -> ExpectedTable:
    """Read a path, or a table in memory. Raises InvalidArgument, TooLarge, OSError."""
    if scheme := scheme_of(given):
        raise InvalidArgument(f"expected outputs are not read from {scheme}://: download them first")
    path = Path(given) if isinstance(given, str | os.PathLike) else None
    try:
        if path is not None:
            with closing(_open(str(path), kind_of_name(path.name) or "csv")) as reader:
                return _table_of(reader, path)
        content, kind = encode(given, _ANY_TABLE, _ALL_COLUMNS)
        if hasattr(given, "read") and os.path.isfile(name := str(getattr(given, "name", ""))):
            path = Path(name)
        with tempfile.NamedTemporaryFile() as copy:  # readers take a path
            copy.write(content)
            copy.flush()
            with closing(_open(copy.name, kind)) as reader:
                return _table_of(reader, path)
    except InvalidArgument as error:
        why = NO_HEADER if isinstance(error, NoNames) else error
        raise InvalidArgument(f"{_name_of(path)} cannot be used to check the outputs: {why}") from None


def _open(path: str, kind: str) -> Reader:
    if Path(path).is_fifo():
        raise InvalidArgument("it is a pipe: save it as a file first")
    names = _numbered_header(path) if kind == "csv" else ()
    want = dataclasses.replace(column_spec(_ANY_TABLE, _ALL_COLUMNS), names=names, is_open=not names, is_literal=False)
    return base_of(open_by_content(path, kind, _ANY_TABLE, want, Plan()))


def _numbered_header(path: str) -> tuple[str, ...]:
    """The names in a first line such as 0,1,2,prediction, which pandas writes for an array. Above
    labels that are words, a reader would take it for a row."""
    with open(path, "rb") as file, suppress(InvalidArgument):  # the reader reports it
        names = tuple(filter(None, next(iter(head_of_text(decompression.text(file))[1]), [])))
        if re.match(r"0,1,(2,|\D)", ",".join(names)) and not is_number(names[-1]):
            return names
    return ()


def _table_of(reader: Reader, path: Path | None) -> ExpectedTable:
    count, rows, typed = reader.count(), list[Any](), list[Any]()
    while len(rows) < count:
        some, arrow = _read_from(reader, len(rows), min(count, ROWS_MAX))
        if count > ROWS_MAX or count * arrow.num_columns > CELLS_MAX:
            raise TooLarge(
                f"{_name_of(path)} has {count:,} rows of {arrow.num_columns:,} columns, and may have {ROWS_MAX:,} rows "
                f"and {CELLS_MAX:,} cells: give a sample"
            )
        rows += some
        typed.append(arrow)
    for number, row in enumerate(rows):
        if not isinstance(row, dict):
            raise InvalidArgument(f"row {number} {row.error}" if isinstance(row, Bad) else NO_HEADER)
    is_filled = [not all(map(is_empty, row.values())) for row in rows]
    if not any(is_filled):
        raise InvalidArgument("it has no rows")
    has_types = isinstance(reader, Columnar) or any(map(pa.types.is_temporal, typed[0].schema.types))
    table = ExpectedTable(
        path,
        [row for row, keep in zip(rows, is_filled, strict=True) if keep],
        isinstance(reader, Delimited | Sheet),
        _without_views(pa.concat_tables(typed)).filter(is_filled) if has_types else None,
        reader.note if all(is_filled) else f"{is_filled.count(False):,} empty rows were skipped",
    )
    if len(table.columns) < 2:
        raise InvalidArgument(f"it has only the column {table.columns[0]}: give the inputs beside the outputs")
    return table


def _without_views(table: Any) -> Any:
    """Polars writes view types, of which pyarrow cannot select rows."""
    plain = {pa.string_view(): pa.large_string(), pa.binary_view(): pa.large_binary()}
    fields = [field.with_type(plain.get(field.type, field.type)) for field in table.schema]
    return table.cast(pa.schema(fields, table.schema.metadata))


def _read_from(reader: Reader, first: int, last: int) -> tuple[list[Any], Any]:
    """Some rows from `first` on: as objects, and as an Arrow table."""
    chunk = (reader.read_arrow if isinstance(reader, Columnar) else reader.read)(first, last, Budget())
    if isinstance(chunk.rows, ArrowRows):
        return chunk.rows.table.to_pylist(), chunk.rows.table
    if isinstance(chunk.rows, Table):
        assert isinstance(reader, Delimited | Sheet)
        names = reader.used if isinstance(reader, Delimited) else reader.want.names
        rows = [row if isinstance(row, Bad) else dict(zip(names, row, strict=True)) for row in chunk.rows.rows]
        good: list[dict[str, Any]] = [row for row in rows if isinstance(row, dict)]
        for at, notation in reader.notations.items() if isinstance(reader, Delimited) else ():
            if all(is_number(row[names[at]]) or is_missing(row[names[at]]) for row in good):
                for row in good:
                    row[names[at]] = with_point(row[names[at]], notation)
        return rows, chunk.kept
    assert isinstance(chunk.rows, Iterable)
    return list(chunk.rows), chunk.kept
