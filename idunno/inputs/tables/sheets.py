# Reads Excel and LibreOffice workbooks.
from __future__ import annotations

import io
import zipfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import date, datetime, time
from itertools import islice
from typing import IO, Any, Final

from idunno.base.errors import InvalidArgument
from idunno.base.text import join_notes
from idunno.inputs.common.cells import Notation, is_number
from idunno.inputs.common.column_matching import ColumnSpec
from idunno.inputs.common.decompression import DOCUMENT_BYTES_MAX, read_all
from idunno.inputs.common.rows import HEAD_ROWS, Bad, RowList
from idunno.inputs.tables.kept import kept_columns, of_values
from idunno.inputs.tables.layout import Layout, Record, detect_layout, is_blank
from idunno.inputs.tables.sheet_formats import shown_with_zeros
from idunno.models.columns import listed

CELLS_MAX: Final = 20_000_000
"""The limit of cells in a sheet, empty ones included: about 1 GB as Python values."""


class Sheet(RowList):
    """The only sheet of a workbook that the model can use. `want_of` gets its first records.
    `is_first`: it is the first one, as for pandas."""

    def __init__(
        self, file: IO[bytes], want_of: Callable[[Sequence[Record]], ColumnSpec], *, is_first: bool = False
    ) -> None:
        content = read_all(file, "workbook", "save it as .csv")
        file.close()
        sheets = _read_sheets(content)
        name, grid, layout, want = _choose_sheet(dict(islice(sheets.items(), 1)) if is_first else sheets, want_of)
        if len(sheets) > 1 and want.is_untyped:
            layout = replace(layout, note=join_notes(layout.note, f"only the sheet {name} was read"))
        self.note, self.want = layout.note, want
        # A user may have touched the last cell that a sheet can have.
        end = next(i for i in range(len(grid.records), 0, -1) if not is_blank(grid.records[i - 1]))
        records = grid.records[layout.first : end]
        if not want.is_literal and grid.fill_merged(layout):
            self.note = join_notes(self.note, "merged cells were repeated in each of their rows")
        _check_zeros(content, name, grid, layout, want)
        rows: list[list[object] | Bad] = []
        text_mask = [want.is_text(i) or want.is_untyped for i in range(len(layout.indices))]
        numbers = set(want.numbers(layout.indices))
        for record in records:
            cells = [record[index] for index in layout.indices]
            if layout.notation != Notation():
                cells = [_in_plain_notation(record[i], layout) if i in numbers else record[i] for i in layout.indices]
            rows.append([_as_shown(cell) if text else cell for cell, text in zip(cells, text_mask, strict=True)])
        kept = kept_columns(layout.header, want).items()
        kept_table = of_values({name: _kept_cells(records, index) for name, index in kept}) if kept else None
        super().__init__(rows, kept_table, is_table=True)


@dataclass(frozen=True, slots=True)
class _Grid:
    """The cells of a sheet from its first one on, which is at (row, column) `start`."""

    records: list[list[object]]
    start: tuple[int, int]
    merged: Sequence[tuple[tuple[int, int], tuple[int, int]]]  # the first and last cells of each

    def fill_merged(self, layout: Layout) -> bool:
        """Copy merged cells to each of their data rows. Returns whether there were any."""
        top, left = self.start
        indices = frozenset(layout.indices)
        found = False
        for (first, column), (last, _) in self.merged:
            index = column - left
            if index in indices and first - top >= layout.first:
                for record in self.records[first - top + 1 : last - top + 1]:
                    record[index] = self.records[first - top][index]
                    found = True
        return found


def _check_zeros(content: bytes, name: str, grid: _Grid, layout: Layout, want: ColumnSpec) -> None:
    """Raises InvalidArgument for a number in a string column whose leading zeros come only from its
    format: models that were trained on a text file know 01067, and others 1067."""
    top, left = grid.start
    indices = {index + left for i, index in enumerate(layout.indices) if want.is_text(i)}
    if not indices or not content.startswith(b"PK"):
        return
    for row, column, text in shown_with_zeros(content, name):
        if column in indices and row - top >= layout.first:
            raise InvalidArgument(
                f"the sheet shows {text}, but the cell holds the number {int(text)}, and the model takes text: save the "
                "sheet as .csv to give what it shows"
            )


def _in_plain_notation(cell: object, layout: Layout) -> object:
    """A number that was typed as text, such as 1,5."""
    return layout.notation.to_plain(cell) or cell if isinstance(cell, str) and is_number(cell) else cell


