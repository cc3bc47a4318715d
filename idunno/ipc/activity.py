# Whether a model's process is serving an online request, in a shared memory page that the process
# writes and its agent reads. The page also says which parts of the model run compiled, and
# what the process has found out about its health.
#
# Why: online requests bypass the agent (inference.py). If the process hangs or dies, only this
#      shows whether a request or the agent's task was the cause.
#
# The agent writes the flag of a *hold*, in which the process begins no work. Each side sets its own
# flag before it reads the other's, so a held process that is at rest stays so.
from __future__ import annotations

import mmap
import struct
import time
import zlib
from contextlib import suppress
from typing import Annotated, Final, TypeVar

import msgspec

from idunno.models.hosted.execution import Hint, ModelPart

_FIELDS: Final = struct.Struct("<ddd")
"""When the current request began (0: there is none), the total time of requests, and when the last
one began or ended (0: never)."""
_MISMATCH_AT: Final = _FIELDS.size
_HELD_AT: Final = _MISMATCH_AT + 1
RUNNER_THREAD: Final = _HELD_AT + 1
APP_LOOP: Final = _HELD_AT + 2
"""The flags of the two threads that begin work: batches and tasks, and web requests."""
_LONG_WORK_AT: Final = _HELD_AT + 3
_AWAITS_LINK_AT: Final = _HELD_AT + 4
_UNOPENED_GPUS_AT: Final = _HELD_AT + 5
_HOME_PAGE_AT: Final = _HELD_AT + 6
HOLD_POLL_S: Final = 0.002
"""How often each side reads the other's flag during a hold."""
_WEB_AT: Final = 32
"""The same fields for a web app's loop, which has its own thread. The first is when it last ran."""
_BEGUN: Final = slice(56, 64)
_EXCUSED: Final = slice(64, 72)
_SYMPTOM_BYTES: Final = 192
_ROUTE_CHARACTERS_MAX: Final = 120
_OF_PATH_AT: Final = _EXCUSED.stop
_OF_REQUESTS_AT: Final = _OF_PATH_AT + _SYMPTOM_BYTES
_PARTS_AT: Final = _OF_REQUESTS_AT + _SYMPTOM_BYTES
_REPORT_BYTES_MAX: Final = 32 * 1024
_TIME: Final = struct.Struct("<d")
SIZE: Final = mmap.PAGESIZE
_HINTS: Final = slice(SIZE - 768, SIZE)
_PARTS: Final = slice(_PARTS_AT, _HINTS.start)
T = TypeVar("T")


class Symptom(msgspec.Struct, frozen=True, array_like=True):
    """Failures of a process with no success in between: of its health path, or of one route."""

    lasted_s: Annotated[float, msgspec.Meta(ge=0, le=1e9)]  # from the first to the last
    status: int | None = None  # of the health path; 0: no response; None: requests fail
    route: str = ""  # of those requests; "": rows
    is_proved: bool = True  # False: the process has never answered this route, so they may be bad


def path_failure(path: str, status: int) -> str:
    return f"its health path {path} " + (f"responds {status}" if status else "does not respond")


