"""When a cron line is due.

Daylight saving is handled as by Debian's cron. A fixed time that the clocks skip is due right after
the change, and one that they repeat is due the first time only. A line whose minute or hour begins
with `*` keeps its rhythm."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.features.schedules.api import local_time

_NAMED: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
}
_ALIASES: Final = {"@midnight": "@daily", "@annually": "@yearly"}
_TO_SUNDAY: Final = re.compile(r"(?i)\b(MON|TUE|WED|THU|FRI|SAT|[1-6])-(?:SUN|0)\b(?=\S*\s*$)")
_FIELDS: Final = (
    ("minutes", 60, "an hour"),
    ("hours", 24, "a day"),
    ("days", 31, "a month"),
    ("months", 12, "a year"),
    ("weekdays", 7, "a week"),
)
_LINE: Final = re.compile(r"[ -~\t]{1,256}")
_USAGE: Final = "write minute, hour, day of month, month and day of week, as in '0 2 * * *'"


def respelled(cron: str) -> str:
    """The line without an alias, and with 7 for a Sunday that ends a range."""
    return _ALIASES.get(cron) or _TO_SUNDAY.sub(r"\1-7", cron)


def step_note(cron: str) -> str:
    """The warning about a valid line with a step that exceeds its field, as `*/90` does; or ""."""
    for field, (unit, most, period) in zip(cron.split(), _FIELDS, strict=False):
        if (step := max(map(int, re.findall(r"/(\d+)", field)), default=0)) > most:
            return f"the step in {field} means once {period}, not every {step} {unit}: cron counts only up to {most}"
    return ""


@lru_cache(maxsize=1024)
def next_due_ms(cron: str, time_zone: str, after_ms: int) -> int:
    """The first due time after `after_ms`. Raises InvalidArgument."""
    from cronsim import CronSim, CronSimError

    line = respelled(cron) if _LINE.fullmatch(cron) else ""
    line = _NAMED.get(line, line)
    if len(line.split()) != 5:  # the library would take a sixth field for seconds
        raise InvalidArgument(f"{cron[:80]!r} is not a cron line: {_USAGE}")
    try:
        moments = CronSim(line, local_time(after_ms // 1000, time_zone))
    except CronSimError as error:
        raise InvalidArgument(f"the cron line {cron[:80]!r} has a {str(error).lower()}: {_USAGE}") from error
    for moment in moments:
        # In a repeated hour, the library returns times of its first pass.
        if (due_ms := int(moment.timestamp()) * 1000) > after_ms:
            return due_ms
    raise InvalidArgument(f"the cron line {cron[:80]!r} is never due: check its days and months")