def _kept_cells(records: Sequence[Sequence[object]], index: int) -> list[object]:
    cells = [None if record[index] == "" else _as_shown(record[index]) for record in records]
    if any(isinstance(cell, datetime) for cell in cells):  # calamine gives a date for midnight
        return [datetime.combine(cell, time()) if type(cell) is date else cell for cell in cells]
    return cells


def _as_shown(cell: object) -> object:
    """Sheets hold all numbers as floats: 3.0 is shown as 3."""
    return int(cell) if isinstance(cell, float) and cell.is_integer() else cell


def _read_sheets(content: bytes) -> dict[str, _Grid]:
    """The visible sheets with anything in them."""
    import python_calamine as calamine

    if content.startswith(b"PK"):
        try:
            with zipfile.ZipFile(io.BytesIO(content)) as archive:
                if sum(member.file_size for member in archive.infolist()) > DOCUMENT_BYTES_MAX:
                    raise InvalidArgument(
                        f"the workbook has more than {DOCUMENT_BYTES_MAX >> 20} MiB uncompressed: save it as .csv"
                    )
        except zipfile.BadZipFile as error:
            raise InvalidArgument(f"the workbook cannot be read: {error}") from error
    try:
        book = calamine.CalamineWorkbook.from_filelike(io.BytesIO(content))
        visible = [sheet.name for sheet in book.sheets_metadata if sheet.visible == calamine.SheetVisibleEnum.Visible]
        sheets: dict[str, _Grid] = {}
        for sheet, merged in (_load_sheet(book, name) for name in visible):
            if sheet.height * sheet.width > CELLS_MAX:
                raise InvalidArgument(f"sheet {sheet.name} has more than {CELLS_MAX} cells: save it as .csv")
            sheets[sheet.name] = _Grid(list(map(list, sheet.to_python())), sheet.start or (0, 0), merged)
    except calamine.PasswordError as error:
        raise InvalidArgument("the workbook is protected by a password: save it without one") from error
    except (calamine.CalamineError, OSError, ValueError) as error:
        if isinstance(error, InvalidArgument):
            raise
        raise InvalidArgument(f"the workbook cannot be read: {error}") from error
    found = {name: grid for name, grid in sheets.items() if not all(map(is_blank, grid.records))}
    if not found:
        raise InvalidArgument("the workbook has no rows")
    return found


def _load_sheet(book: Any, name: str) -> tuple[Any, Any]:
    """The sheet, and the ranges of its merged cells. calamine reads none in LibreOffice's ODS."""
    import python_calamine as calamine

    if not hasattr(calamine, "MergedCellsNotSupported"):  # a model may pin a release before 0.12
        sheet = book.get_sheet_by_name(name)
        return sheet, sheet.merged_cell_ranges or ()
    try:
        sheet = book.get_sheet_by_name(name, load_merged_cells=True)
    except calamine.MergedCellsNotSupported:
        return book.get_sheet_by_name(name, load_merged_cells=False), ()
    return sheet, sheet.merged_cell_ranges


def _choose_sheet(
    sheets: dict[str, _Grid], want_of: Callable[[Sequence[Record]], ColumnSpec]
) -> tuple[str, _Grid, Layout, ColumnSpec]:
    found: dict[str, tuple[Layout, ColumnSpec]] = {}
    errors: list[str] = []
    for name, grid in sheets.items():
        head = [[_as_shown(cell) for cell in record] for record in grid.records[:HEAD_ROWS]]
        try:
            want = want_of(head)
            found[name] = detect_layout(head, want), want
        except InvalidArgument as error:
            errors.append(f"{name}: {error}" if len(sheets) > 1 else str(error))
    usable = [name for name, (layout, _) in found.items() if layout.valid_fraction >= 0.5] or list(found)
    if not usable:
        raise InvalidArgument("; ".join(errors[:3]))
    if found[usable[0]][1].is_untyped:  # any table fits: the first one, but not a sheet of remarks
        first = next((name for name in usable if found[name][0].width > 1), usable[0])
        usable = [name for name in usable if found[name][1].names == found[first][1].names]
    if len(usable) > 1:
        raise InvalidArgument(f"the model can use each of the sheets {listed(usable)}: save the intended one as .csv")
    return usable[0], sheets[usable[0]], *found[usable[0]]
