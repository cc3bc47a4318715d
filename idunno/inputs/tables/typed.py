# Types the columns of an input for a model that takes a DataFrame, or rows as JSON values.
#
# Rule 1: an input has one schema: each column's type is declared by the model, else by the file,
#         else inferred from all its cells (schemas.py). So no type depends on how rows are batched.
# Rule 2: a row with a cell that does not fit becomes a Bad.
from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import repeat, zip_longest
from typing import Any, Final, NamedTuple

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.times import python_times
from idunno.inputs.common.column_matching import ColumnSpec, column_spec, match_columns
from idunno.inputs.common.rows import (
    ArrowRows,
    Bad,
    Budget,
    Chunk,
    Converted,
    EncodedImage,
    Layer,
    Reader,
    RowList,
    Table,
)
from idunno.inputs.tables import schemas
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tables.schemas import Evidence, Reading
from idunno.models.columns import PANDAS_MARKERS, listed
from idunno.models.plans import Plan
from idunno.models.signature import DATETIME, Column, Signature, takes_frame

SCAN_ROWS: Final = 16_384
SCANNED_BYTES_MAX: Final = 128 * 1024 * 1024
"""One call reads all rows right after the scan for their types, which keeps so much for it."""
COLUMNS_MAX: Final = 100_000
"""Objects whose keys are ids would make a table whose size is the square of theirs."""
Name = str | int


class _Cells(NamedTuple):
    """A chunk by column."""

    columns: dict[Name, Any]  # lists, or the arrays of `arrow`; they lack the rows in `bad`
    rows: int  # how many they have
    bad: dict[int, Bad]
    arrow: ArrowRows | None = None


