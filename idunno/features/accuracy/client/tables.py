# Reads a table of labels, with the readers of job inputs, and the keys that a job has kept.
#
# Rule 1: cells of a text file stay text, so 007 is not 7 and a request id is never a number.
# Rule 2: a list of objects needs neither numpy nor pyarrow, since a gateway reads those too.
from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

from idunno.base.errors import InvalidArgument
from idunno.client.serving.tables import EXACT_MAX, cells_of, table_of
from idunno.formats.detection import kind_of_name
from idunno.models.columns import listed
from idunno.models.options import Options
from idunno.models.results import Block
from idunno.models.signature import JSON, Column, Signature, TensorSpec

LABEL: Final = "label"
ROWS_MAX: Final = 10_000_000
"""The whole table is in memory, at about 500 bytes a row."""
NO_HEADER: Final = "the labels are not a table with a header: name its columns, such as request and label"
_ANY_TABLE: Final = Signature("", (TensorSpec("labels", JSON, meaning="values"),), (), unions=(Column(LABEL, JSON),))
"""With a field, names and cells lose the spaces that users type after separators."""
_CELL_TYPES: Final = {str, int, float, bool, Decimal, type(None)}

Columns = dict[str, list[Any]]


def read(data: Any) -> Columns:
    """Raises InvalidArgument, OSError."""
    import shutil
    import tempfile

    if isinstance(data, (str, os.PathLike)):
        Path(data).stat()  # for the usual error
        return _of_file(os.fspath(data))
    if hasattr(data, "read"):
        with tempfile.NamedTemporaryFile("wb" if isinstance(data.read(0), bytes) else "w") as copy:
            shutil.copyfileobj(data, copy)
            copy.flush()
            return _of_file(copy.name)
    if (table := table_of(data)) is not None and table.names is not None:
        return {name: cells_of(one, 0, len(one), False) for name, one in zip(table.names, table.columns, strict=True)}
    if isinstance(data, Mapping) and data and not any(isinstance(one, Mapping) for one in data.values()):
        is_sequence = [hasattr(one, "__len__") and not isinstance(one, str) for one in data.values()]
        if not any(is_sequence):
            return read([data])
        if all(is_sequence) and len(set(map(len, data.values()))) == 1:
            return {str(name): one.tolist() if hasattr(one, "tolist") else list(one) for name, one in data.items()}
    elif isinstance(data, Sequence) and data and all(isinstance(row, Mapping) for row in data):
        names = dict.fromkeys(name for row in data for name in row)
        if len(names) <= 100:
            return {str(name): [row.get(name) for row in data] for name in names}
    raise InvalidArgument(
        'give the labels as a table with named columns, or as a list such as [{"request": "ID", "label": "yes"}]'
    )


def _of_file(path: str) -> Columns:
    from idunno.inputs.common.rows import Bad, Budget, Converted, Table
    from idunno.inputs.formats import open_source
    from idunno.inputs.tables.kept import NoNames

    kind, options = kind_of_name(path) or "csv", Options(keep_all=True)
    try:
        source = open_source(path, kind, rules="labels", signature=_ANY_TABLE, options=options)
    except NoNames as error:
        raise InvalidArgument(NO_HEADER) from error
    except InvalidArgument as error:
        raise InvalidArgument(f"the labels cannot be read: {error}") from error
    with closing(source):
        count, first, columns = source.count(), 0, Columns()
        if count > ROWS_MAX:
            raise InvalidArgument(f"the table has {count:,} labels, and may have {ROWS_MAX:,}: split it")
        while first < count:
            chunk = source.read_arrow(first, count, Budget())
            rows = chunk.rows.rows if isinstance(chunk.rows, Table) else chunk.rows
            by_place = (
                rows.bad.items() if isinstance(rows, Converted) else enumerate(rows) if type(rows) is list else ()
            )
            for at, row in by_place:
                if isinstance(row, Bad):
                    raise InvalidArgument(f"row {first + at} of the labels {row.error}")
            if chunk.kept is None:
                raise InvalidArgument(NO_HEADER)
            for name, cells in chunk.kept.to_pydict().items():
                columns.setdefault(name, []).extend(cells)
            first += len(chunk.ids)
        return columns


def find(columns: Columns, name: str) -> str | None:
    """The column with this name, in any case; None if there is none."""
    from idunno.inputs.common.column_matching import find_column

    try:
        return list(columns)[find_column(list(columns), name)]
    except InvalidArgument:
        return None


def labels_in(columns: Columns, keys: Sequence[str], chosen: str) -> list[Any]:
    """With None for empty cells. Raises InvalidArgument."""
    others = [name for name in columns if name not in keys and not name.startswith("Unnamed: ")]
    name = find(columns, chosen or LABEL) or (others[0] if len(others) == 1 and not chosen else None)
    if name is None or name in keys:
        raise InvalidArgument(
            f"the table has no column {chosen or LABEL} beside its key, but {listed(list(columns), 9)}: name the one "
            "with the true labels, with --column"
        )
    if not chosen and len(others) > 1 and any(one.startswith(("probabilit", "score")) for one in others):
        raise InvalidArgument(f"the column {name} may be the model's own output: name the true labels, with --column")
    found = list(map(_plain, columns[name]))
    if odd := set(map(type, found)) - _CELL_TYPES:
        raise InvalidArgument(f"the column {name} has a {odd.pop().__name__}: give one class or number for each row")
    return found


def _plain(cell: Any) -> Any:
    if isinstance(cell, str):
        return str(cell).strip() or None
    if type(cell).__name__ in ("NAType", "NaTType"):  # pandas' missing values
        return None
    cell = cell.tolist() if hasattr(cell, "tolist") else cell  # numpy's numbers
    return None if type(cell) is float and cell != cell else cell


def texts(cells: Sequence[Any]) -> list[str]:
    """Keys as text, so that 17 in a Parquet file finds 17 in a CSV file. Raises InvalidArgument."""
    return [cell.strip() if type(cell) is str else _text(_plain(cell)) for cell in cells]


def _text(cell: Any) -> str:
    if type(cell) is float and abs(cell) >= EXACT_MAX:
        raise InvalidArgument(f"the key {cell!r} is a float that has lost digits: read that column as text")
    return "" if cell is None else str(int(cell) if type(cell) is float and cell.is_integer() else cell)


def kept_names(blocks: Iterator[Block]) -> list[str]:
    from idunno.client.tables.result_table import kept_columns

    return next((list(kept_columns(block)) for block in blocks), [])


def key_columns(kept: Sequence[str], columns: Columns, chosen: Sequence[str], label: str) -> dict[str, str]:
    """The table's name for each kept column that is part of the key: the chosen ones, or else all
    that it has beside its labels. Empty if a chosen one is missing."""
    wanted, labels = {find(columns, name) for name in chosen}, find(columns, label or LABEL)
    shared = {name: own for name in kept if (own := find(columns, name)) is not None and own != labels}
    found = {name: own for name, own in shared.items() if own in wanted or not chosen}
    return found if wanted <= set(found.values()) else {}
