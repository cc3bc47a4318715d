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
_LINE: Final = re.compile(r"[ -~\t]{1,256}")
_USAGE: Final = "write minute, hour, day of month, month and day of week, as in '0 2 * * *'"


@lru_cache(maxsize=1024)
def next_due_ms(cron: str, time_zone: str, after_ms: int) -> int:
    """The first due time after `after_ms`. Raises InvalidArgument."""
    from cronsim import CronSim, CronSimError

    line = _NAMED.get(cron, cron)
    if not _LINE.fullmatch(line) or len(line.split()) != 5:  # the library would take a sixth field for seconds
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
