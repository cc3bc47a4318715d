# Whether a model's process is serving an online request, in a shared memory page that the process
# writes and its agent reads. The page also says whether the model's compiled form was turned off.
#
# Why: online requests bypass the agent (inference.py). If the process hangs or dies, only this
#      shows whether a request or the agent's task was the cause.
from __future__ import annotations

import mmap
import struct
from typing import Final

_FIELDS: Final = struct.Struct("<ddd")
"""When the current request began (0: there is none), the total time of requests, and when the last
one arrived (0: never)."""
_MISMATCH_AT: Final = _FIELDS.size
SIZE: Final = mmap.PAGESIZE


class Activity:
    """Times are from a monotonic clock that all processes of the machine share."""

    def __init__(self, descriptor: int) -> None:
        self._page = mmap.mmap(descriptor, SIZE)

    def begin(self, now_s: float) -> None:
        """A request starts, or its next call of the model does."""
        _FIELDS.pack_into(self._page, 0, now_s, self.requests_s, now_s)

    def end(self, took_s: float) -> None:
        """The request is over."""
        _, before_s, last_s = _FIELDS.unpack_from(self._page)
        _FIELDS.pack_into(self._page, 0, 0.0, before_s + took_s, last_s)

    @property
    def requests_s(self) -> float:
        """The total time spent on requests."""
        taken: float = _FIELDS.unpack_from(self._page)[1]
        return taken

    def request_since(self) -> float | None:
        """When the current request or its current call began; None if there is none."""
        since_s: float = _FIELDS.unpack_from(self._page)[0]
        return since_s or None

    @property
    def last_s(self) -> float:
        """When the last request came; 0: none did."""
        last: float = _FIELDS.unpack_from(self._page)[2]
        return last

    def report_mismatch(self) -> None:
        """The model's compiled form has differed from its library, and is turned off."""
        self._page[_MISMATCH_AT] = 1

    @property
    def has_mismatch(self) -> bool:
        return self._page[_MISMATCH_AT] != 0

    def close(self) -> None:
        self._page.close()
