# Times in the form that users and programs read and write, and the time that a transfer may take.
from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, time, timedelta
from functools import lru_cache
from typing import Final

from idunno.base.errors import InvalidArgument

_LAST_MS: Final = 253_402_300_799_999
"""The end of the year 9999, the last year that ISO 8601 writes with four digits."""
_UNITS_S: Final = {"": 1.0, "ms": 0.001, "s": 1.0, "m": 60.0, "h": 3_600.0, "d": 86_400.0, "w": 604_800.0}
_DURATION: Final = re.compile(r"([0-9]+(?:\.[0-9]+)?|\.[0-9]+)(ms|s|m|h|d|w|)")
DURATION_MAX_S: Final = 100 * 365 * 86_400.0
"""The longest duration. Nothing is kept or waited for longer than a life, and in milliseconds it
still fits everywhere."""
SLOW_LINK_BYTES_PER_S: Final = 25_000
"""The share of one of ten transfers on a link of 2 Mbit/s."""


def slow_link_s(size: int) -> int:
    """What a node adds to the timeout of a transfer of so many bytes, since no user can lengthen
    it. The file client gives up a transfer that stalls much sooner."""
    return size // SLOW_LINK_BYTES_PER_S


def iso_time(at_ms: int) -> str:
    """Milliseconds since 1970 as ISO 8601 in UTC: 2026-11-20T12:08:00.123Z."""
    seconds, ms = divmod(min(max(0, at_ms), _LAST_MS), 1000)
    return f"{_second(seconds)}.{ms:03d}Z"


@lru_cache(1024)  # listed things were often made in the same seconds
def _second(at_s: int) -> str:
    return f"{datetime.fromtimestamp(at_s, UTC):%Y-%m-%dT%H:%M:%S}"


def parse_duration_s(text: str) -> float:
    """The seconds in a string such as `90`, `45s`, `30m`, `12h` or `1d`. Raises ValueError."""
    match = _DURATION.fullmatch(text.strip())
    if match is None:
        raise ValueError(f"{text[:40]!r} is not a duration: write seconds, or 45s, 30m, 12h, 1d")
    return float(match[1]) * _UNITS_S[match[2]]


def age_ms(age: str | float | timedelta) -> int:
    """Of "7d", or of seconds. A string needs its unit, because "30" may be meant as days, and what
    is older gets deleted. Raises InvalidArgument."""
    if isinstance(age, str):
        if (match := _DURATION.fullmatch(age.strip())) is None or not match[2]:
            raise InvalidArgument(f"{age[:40]!r} is not a duration with a unit: write 30m, 12h or 7d")
        seconds = parse_duration_s(age)
    else:
        seconds = age.total_seconds() if isinstance(age, timedelta) else age
    if isinstance(seconds, bool) or not 0.001 <= seconds <= DURATION_MAX_S:
        raise InvalidArgument(f"{age} is out of range: a duration must be more than 0 and at most 100 years")
    return round(seconds * 1000)


def age_text(ms: int) -> str:
    """What `age_ms` reads back."""
    for unit in "dhms":
        count, rest = divmod(ms, round(_UNITS_S[unit] * 1000))
        if not rest:
            return f"{count}{unit}"
    return f"{ms}ms"


def parse_until(text: str, now: datetime) -> datetime | timedelta:
    """When something ends: a moment (`18:00`, `2026-12-24 08:00`, ISO 8601), or how long from now
    (`2h`). Raises ValueError.

    A moment without a zone is in this machine's, and one without a date is the next of its kind.
    """
    text = text.strip()
    try:
        length_s = parse_duration_s(text)
    except ValueError:
        moment = _next(text, now)
        if moment <= now:
            raise ValueError(f"{text[:40]} is in the past: it is now {now.astimezone():%Y-%m-%d %H:%M:%S%z}") from None
        return moment
    if text[-1].isdigit():
        raise ValueError(f"{text[:40]} may be a time or a duration: write 18:00, or 90s, 30m, 2h")
    if not 0 < length_s <= DURATION_MAX_S:
        raise ValueError(f"{text[:40]} is out of range: a duration must be more than 0 and at most 100 years")
    return timedelta(seconds=length_s)


def _next(text: str, now: datetime) -> datetime:
    try:
        if text[1:2] != ":" and text[2:3] != ":":
            return datetime.fromisoformat(text).astimezone()
        clock = time.fromisoformat(text.zfill(5))
        today = now.astimezone(clock.tzinfo).date()
        moment = datetime.combine(today, clock).astimezone()
        return moment if moment > now else datetime.combine(today + timedelta(days=1), clock).astimezone()
    except (ValueError, OverflowError):
        raise ValueError(
            f"{text[:40]!r} is not a time: write 18:00 or 2026-12-24 08:00, or how long from now: 30m, 2h"
        ) from None


@contextmanager
def python_times() -> Iterator[None]:
    """A conversion of Arrow's values, in which a time that Python lacks is an InvalidArgument."""
    try:
        yield
    except (OverflowError, ValueError) as error:
        if isinstance(error, ValueError) and not str(error).startswith("year "):
            raise
        raise InvalidArgument(
            "the input has a date or time outside the years 1 to 9999, which Python cannot hold: correct it, or write "
            "that column as text"
        ) from error
