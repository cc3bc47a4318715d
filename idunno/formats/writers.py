# Writes a table, batch by batch, as CSV, Parquet or xlsx.
#
# Rule 1: text stays text in a spreadsheet. Ids, outputs and errors may come from anybody.
from __future__ import annotations

import math
import tempfile
import traceback
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from datetime import date, datetime
from decimal import Decimal
from typing import IO, Any, Final, Protocol, cast

import numpy as np
import pyarrow as pa

from idunno.base.errors import Cancelled, InvalidArgument, TooLarge
from idunno.base.tasks import stop_if_cancelled
from idunno.base.times import python_times
from idunno.formats import arrow_arrays, cells

GROUP_BYTES: Final = 16 * 1024 * 1024
"""Of a row group in Parquet, before compression."""
GROUP_ROWS: Final = 131_072
"""Of a row group of results. The user waits while the last one is encoded."""
DICTIONARY_BYTES: Final = 64 * 1024
"""Beyond this, a column is written plainly. Hashing unique ids took 40 % of the time."""
SHEET_ROWS_MAX: Final = 1_048_576
SHEET_COLUMNS_MAX: Final = 16_384
SHEET_CELLS_AT_ONCE: Final = 500_000
"""Each is a Python object meanwhile."""
CELL_CHARACTERS_MAX: Final = 32_767
_FORMULA: Final = r"(?s)^(\s*[-=+@＝＋－＠].|[\t\r])"
_NUMBER_OR_ID: Final = r"^(\s*[-+](\d[\d.,]*|[.,]\d+)([eE][-+]?\d+)?%?\s*|[-+@][\pL\pM\p{Nd} _.-]*)$"
"""Without brackets, quotes or a bar, a formula can call no function and no program."""


