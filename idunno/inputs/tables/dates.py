# Reads a column of dates in one format.
#
# Rule 1: all of the input decides whether the day or the month comes first. If it does not show
#         that, it is refused.
from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, timezone
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.base.toml_writer import toml_key, toml_value
from idunno.models.signature import Column

DAY_FIRST, MONTH_FIRST = "day first", "month first"
"""In Column.format. Either also takes the dates whose order is never in doubt."""
MONTHS: Final = "january february march april may june july august september october november december".split()  # noqa: SIM905
_TIME: Final = r"(?:,?[ T]+(?P<time>\d\d?:\d\d\S*?) ?(?P<half>[ap]m)?)?"
_EITHER: Final = re.compile(rf"(?P<one>\d\d?)(?P<mark>[./-])(?P<other>\d\d?)(?P=mark)(?P<year>\d{{4}}){_TIME}", re.I)
_CLEAR: Final = [
    re.compile(pattern + _TIME, re.I)
    for pattern in (
        r"(?P<year>\d{4})[./-](?P<month>\d\d?)[./-](?P<day>\d\d?)",
        r"(?P<day>\d\d?)\.?[ -](?P<month>[a-z]{3,9})\.?,?[ -](?P<year>\d{4})",
        r"(?P<month>[a-z]{3,9})\.? (?P<day>\d\d?),? (?P<year>\d{4})",
    )
]


def parse(cell: object, format_: str) -> datetime | None:
    """None: it is no date in this format."""
    if isinstance(cell, date):
        return cell if isinstance(cell, datetime) else datetime.combine(cell, time())
    if type(cell) is int and "%" in format_:  # a number has lost the zero of 01032026
        cell = str(cell).zfill(len(datetime(2011, 11, 11, 11, 11, 11).strftime(format_)))
    elif type(cell) is int and 10**7 <= cell < 10**8:  # 20260304
        cell = str(cell)
    if not isinstance(cell, str):
        return None
    text = cell.strip()
    try:
        if "%" in format_:
            return datetime.strptime(text, format_)
        if found := _EITHER.fullmatch(text):
            day, month = found.group(*(("other", "one") if format_ == MONTH_FIRST else ("one", "other")))
            return _joined(found, month, day)
        with suppress(ValueError):
            return datetime.fromisoformat(text)
        found = next(filter(None, (pattern.fullmatch(text) for pattern in _CLEAR)), None)
        return None if found is None else _joined(found, found["month"], found["day"])
    except (ValueError, re.error):
        return None


def _joined(found: re.Match[str], month: str, day: str) -> datetime:
    """Raises ValueError."""
    names = [name[: len(month)] for name in MONTHS]
    clock = time.fromisoformat(re.sub(r"^\d:", r"0\g<0>", found["time"] or "00:00"))
    if found["half"] and clock.hour <= 12:
        clock = clock.replace(hour=clock.hour % 12 + 12 * (found["half"].lower() == "pm"))
    number = int(month) if month.isdecimal() else names.index(month.lower()) + 1
    return datetime.combine(date(int(found["year"]), number, int(day)), clock)


class DateEvidence:
    """What the cells of one column show about their format and time zone."""

    def __init__(self, column: Column) -> None:
        self._column = column
        self._examples: dict[str, str] = {}  # by the order that each shows; "": both are possible
        self._offsets: set[timedelta | None] = set()

    def add(self, cell: object) -> None:
        format_ = self._column.format
        if not format_ and isinstance(cell, str) and (found := _EITHER.fullmatch(cell.strip())):
            one, other = int(found["one"]), int(found["other"])
            format_ = DAY_FIRST if one > 12 else MONTH_FIRST if other > 12 else ""
            if one != other and parse(cell, format_) is not None:
                self._examples.setdefault(format_, cell.strip())
        if (value := parse(cell, format_)) is not None:
            self._offsets.add(value.utcoffset())

    def column(self, known: str = "") -> Column:
        """`known`: the format in other parts of the table. Raises InvalidArgument."""
        column, examples = self._column, self._examples
        if known in (DAY_FIRST, MONTH_FIRST):
            examples = {known: f"the {known} in other files", **examples}
        orders = [order for order in (DAY_FIRST, MONTH_FIRST) if order in examples]
        if len(orders) > 1:
            both = " and ".join(examples[order] for order in orders)
            raise InvalidArgument(f"column {column.name} has {both}: write all dates in one format, such as 2026-03-04")
        if examples and not orders:
            mark = re.sub(r"\d", "", examples[""])[0]
            raise InvalidArgument(
                f"in column {column.name}, {examples['']} may have the day or the month first: write dates as "
                f'2026-03-04, or set dates.{toml_value(column.name)} = "%d{mark}%m{mark}%Y" or "%m{mark}%d{mark}%Y" in '
                "model.toml"
            )
        offsets = set() if column.naive else self._offsets
        if None in offsets and len(offsets) > 1:
            raise InvalidArgument(f"column {column.name} has times with and without a time zone: give all or none one")
        if len(offsets) > 1 and not column.zone:
            raise mixed_offsets(column)
        offset = timedelta() if column.zone and offsets - {None} else next(iter(offsets), None)
        seconds = None if offset is None else int(offset.total_seconds())
        return replace(column, format=column.format or next(iter(orders), ""), offset_s=seconds)


def mixed_offsets(column: Column) -> InvalidArgument:
    """pandas refuses them too: in any one offset, some rows would get another hour."""
    return InvalidArgument(
        f"column {column.name} has times with different UTC offsets: name the zone in which the model wants them in "
        f'model.toml, as in zones.{toml_key(str(column.name))} = "America/Denver" or "UTC"'
    )


def to_array(values: Sequence[datetime | None], column: Column) -> Any:
    import pandas

    utc = [one.astimezone(UTC).replace(tzinfo=None) if one and one.tzinfo else one for one in values]
    array = np.array(utc, "datetime64[us]")
    if column.offset_s is None:
        return array
    return (
        pandas.DatetimeIndex(array, tz=UTC)
        .tz_convert(column.zone or timezone(timedelta(seconds=column.offset_s)))
        .array
    )
