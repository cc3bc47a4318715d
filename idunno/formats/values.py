"""The outputs of some rows in memory, as columns. The gateway has only lists, and never imports
numpy."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, TypeAlias

from idunno.formats import typed_cells
from idunno.models import results
from idunno.models.results import Block, CellType
from idunno.models.signature import JSON, type_name

if TYPE_CHECKING:
    import numpy.typing as npt

Values: TypeAlias = "npt.NDArray[Any] | list[Any] | dict[str, Values]"
"""An item for each row, or such values by key."""


def values_of(block: Block, *, arrays: bool = True) -> Values:
    """The outputs of the rows without an error. Without `arrays`, all columns are lists. Raises
    Corrupt."""
    rows, found = block.count - len(block.errors), dict[str, Values]()
    for one in block.outputs:
        if one.type == JSON:
            found[one.name] = typed_cells.decode(one, rows)
        elif arrays:
            import numpy as np

            found[one.name] = np.ndarray((rows, *one.shape), f"<{results.CODES[one.type]}", one.data)
        else:
            found[one.name] = _typed_numbers(one.type, list(results.column_values(one, rows)))
    return of_columns(found)


def of_columns(columns: Mapping[str, Values]) -> Values:
    """The outputs in the columns of a block or of Results."""
    return columns[""] if list(columns) == [""] else dict(columns) or []


def count_of(values: Values) -> int:
    return count_of(next(iter(values.values()))) if isinstance(values, dict) else len(values)


def as_list(values: Values, *, typed: bool = False) -> list[Any]:
    """Each row's value. `typed`: the numbers of an array keep its type, as TypedCells."""
    if isinstance(values, dict):
        columns = [as_list(column, typed=typed) for column in values.values()]
        return [dict(zip(values, row, strict=True)) for row in zip(*columns, strict=True)]
    if isinstance(values, list):
        return values
    numbers: list[Any] = values.tolist()
    return _typed_numbers(type_name(values.dtype), numbers) if typed else numbers


def as_columns(values: Values) -> dict[str, Any]:
    """The columns of a block or of Results, which do not nest."""
    named = values if isinstance(values, dict) else {"": values}
    return {key: as_list(one, typed=True) if isinstance(one, dict) else one for key, one in named.items()}


def _typed_numbers(name: str, numbers: list[Any]) -> list[Any]:
    return numbers if name in typed_cells.JSON_NUMBERS else typed_cells.with_type(CellType(name), numbers)


def take(values: Values, rows: slice | npt.NDArray[Any]) -> Values:
    """The rows in a slice, or at these positions."""
    if isinstance(values, dict):
        return {key: take(column, rows) for key, column in values.items()}
    if isinstance(values, list) and not isinstance(rows, slice):
        return list(map(values.__getitem__, rows.tolist()))
    return values[rows]


def concatenate(parts: Sequence[Any], rows_of: Callable[[Any], list[Any]] | None = None) -> Any:
    """The rows of several Values. Columns stay arrays where all have one type and shape, and else
    `rows_of` makes a list of each: by default, a typed one."""
    parts = [part for part in parts if count_of(part)]
    if len(parts) < 2:
        return parts[0] if parts else []
    first = parts[0]
    if all(isinstance(part, dict) for part in parts) and len(set(map(tuple, parts))) == 1:
        return {key: concatenate([part[key] for part in parts], rows_of) for key in first}
    if all(hasattr(part, "dtype") and (part.dtype, part.shape[1:]) == (first.dtype, first.shape[1:]) for part in parts):
        import numpy as np

        return np.concatenate(parts)
    return list(chain.from_iterable(map(rows_of or partial(as_list, typed=True), parts)))
