# Reads Excel and LibreOffice workbooks.
from __future__ import annotations

import io
import zipfile
from collections.abc import Sequence
from dataclasses import dataclass
from typing import IO, Final

import python_calamine as calamine

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.decompression import DOCUMENT_BYTES_MAX, whole
from idunno.inputs.common.rows import HEAD_ROWS, Bad, Budget, Chunk, Table
from idunno.inputs.common.wanted_columns import Wanted
from idunno.inputs.tables.layout import Layout, detect_layout, is_blank
from idunno.inputs.tables.sheet_formats import shown_with_zeros
from idunno.models.columns import listed

CELLS_MAX: Final = 20_000_000
"""In a sheet, empty ones included: about 1 GB as Python values."""


class Sheet:
    """The only sheet of a workbook that the model can use."""

    def __init__(self, file: IO[bytes], want: Wanted) -> None:
        content = whole(file, "workbook", "save it as .csv")
        file.close()
        name, grid, layout = _only(_sheets(content), want)
        self.note = layout.note
        # A user may have touched the last cell that a sheet can have.
        end = next(at for at in range(len(grid.records), 0, -1) if not is_blank(grid.records[at - 1]))
        records = grid.records[layout.first : end]
        if grid.fill_merged(layout):
            self.note = "; ".join(filter(None, (self.note, "merged cells were repeated in each of their rows")))
        _check_zeros(content, name, grid, layout, want)
        rows: list[list[object] | Bad] = []
        texts = [want.is_text(at) for at in range(len(layout.places))]
        for record in records:
            cells = [record[place] for place in layout.places]
            rows.append([_shown(cell) if text else cell for cell, text in zip(cells, texts, strict=True)])
        self._rows = rows

    def count(self) -> int:
        return len(self._rows)

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        rows = self._rows[first:last]
        return Chunk(list(range(first, first + len(rows))), Table(rows))

    def close(self) -> None:
        self._rows = []


@dataclass(frozen=True, slots=True)
class _Grid:
    """The cells of a sheet from its first one on, which is at (row, column) `start`."""

    records: list[list[object]]
    start: tuple[int, int]
    merged: Sequence[tuple[tuple[int, int], tuple[int, int]]]  # the first and last cells of each

    def fill_merged(self, layout: Layout) -> bool:
        """Copy the value of merged cells to each of their rows below the header. Returns whether
        there are any."""
        top, left = self.start
        places = frozenset(layout.places)
        found = False
        for (first, column), (last, _) in self.merged:
            place = column - left
            if place in places and first - top >= layout.first:
                for record in self.records[first - top + 1 : last - top + 1]:
                    record[place] = self.records[first - top][place]
                    found = True
        return found


def _check_zeros(content: bytes, name: str, grid: _Grid, layout: Layout, want: Wanted) -> None:
    """Raises InvalidArgument for a number in a string column whose leading zeros come only from its
    format: models that were trained on a text file know 01067, and others 1067."""
    top, left = grid.start
    places = {place + left for at, place in enumerate(layout.places) if want.is_text(at)}
    if not places or not content.startswith(b"PK"):
        return
    for row, column, text in shown_with_zeros(content, name):
        if column in places and row - top >= layout.first:
            raise InvalidArgument(
                f"the sheet shows {text}, but the cell holds the number {int(text)}, and the model takes text: save the "
                "sheet as .csv to give what it shows"
            )


def head_of_workbook(file: IO[bytes]) -> list[list[object]]:
    """The first records of the first sheet. `file` stays where it is."""
    start = file.tell()
    sheets = _sheets(whole(file, "workbook", "save it as .csv"))
    file.seek(start)
    return next(iter(sheets.values())).records[:HEAD_ROWS]


def _shown(cell: object) -> object:
    """Sheets hold all numbers as floats: 3.0 is shown as 3."""
    return int(cell) if isinstance(cell, float) and cell.is_integer() else cell


def _sheets(content: bytes) -> dict[str, _Grid]:
    """The visible sheets with anything in them."""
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
        for sheet in map(book.get_sheet_by_name, visible):
            if sheet.height * sheet.width > CELLS_MAX:
                raise InvalidArgument(f"sheet {sheet.name} has more than {CELLS_MAX} cells: save it as .csv")
            sheets[sheet.name] = _Grid(
                list(map(list, sheet.to_python())), sheet.start or (0, 0), sheet.merged_cell_ranges or ()
            )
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


def _only(sheets: dict[str, _Grid], want: Wanted) -> tuple[str, _Grid, Layout]:
    found: dict[str, Layout] = {}
    errors: list[str] = []
    for name, grid in sheets.items():
        try:
            found[name] = detect_layout(
                [[_shown(cell) for cell in record] for record in grid.records[:HEAD_ROWS]], want
            )
        except InvalidArgument as error:
            errors.append(f"{name}: {error}" if len(sheets) > 1 else str(error))
    right = [name for name in found if found[name].right >= 0.5] or list(found)
    if len(right) > 1:
        raise InvalidArgument(f"the model can use each of the sheets {listed(right)}: save the intended one as .csv")
    if not right:
        raise InvalidArgument("; ".join(errors[:3]))
    return right[0], sheets[right[0]], found[right[0]]
