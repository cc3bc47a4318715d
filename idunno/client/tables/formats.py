# The formats in which results are saved. Only this module of the folder imports no pyarrow.
from __future__ import annotations

from collections.abc import Sequence
from pathlib import PurePath
from typing import TYPE_CHECKING, Final

from idunno.base.errors import InvalidArgument

if TYPE_CHECKING:
    from idunno.client.tables.result_table import ResultTable

JSON_LINES: Final = "jsonl"
FORMATS: Final = ("csv", "parquet", "xlsx", JSON_LINES)


def format_of(path: str | PurePath, given: str | None = None) -> str:
    """`given`, or else the format that the suffix names. Raises InvalidArgument."""
    if given == "delta":
        raise InvalidArgument("only a dataset job writes Delta Lake: see `idunno docs delta-lake`")
    if given and given not in FORMATS:
        raise InvalidArgument(f"{given!r} is not a format for results: use {', '.join(FORMATS)}")
    suffix = PurePath(path).suffix.lower().removeprefix(".")
    return given or (suffix if suffix in FORMATS else JSON_LINES)


def new_table(keep: Sequence[str] = ()) -> ResultTable:
    """The first call imports pyarrow, which takes too long for an event loop."""
    from idunno.client.tables.result_table import ResultTable

    return ResultTable(keep)
