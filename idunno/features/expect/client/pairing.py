"""Pairs the table's columns with a model's outputs, by names, types and shapes.

How well the values agree never counts: the best fit would hide two outputs that are swapped.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any

from idunno.base.errors import InvalidArgument
from idunno.features.expect.client import names
from idunno.features.expect.client.outputs import ServedOutputs, has_fractions, leaves
from idunno.features.expect.client.table import ExpectedTable
from idunno.features.expect.client.values import Comparison, Output, compare, decimals_of, parsed, unwrapped
from idunno.inputs.common.cells import BOOLEANS, is_empty, number
from idunno.models.columns import listed


class UnpairedColumn(InvalidArgument):
    """The table has an output that the model does not give, or that may be one of several."""


def comparisons(table: ExpectedTable, spare: Sequence[str], served: ServedOutputs) -> list[Comparison]:
    """Compare those of the `spare` columns that are outputs. Raises UnpairedColumn, and
    InvalidArgument if there is nothing to compare."""
    meanings = {name: served.meanings(name, table.cells(name), spare) for name in spare}
    own = f"the model's outputs are {listed([one.name for one in served.columns])}"
    if lacking := [name for name in spare if not meanings[name] and names.must_be_compared(name)]:
        raise UnpairedColumn(f"it has {listed(lacking)}, but {own}: rename or remove what the model need not give")
    meanings = {name: found for name, found in meanings.items() if found} or _by_order(table, spare, served)
    pairs = _pairs(table, meanings, served)
    if not pairs:
        raise InvalidArgument(
            f"none of its columns ({listed(table.columns, 9)}) is an output: {own}, so add a column of such a name, or "
            "`prediction`"
        )
    unchecked = served.other_than([one.name for one in pairs.values()])
    for name in spare:
        if name not in meanings and (similar := named_like(table, name, unchecked)):
            raise _unclear(name, similar)
    cells = leaves([list(map(parsed, table.cells(name))) for name in meanings])
    rounding = decimals_of([cell for cell in cells if type(cell) is float and abs(cell) <= 1])
    compared = [
        compare(name, table.cells(name), pairs[name], is_text=table.is_text, rounding=rounding)
        for name in spare
        if name in pairs
    ]
    if not any(one.values for one in compared):
        raise InvalidArgument(f"it has only missing values in {listed([one.column for one in compared])}")
    return compared


def named_like(table: ExpectedTable, column: str, outputs: Sequence[Output]) -> list[Output]:
    """The outputs that the column's name suggests, with its type or only missing values."""
    similar = [one for one in outputs if names.resembles(column, one.name)]
    return [one for one in similar if _first(one.values) is None or has_type_of(table.cells(column), one)]


def has_type_of(cells: Sequence[Any], output: Output) -> bool:
    """Whether the output could have given such cells. All numbers are one type, since a broken
    model may give 0 for every fraction."""
    cell, value = _first(cells), _first(output.values)
    if isinstance(cell, dict):
        return isinstance(value, dict) and cell.keys() <= value.keys()
    if isinstance(cell, list):
        return isinstance(value, list | dict)
    if isinstance(cell, int | float):
        return isinstance(value, int | float)
    return isinstance(value, str)


def _first(cells: Sequence[Any]) -> Any:
    """The first value, whichever format has held it."""
    cell = next((unwrapped(parsed(one)) for one in cells if not is_empty(one)), None)
    as_number = number(cell) if isinstance(cell, str) else None
    return cell if as_number is None else as_number


def _pairs(table: ExpectedTable, meanings: dict[str, list[Output]], served: ServedOutputs) -> dict[str, Output]:
    """Each column's output, unless surer columns hold all it may mean: beside `prediction`, `label`
    is the true label, and so is `class` beside `label`. Raises UnpairedColumn."""
    rank = {name: 2 if names.must_be_compared(name) else int(served.has(name)) for name in meanings}
    choices = {name: {one.name for one in found} for name, found in meanings.items()}
    named = {found[0].name for name, found in meanings.items() if served.has(name) and not names.is_result(name)}
    named |= set(table.columns) - meanings.keys()  # such an output repeats an input or an id
    pairs: dict[str, Output] = {}
    for name in sorted(meanings, key=rank.__getitem__, reverse=True):
        surer = [other for other in pairs if rank[other] > rank[name]]
        is_taken = choices[name] <= {pairs[other].name for other in surer}
        if not is_taken and all(choices[other] != choices[name] for other in surer):
            pairs[name] = _only_output(name, table.cells(name), meanings[name], named)
    return pairs


def _only_output(column: str, cells: Sequence[Any], outputs: list[Output], named: Collection[str]) -> Output:
    """`named`: the outputs that any column has the name of. Raises UnpairedColumn."""
    is_probability = names.class_of(column) is not None
    clues: list[Callable[[Output], bool]] = [
        lambda one: has_type_of(cells, one),
        lambda one: _length(one.values) == _length(cells),
        lambda one: one.name not in named,
        lambda one: names.resembles(column, one.name),
        lambda one: (names.class_of(one.name) is not None) == is_probability,
        lambda one: not is_probability and (names.unmarked(one.name) is not None or names.is_result(one.name)),
        # Not the other way round: a model may lose its fractions, and a table may write True as 1.
        lambda one: has_fractions(cells) or not has_fractions(one.values),
        lambda one: not _are_booleans(cells) or _are_booleans(one.values),
    ]
    left = list({one.name: one for one in outputs}.values())
    for clue in clues:
        if len(left) > 1:
            left = list(filter(clue, left)) or left
    if len(left) > 1:
        raise _unclear(column, left)
    return left[0]


def _are_booleans(cells: Sequence[Any]) -> bool:
    return all(str(cell).lower() in BOOLEANS for cell in cells if not is_empty(cell))


def _length(cells: Sequence[Any]) -> int:
    first = _first(cells)
    return len(first) if isinstance(first, list | dict) else 1


def _unclear(column: str, outputs: Sequence[Output]) -> UnpairedColumn:
    return UnpairedColumn(
        f"it is unclear which output its column {column} holds: give it the name of one "
        f"({listed([one.name for one in outputs])}), or remove it"
    )


def _by_order(table: ExpectedTable, spare: Sequence[str], served: ServedOutputs) -> dict[str, list[Output]]:
    """The meanings of columns whose names say nothing: there must be one, or one for each value."""
    left = [name for name in spare if not names.is_id(name)]
    if len(left) == 1:
        return {left[0]: served.results(table.cells(left[0]))}
    return {name: [served.columns[at]] for at, name in enumerate(left) if len(left) == len(served.columns)}