class _Stoppable:
    """After a cancellation nothing more arrives, so a writer cannot complete a file that lacks
    rows, as Parquet's would."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self.is_stopped = file, False

    def write(self, content: bytes) -> int:
        if self.is_stopped:
            return len(content)
        try:
            stop_if_cancelled()
        except Cancelled:
            self.is_stopped = True
            raise
        return self._file.write(content)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._file, name)


def stoppable(file: IO[bytes]) -> IO[bytes]:
    """For the work of `in_thread`."""
    return cast(IO[bytes], _Stoppable(file))


class BatchWriter(Protocol):
    """Its methods raise InvalidArgument and OSError. Call `close` in any case."""

    def write(self, batch: pa.RecordBatch) -> None: ...

    def finish(self) -> list[str]:
        """Complete the file. Returns notes for the user."""
        ...

    def close(self) -> None:
        """Writes nothing more, and leaves the file open."""
        ...


def batch_writer(file: IO[bytes], format: str, schema: pa.Schema, escape_formulas: bool) -> BatchWriter:
    """`format` is csv or parquet."""
    return (
        _ParquetWriter(file, schema, GROUP_ROWS) if format == "parquet" else _CsvWriter(file, schema, escape_formulas)
    )


def write_all(writer: BatchWriter, batches: Iterable[pa.RecordBatch]) -> list[str]:
    """Returns notes for the user."""
    with closing(writer):
        for batch in batches:
            writer.write(batch)
        return writer.finish()


class _CsvWriter:
    def __init__(self, file: IO[bytes], schema: pa.Schema, escape_formulas: bool) -> None:
        self._file, self._escape_formulas, self._escaped = stoppable(file), escape_formulas, 0
        self.write(pa.record_batch([arrow_arrays.of_strings([name]) for name in schema.names], names=schema.names))

    def write(self, batch: pa.RecordBatch) -> None:
        self._escaped += _write_rows(self._file, batch, self._escape_formulas)

    def finish(self) -> list[str]:
        note = (
            f"{self._escaped:,} cells got a leading apostrophe, so that a spreadsheet does not run them as formulas; "
            "`--no-escape-formulas` or `escape_formulas=False` leaves them as they are"
        )
        return [note] if self._escaped else []

    def close(self) -> None:
        pass


def _write_rows(file: IO[bytes], batch: pa.RecordBatch, escape_formulas: bool) -> int:
    """Returns how many cells were escaped."""
    import pyarrow.csv

    columns, escaped = list(batch.columns), 0
    for at, column in enumerate(columns):
        if not cells.is_number(column.type):
            stop_if_cancelled()
            columns[at], count = _escaped(cells.to_text(column)) if escape_formulas else (cells.to_text(column), 0)
            escaped += count
    table, sink = pa.record_batch(columns, names=batch.schema.names), pa.BufferOutputStream()
    try:  # pyarrow quotes either all text or none
        pyarrow.csv.write_csv(table, sink, pyarrow.csv.WriteOptions(include_header=False, quoting_style="none"))
    except pa.ArrowInvalid:
        sink = pa.BufferOutputStream()
        pyarrow.csv.write_csv(table, sink, pyarrow.csv.WriteOptions(include_header=False))
    file.write(sink.getvalue())
    return escaped


def _escaped(text: pa.Array) -> tuple[pa.Array, int]:
    if _is_harmless(text):
        return text, 0
    import pyarrow.compute as pc

    runs = pc.and_not(pc.match_substring_regex(text, _FORMULA), pc.match_substring_regex(text, _NUMBER_OR_ID))
    return pc.if_else(runs, pc.utf8_replace_slice(text, 0, 0, "'"), text), runs.true_count


def _is_harmless(text: pa.Array) -> bool:
    """Whether all cells are numbers, or begin with a letter or digit. Faster than the patterns."""
    _, offsets, data = text.buffers()
    if data is None or not data.size:
        return True
    bounds = np.frombuffer(offsets, np.int32, len(text) + 1, 4 * text.offset)
    first = np.frombuffer(data, np.uint8)[bounds[:-1][bounds[1:] > bounds[:-1]]].tobytes()
    if first.isalnum():
        return True
    try:
        cells.without_blanks(text).cast(pa.float64())
    except pa.ArrowInvalid:
        return False
    return True


def parquet_writer(file: IO[bytes], schema: pa.Schema) -> Any:
    import pyarrow.parquet

    # Searching numbers for repetitions would take most of the time.
    repeating = [field.name for field in schema if not cells.is_number(field.type)]
    return pyarrow.parquet.ParquetWriter(
        file, schema, use_dictionary=repeating, dictionary_pagesize_limit=DICTIONARY_BYTES
    )


class _ParquetWriter:
    def __init__(self, file: IO[bytes], schema: pa.Schema, group_rows: float) -> None:
        self._file, self._group_rows = _Stoppable(file), group_rows
        self._group: list[pa.RecordBatch] = []
        self._bytes = self._rows = 0  # of the group
        with _unsupported_columns():
            self._writer = parquet_writer(cast(IO[bytes], self._file), schema)

    def write(self, batch: pa.RecordBatch) -> None:
        self._group.append(batch)
        self._bytes += batch.nbytes
        self._rows += len(batch)
        if self._bytes >= GROUP_BYTES or self._rows >= self._group_rows:
            self._write_group()

    def finish(self) -> list[str]:
        if self._group:
            self._write_group()
        self._writer.close()
        return []

    def close(self) -> None:
        self._file.is_stopped = True
        self._writer.close()

    def _write_group(self) -> None:
        with _unsupported_columns():
            self._writer.write_table(pa.Table.from_batches(self._group))
        self._group = []
        self._bytes = self._rows = 0


@contextmanager
def _unsupported_columns() -> Iterator[None]:
    try:
        yield
    except pa.ArrowNotImplementedError as error:
        raise InvalidArgument(f"a column cannot be written as Parquet: {error}; use CSV") from error


def write_parquet(file: IO[bytes], schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> None:
    """Raises InvalidArgument."""
    write_all(_ParquetWriter(file, schema, math.inf), batches)


def in_groups(batches: Iterable[pa.RecordBatch]) -> Iterator[list[pa.RecordBatch]]:
    """Each of about GROUP_BYTES."""
    group, size = [], 0
    for batch in batches:
        group.append(batch)
        size += batch.nbytes
        if size >= GROUP_BYTES:
            yield group
            group, size = [], 0
    if group:
        yield group


def write_xlsx(file: IO[bytes], schema: pa.Schema, batches: Iterable[pa.RecordBatch], rows: int) -> None:
    """Raises TooLarge."""
    import xlsxwriter
    import xlsxwriter.exceptions

    if rows >= SHEET_ROWS_MAX or len(schema) > SHEET_COLUMNS_MAX:
        raise TooLarge(
            f"the table has {rows:,} rows and {len(schema):,} columns, but a sheet holds {SHEET_ROWS_MAX - 1:,} and "
            f"{SHEET_COLUMNS_MAX:,}: use .csv or .parquet"
        )
    with tempfile.TemporaryDirectory() as folder:
        book = xlsxwriter.Workbook(file, {"constant_memory": True, "tmpdir": folder, "use_zip64": True})
        sheet, row = book.add_worksheet("results"), 0
        dates = {
            False: book.add_format({"num_format": "yyyy-mm-dd"}),
            True: book.add_format({"num_format": "yyyy-mm-dd hh:mm:ss"}),
        }
        sheet.freeze_panes(1, 0)
        for at, field in enumerate(schema):
            sheet.set_column(at, at, min(40, max(len(field.name) + 2, 20 if pa.types.is_temporal(field.type) else 12)))
        with sheet.row_data_fh:
            _write_cells(sheet, row, schema.names, dates)
            step = max(1, min(1024, SHEET_CELLS_AT_ONCE // len(schema)))
            for batch in batches:
                for start in range(0, len(batch), step):
                    for values in zip(*map(_sheet_values, batch.slice(start, step).columns), strict=True):
                        stop_if_cancelled()
                        row += 1
                        _write_cells(sheet, row, values, dates)
            try:
                book.close()
            except xlsxwriter.exceptions.FileCreateError as error:
                raise error.args[0] from None  # the OSError
            except Cancelled as error:
                traceback.clear_frames(error.__traceback__)  # its ZipFile must close before `file` does
                raise


def _sheet_values(column: pa.Array) -> list[Any]:
    if pa.types.is_dictionary(column.type):
        column = column.dictionary_decode()
    kind = column.type
    if pa.types.is_float32(kind):  # 0.1, not 0.10000000149
        column = column.cast(pa.string()).cast(pa.float64())
    is_date = pa.types.is_date(kind) or (pa.types.is_timestamp(kind) and kind.tz is None)
    is_native = is_date or cells.is_number(kind) or pa.types.is_boolean(kind)
    with python_times():
        return list((column if is_native else cells.to_text(column)).to_pylist())


def _write_cells(sheet: Any, row: int, values: Iterable[Any], dates: dict[bool, Any]) -> None:
    for at, value in enumerate(values):
        if value is None or value != value:
            continue
        if isinstance(value, bool):
            sheet.write_boolean(row, at, value)
        elif _is_sheet_number(value):
            sheet.write_number(row, at, value)
        elif isinstance(value, date) and value.year > 1900:
            sheet.write_datetime(row, at, value, dates[isinstance(value, datetime)])
        elif len(text := str(value)) > CELL_CHARACTERS_MAX:
            raise TooLarge(
                f"a cell in row {row} has {len(text):,} characters, but a sheet holds {CELL_CHARACTERS_MAX:,}: "
                "use .csv or .parquet"
            )
        elif text.startswith("<r>"):  # in constant memory, XlsxWriter would take it for its own XML
            sheet.write_rich_string(row, at, text[0], text[1], text[2:])
        else:
            sheet.write_string(row, at, text)


def _is_sheet_number(value: object) -> bool:
    """A spreadsheet would round a longer id."""
    if isinstance(value, (int, Decimal)):
        return len(Decimal(value).as_tuple().digits) <= cells.DIGITS_EXACT
    return isinstance(value, float) and math.isfinite(value)