class Typed(Layer):
    """`names`: of the cells in the rows of `source`, if it is a text file or a sheet."""

    def __init__(
        self,
        source: Reader,
        signature: Signature,
        reading: Reading,
        schema: tuple[Column, ...] | None = None,
        names: Sequence[str] = (),
    ) -> None:
        super().__init__(source)
        self._signature, self._reading, self._schema = signature, reading, schema
        self._names, self._want = names, column_spec(signature)
        self._declared = {column.name: column for column in signature.schema}
        self._scanned: dict[int, tuple[Chunk, _Cells]] = {}  # by first row: what the next reads would parse again

    def plan(self) -> Plan:
        return replace(self.source.plan(), schema=self._settle())

    def adopt(self, schema: tuple[Column, ...]) -> None:
        """Read with a schema that the cells are known to fit."""
        self._schema = schema

    def declare(self, names: Iterable[str]) -> None:
        """The user gives these columns their types, so they are read like declared ones."""
        given: dict[Name, Collection[str]] = dict.fromkeys(names, PANDAS_MARKERS)
        self._reading = self._reading._replace(markers={**given, **self._reading.markers})

    def observe(self, rows: range, evidence: dict[Name, Any]) -> int:
        """Add what these rows show to the `evidence` of each column. Returns the valid rows."""
        valid = 0
        for cells in self._scan(rows):
            valid += cells.rows
            for name, column in cells.columns.items():
                self._observe(evidence, name, column, cells.arrow)
            _check_width(len(evidence))
        return valid

    def _scan(self, rows: range) -> Iterator[_Cells]:
        first, count, self._scanned = rows.start, self.count(), {}
        is_one_call = count > SCAN_ROWS and takes_frame(self._signature) and self._signature.batching.whole
        room = SCANNED_BYTES_MAX if is_one_call else 0
        while first < rows.stop:
            chunk = self.source.read_arrow(first, min(rows.stop, first + SCAN_ROWS), Budget())
            if not chunk.ids:
                raise InvalidArgument(f"the input ends before row {first}")
            cells = self._cells(chunk)
            if room > 0:
                room -= room if cells.arrow is None else cells.arrow.table.nbytes + getattr(chunk.kept, "nbytes", 0)
            if room > 0 or len(chunk.ids) == count:
                self._scanned[first] = chunk, cells
            first += len(chunk.ids)
            yield cells

    def _settle(self) -> tuple[Column, ...]:
        """Raises InvalidArgument."""
        if self._schema is None:
            found: dict[Name, Any] = {}
            rows = self.observe(range(self.count()), found)
            settled = [evidence.column(rows) for evidence in found.values()]
            self._schema = tuple(column for column, _ in settled)
            self.note = "; ".join(filter(None, (self.note, *(note for _, note in settled))))
        return self._schema

    def _observe(self, found: dict[Name, Any], name: Name, cells: Any, arrow: ArrowRows | None) -> None:
        declared = self._declared.get(name)
        if arrow is not None:
            from idunno.inputs.tables import arrow_columns

            if not arrow.all_text and arrow_columns.is_native(cells, declared):
                found.setdefault(name, arrow_columns.NativeEvidence(str(name), declared)).add(cells)
                return
        if name not in found:
            found[name] = Evidence(name, declared, self._reading)
        if arrow is not None and arrow.all_text:
            arrow_columns.observe_text(found[name], cells, may_cast=declared is None or declared.type != DATETIME)
        else:
            with python_times():
                found[name].add(zip(cells if arrow is None else cells.to_pylist(), repeat(1)))

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        schema, is_frame = self._settle(), takes_frame(self._signature)
        if last == self.count() and first in self._scanned:
            chunk, cells = self._scanned[first]
            if len(chunk.ids) < last:  # a small input is read several times
                del self._scanned[first]
        else:
            chunk = self.source.read_arrow(first, last, budget) if is_frame else self.source.read(first, last, budget)
            cells = self._cells(chunk)
        good = [index for index in range(len(chunk.ids)) if index not in cells.bad] if cells.bad else range(cells.rows)
        errors: dict[int, str] = {}  # by position among the good rows
        if is_frame:
            frame = Frame(self._arrays(cells, schema, errors), cells.rows, cells.arrow and cells.arrow.index)
            frame = frame[[at for at in range(cells.rows) if at not in errors]] if errors else frame
            bad = cells.bad | {good[at]: Bad(error) for at, error in errors.items()}
            return Chunk(chunk.ids, Converted({self._signature.inputs[0].name: frame}, bad), chunk.kept, self.origin)
        columns = [schemas.values_of(_listed(cells, column.name), column, self._reading, errors) for column in schema]
        by_row = zip(*columns, strict=True)
        names = [column.name for column in schema]
        rows = [dict(zip(names, row, strict=True)) if self._names else list(row) for row in by_row]
        found = cells.bad | {index: Bad(errors[at]) if at in errors else rows[at] for at, index in enumerate(good)}
        return Chunk(chunk.ids, [found[index] for index in range(len(chunk.ids))], chunk.kept, self.origin)

    def _arrays(self, cells: _Cells, schema: Sequence[Column], errors: dict[int, str]) -> dict[Name, Any]:
        found = {} if cells.arrow is None else self._arrow_arrays(cells, cells.arrow, schema, errors)
        for column in schema:
            if column.name not in found:
                values = schemas.values_of(_listed(cells, column.name), column, self._reading, errors)
                found[column.name] = schemas.to_array(values, column)
        return {column.name: found[column.name] for column in schema}

    def _arrow_arrays(
        self, cells: _Cells, arrow: ArrowRows, schema: Sequence[Column], errors: dict[int, str]
    ) -> dict[Name, Any]:
        """The columns that need no Python value for each cell."""
        from idunno.inputs.tables import arrow_columns

        schema = [column for column in schema if column.name in cells.columns]
        if not arrow.all_text:
            native = [column for column in schema if column.type == arrow_columns.NATIVE]
            table = arrow.table.select([list(cells.columns).index(column.name) for column in native])
            return arrow_columns.native_columns(table, native, as_values=not self._signature.typed)
        found: dict[Name, Any] = {}
        for column in schema:
            notation = self._reading.notations.get(column.name)
            found[column.name] = arrow_columns.cast_text(cells.columns[column.name], column, notation)
            if found[column.name] is None:
                words, positions = arrow_columns.distinct(cells.columns[column.name])
                wrong: dict[int, str] = {}
                values = schemas.values_of(words, column, self._reading, wrong)
                found[column.name] = schemas.to_array(values, column)[positions]
                for row in np.flatnonzero(np.isin(positions, list(wrong))).tolist() if wrong else ():
                    errors.setdefault(row, wrong[positions[row]])
        return found

    def _cells(self, chunk: Chunk) -> _Cells:
        rows = chunk.rows
        if isinstance(rows, ArrowRows):
            names = self._names_of(len(rows.table.columns)) if rows.all_text else rows.table.column_names
            return _Cells(
                dict(zip(self._want.names or names, rows.table.columns, strict=True)), len(chunk.ids), {}, rows
            )
        assert not isinstance(rows, Converted)
        records = rows.rows if isinstance(rows, Table) else [_record(self._want, row) for row in rows]
        if any(isinstance(row, dict) for row in records):
            records = [Bad("is a list, and other rows are objects") if type(row) is list else row for row in records]
        bad = {index: row for index, row in enumerate(records) if isinstance(row, Bad)}
        good: list[Any] = [row for row in records if not isinstance(row, Bad)]
        if good and isinstance(good[0], dict):
            keys = dict.fromkeys(key for row in good for key in row)
            _check_width(len(keys))
            return _Cells({key: [row.get(key) for row in good] for key in keys}, len(good), bad)
        columns = list(zip_longest(*good))
        return _Cells(dict(zip(self._names_of(len(columns)), columns, strict=False)), len(good), bad)

    def _names_of(self, width: int) -> Sequence[Name]:
        """For the cells of a list. They are the declared columns if they are as many."""
        return self._names or (list(self._declared) if len(self._declared) == width else range(width))


