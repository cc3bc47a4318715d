"""The result of a check against expected outputs, and its words."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final

from idunno.base.text import one_line, some_of
from idunno.features.expect.client.names import is_id
from idunno.features.expect.client.table import ExpectedTable
from idunno.features.expect.client.values import Comparison, Output
from idunno.scheduler.api.example_check import TOLERANCE

ROWS_SHOWN: Final = 10
CELLS_SHOWN: Final = 3
COLUMNS_SHOWN: Final = 12


@dataclass
class Outcome:
    """How the outputs for one choice of input columns agree with the table."""

    table: ExpectedTable
    inputs: tuple[str, ...]
    compared: list[Comparison]
    unchecked: list[Output]  # the outputs that no column holds

    @cached_property
    def differing(self) -> list[int]:
        """The numbers of the rows that differ."""
        return sorted({row for one in self.compared for row in one.differences})

    @cached_property
    def ignored(self) -> list[str]:
        used = {*self.inputs, *(one.column for one in self.compared)}
        return [name for name in self.table.columns if name not in used]

    @property
    def pairs(self) -> dict[str, str]:
        """The name of the output that each column is compared with."""
        return {one.column: one.output for one in self.compared}

    def covers(self, other: Outcome) -> bool:
        """Whether it compares all that the other does, and ignores nothing more than ids."""
        compares_all = {one.column for one in self.compared} >= {one.column for one in other.compared}
        return compares_all and all(is_id(name) or name in other.ignored for name in self.ignored)

    def columns_in_words(self) -> str:
        pairs = [one.column if one.column == one.output else f"{one.column} with {one.output}" for one in self.compared]
        unchecked = some_of([one.name for one in self.unchecked])
        return (
            f"{self.table.name}: the model got {some_of(self.inputs)}; compared {some_of(pairs, COLUMNS_SHOWN)}; "
            f"ignored {some_of(self.ignored, COLUMNS_SHOWN) or 'no column'}"
            f"{unchecked and f'; no column checks {unchecked}'}"
        )

    def tolerance_in_words(self) -> str:
        rounded = [f"{one.column} to {one.decimals} decimals" for one in self.compared if one.decimals is not None]
        rounding = f", apart from the rounding of {some_of(rounded, CELLS_SHOWN)}" if rounded else ""
        return f"the same labels and texts, and numbers within {TOLERANCE}{rounding}"

    def differences_in_words(self) -> str:
        """A line for each of the first rows that differ."""
        lines = [f"  {self.row_in_words(row)}" for row in self.differing[:ROWS_SHOWN]]
        if (more := len(self.differing) - ROWS_SHOWN) > 0:
            lines.append(f"  and {more:,} more")
        return "\n".join(["rows that differ, counted from 0:", *lines])

    def row_in_words(self, row: int) -> str:
        keys = list(filter(is_id, self.table.columns))[:1] or self.inputs[:CELLS_SHOWN]
        cells = ", ".join(f"{name}={one_line(str(self.table.rows[row].get(name)), characters_max=40)}" for name in keys)
        found = []
        for one in self.compared:
            if row in one.differences:
                place, expected, served = one.differences[row]
                where = "".join(f"[{key}]" for key in place)
                found.append(f"got {_shown(served)} instead of {_shown(expected)} in {one.column}{where}")
        return f"row {row} ({cells}): {some_of(found, CELLS_SHOWN)}"


def _shown(value: Any) -> str:
    if isinstance(value, float):
        return f"{value:.8g}"
    return "a missing value" if value is None else one_line(repr(value), characters_max=80)