class Activity:
    """Times are from a monotonic clock that all processes of the machine share."""

    def __init__(self, descriptor: int) -> None:
        self._page = mmap.mmap(descriptor, SIZE)

    def begin(self, now_s: float) -> None:
        """A request starts, or its next call of the model does."""
        _FIELDS.pack_into(self._page, 0, now_s, _FIELDS.unpack_from(self._page)[1], now_s)

    def end(self, took_s: float) -> None:
        """The request is over."""
        _FIELDS.pack_into(self._page, 0, 0.0, _FIELDS.unpack_from(self._page)[1] + took_s, time.monotonic())

    def on_web_request(self, step: int, now_s: float) -> None:
        """The app is about to get the request that this step opens."""
        # One store: `pack_into` zeroes first, and a kill then would have requests repeated.
        self._page[_BEGUN] = step.to_bytes(8)
        _TIME.pack_into(self._page, _WEB_AT, now_s)

    def on_web_tick(self, alive_s: float, took_s: float, now_s: float) -> None:
        """`alive_s`: 0 if the app has no request."""
        _FIELDS.pack_into(self._page, _WEB_AT, alive_s, self._both(1)[1] + took_s, now_s)

    def report_long_work(self, has_any: bool) -> None:
        self._page[_LONG_WORK_AT] = has_any

    @property
    def has_long_work(self) -> bool:
        """Whether a web app has a WebSocket, or other work that a drain might cut off."""
        return self._page[_LONG_WORK_AT] != 0

    @property
    def last_begun(self) -> int:
        """The id of the last step that a web app was given."""
        return int.from_bytes(self._page[_BEGUN])

    def report_home_page(self) -> None:
        self._page[_HOME_PAGE_AT] = 1

    @property
    def has_home_page(self) -> bool:
        """Whether a web app has answered an anonymous client's `GET /` with 200."""
        return self._page[_HOME_PAGE_AT] != 0

    def _both(self, field: int) -> list[float]:
        return [_FIELDS.unpack_from(self._page, at)[field] for at in (0, _WEB_AT)]

    @property
    def requests_s(self) -> float:
        """The total time spent on requests."""
        return sum(self._both(1))

    @property
    def has_batch(self) -> bool:
        return self._both(0)[0] > 0

    def request_since(self) -> float | None:
        """When the current request or its current call began; None if there is none."""
        return min(filter(None, self._both(0)), default=None)

    def batch_since(self) -> float | None:
        """The same without web requests."""
        return self._both(0)[0] or None

    def web_since(self) -> float | None:
        """Since when a web app with requests has shown no sign of life."""
        return self._both(0)[1] or None

    @property
    def last_s(self) -> float:
        """When the process last had a request; 0: never."""
        return max(self._both(2))

    def set_excused(self, excused_s: float) -> None:
        if not self.is_closed:
            self._page[_EXCUSED] = _TIME.pack(excused_s)

    def load_clock_s(self) -> float:
        """The time, without what the agent has excused of the load (patience.py)."""
        return time.monotonic() - float(_TIME.unpack(self._page[_EXCUSED])[0])

    def set_awaits_link(self, is_waking: bool) -> None:
        self._page[_AWAITS_LINK_AT] = is_waking

    @property
    def awaits_link(self) -> bool:
        """Whether the node is waking the target of one of its links. Its timeouts pause then."""
        return self._page[_AWAITS_LINK_AT] != 0

    def set_held(self, is_held: bool) -> None:
        if not self.is_closed:
            self._page[_HELD_AT] = is_held

    def try_work(self, thread: int) -> bool:
        """Mark the thread as working, until `rest`. Returns whether it may begin anything new."""
        self._page[thread] = 1
        return not self._page[_HELD_AT]

    def wait_while_held(self) -> None:
        """Block the runner's thread until it may work."""
        while not self.try_work(RUNNER_THREAD):
            self.rest(RUNNER_THREAD)
            time.sleep(HOLD_POLL_S)

    def rest(self, thread: int) -> None:
        self._page[thread] = 0

    @property
    def is_at_rest(self) -> bool:
        return not (self._page[RUNNER_THREAD] or self._page[APP_LOOP])

    def report_mismatch(self) -> None:
        """The model's compiled form has differed from its library, and is turned off."""
        self._page[_MISMATCH_AT] = 1

    @property
    def has_mismatch(self) -> bool:
        return self._page[_MISMATCH_AT] != 0

    def report_unopened_gpus(self, has_any: bool) -> None:
        self._page[_UNOPENED_GPUS_AT] = has_any

    @property
    def has_unopened_gpus(self) -> bool:
        """Whether its container has GPUs, and has opened none since its load."""
        return self._page[_UNOPENED_GPUS_AT] != 0

    def report_path(self, symptom: Symptom | None) -> None:
        self._write_symptom(_OF_PATH_AT, symptom)

    def report_requests(self, symptom: Symptom | None) -> None:
        self._write_symptom(_OF_REQUESTS_AT, symptom)

    def symptoms(self) -> list[Symptom]:
        """The last reports, without one that is half written or malformed."""
        found = []
        for at in (_OF_PATH_AT, _OF_REQUESTS_AT):
            if self._page[at]:
                with suppress(zlib.error, msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
                    content = zlib.decompress(self._page[at : at + _SYMPTOM_BYTES])
                    found.append(msgspec.msgpack.decode(content[:_SYMPTOM_BYTES], type=Symptom))
        return found

    def _write_symptom(self, at: int, symptom: Symptom | None) -> None:
        content = b"\0"
        if symptom is not None:
            short = msgspec.structs.replace(symptom, route=symptom.route[:_ROUTE_CHARACTERS_MAX])
            content = zlib.compress(msgspec.msgpack.encode(short), level=0)[:_SYMPTOM_BYTES]  # for its checksum
        self._page[at : at + len(content)] = content

    def report_parts(self, parts: list[ModelPart]) -> None:
        """What does not fit loses its cheapest parts."""
        if not self._write_report(_PARTS, parts):
            self.report_parts(sorted(parts, key=lambda one: one.cpu_s)[1:])

    def parts(self) -> list[ModelPart]:
        parts = self._read_report(_PARTS, list[ModelPart])
        return [one for one in parts if _are_plausible(one.calls, one.compiled_calls, one.cpu_s)]

    def report_hints(self, hints: list[Hint]) -> None:
        """What does not fit loses the hints with the smallest shares."""
        if not self._write_report(_HINTS, hints):
            self.report_hints(sorted(hints, key=lambda one: one.share)[1:])

    def hints(self) -> list[Hint]:
        hints = self._read_report(_HINTS, list[Hint])
        return [one for one in hints if _are_plausible(one.line, one.count, one.spent_s, one.total_s)]

    def _write_report(self, place: slice, report: object) -> bool:
        """Compressed, to fit and to have a checksum. Returns whether it fits."""
        content = zlib.compress(text := msgspec.json.encode(report))
        if len(text) >= _REPORT_BYTES_MAX or (end := place.start + len(content)) > place.stop:
            return False
        self._page[place.start : end] = content
        return True

    def _read_report(self, place: slice, kind: type[list[T]]) -> list[T]:
        """The last report. Empty if it is half written or malformed: the model can write here."""
        try:
            return msgspec.json.decode(zlib.decompressobj().decompress(self._page[place], _REPORT_BYTES_MAX), type=kind)
        except (zlib.error, msgspec.MsgspecError, UnicodeDecodeError, RecursionError):
            return []

    @property
    def is_closed(self) -> bool:
        return self._page.closed

    def close(self) -> None:
        self._page.close()


def _are_plausible(*numbers: float) -> bool:
    return all(0 <= one < 1e12 for one in numbers)
