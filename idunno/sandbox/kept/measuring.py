"""Measures a volume again and again while its process runs, but not while its files are at rest."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from idunno.sandbox.kept import view
from idunno.sandbox.kept.notifications import Notifications

CHECK_S: Final = 0.5
REPORT_S: Final = 2.0
"""At rest, the last sizes are confirmed this often."""
PAUSE_FACTOR: Final = 50
REST_FACTOR: Final = 5_000
"""A measurement is repeated after this multiple of its CPU time: after a change, and at rest."""
GROWTH_BYTES: Final = 256 * 1024**2
"""It is repeated at once when the disk has lost this much room. At rest, see `_rest_floor`."""
FREE_SHARE: Final = 4


class Report(NamedTuple):
    """The present state of a volume."""

    sizes: view.Sizes | None  # None: they cannot be read
    free_bytes: int  # of its disk
    cost_s: float  # the CPU time of the last measurement
    unchanged_since_s: float | None = None  # by the monotonic clock; None: that is not known


def reports(volume: Path, delay_s: float, limit: Callable[[], int]) -> Iterator[Report]:
    """Never ends. `delay_s`: before the first measurement, unless the disk loses room."""
    _await_growth(volume, _free_bytes(volume), time.monotonic() + delay_s)
    with closing(Notifications(volume)) as notifications:
        yield from _reports(volume, notifications, limit)


def _reports(volume: Path, notifications: Notifications, limit: Callable[[], int]) -> Iterator[Report]:
    since_s = 0.0
    while True:
        before_s, free = time.thread_time(), _free_bytes(volume)
        if notifications.may_have_changed():
            notifications.begin()
            since_s = time.monotonic()
        report = Report(_sizes(volume), _free_bytes(volume), time.thread_time() - before_s)
        yield report
        measured_s, size = time.monotonic(), report.sizes.volume_bytes if report.sizes else 0
        time.sleep(CHECK_S)
        while report.sizes is not None and not notifications.may_have_changed():
            report = report._replace(free_bytes=_free_bytes(volume), unchanged_since_s=since_s)
            has_rested = time.monotonic() >= measured_s + report.cost_s * REST_FACTOR
            if has_rested or report.free_bytes <= _rest_floor(free, limit() - size):
                break
            yield report
            began_s = time.monotonic()
            notifications.wait(REPORT_S)
            time.sleep(max(0, began_s + CHECK_S - time.monotonic()))  # the event may be no change
        _await_growth(volume, free, measured_s + report.cost_s * PAUSE_FACTOR)


def _rest_floor(free: int, room: int) -> int:
    """The free bytes at which a volume at rest is measured again. Other programs use the disk too,
    but so may a write that inotify misses. `free` and `room`, to its limit: at the last time."""
    return free - max(GROWTH_BYTES, min(room, free // FREE_SHARE))


def _await_growth(volume: Path, free: int, end_s: float) -> None:
    while time.monotonic() < end_s and not _has_grown(volume, free):
        time.sleep(CHECK_S)


def _has_grown(volume: Path, free: int) -> bool:
    return _free_bytes(volume) <= free - GROWTH_BYTES


def _sizes(volume: Path) -> view.Sizes | None:
    try:
        return view.sizes(volume)
    except OSError:  # the next copy reports why
        return None


def _free_bytes(volume: Path) -> int:
    return shutil.disk_usage(volume).free