def _check_width(width: int) -> None:
    if width > COLUMNS_MAX:
        raise InvalidArgument(f"the rows have more than {COLUMNS_MAX:,} different keys: give all rows the same columns")


def _listed(cells: _Cells, name: Name) -> Sequence[object]:
    column = cells.columns.get(name)
    return [None] * cells.rows if column is None else column if cells.arrow is None else column.to_pylist()


def _record(want: ColumnSpec, row: object) -> dict[str, object] | list[object] | Bad:
    """An object with the columns that the model names. Without names, an object or a list."""
    if isinstance(row, Bad):
        return row
    if isinstance(row, EncodedImage):
        return Bad("is a file or an image, and the model takes JSON values or the rows of a table")
    row = row.tolist() if isinstance(row, np.ndarray | np.generic) else row
    record: dict[str, object] | list[object] = row if isinstance(row, dict | list) else [row]
    if not want.names:
        return record
    if isinstance(record, dict):
        indices, cells = _indices(tuple(record), want), list(record.values())
        if isinstance(indices, Bad):
            return indices
        record = [cells[index] for index in indices]
    if len(record) != len(want.names):
        return Bad(f"has {len(record)} values, the model expects {listed(want.names, 9)}")
    return dict(zip(want.names, record, strict=True))


@lru_cache(maxsize=16)
def _indices(names: tuple[str, ...], want: ColumnSpec) -> tuple[int, ...] | Bad:
    try:
        return match_columns(names, want).indices
    except InvalidArgument as error:
        return Bad(str(error).removeprefix("the input "))


def frame_of(rows: Sequence[object], signature: Signature) -> Converted:
    """JSON values that are a whole input, for a model that takes a DataFrame."""
    converted = Typed(RowList(list(rows)), signature, Reading()).read(0, len(rows), Budget()).rows
    assert isinstance(converted, Converted)
    return converted
