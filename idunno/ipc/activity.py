# Whether a model's process answers a request of people at the moment, as
# a page of memory that the process writes and its agent reads.
#
# Why: these requests come to the process past the agent (doors.py). If it hangs or dies, only this
#      tells whether a request was to blame, or the agent's task.
from __future__ import annotations

import mmap
import struct
from typing import Final

_FIELDS: Final = struct.Struct("<ddd")
"""Since when a request is at work (0: none is), how long requests have taken in all, and when the
last one came (0: none did)."""
SIZE: Final = mmap.PAGESIZE


class Activity:
    """Times are those of a steady clock that all processes of the machine share."""

    def __init__(self, descriptor: int) -> None:
        self._page = mmap.mmap(descriptor, SIZE)

    def begin(self, now_s: float) -> None:
        """A request is at work from now on, or its next call of the model."""
        _FIELDS.pack_into(self._page, 0, now_s, self.requests_s, now_s)

    def end(self, took_s: float) -> None:
        """The request is over."""
        _, before_s, last_s = _FIELDS.unpack_from(self._page)
        _FIELDS.pack_into(self._page, 0, 0.0, before_s + took_s, last_s)

    @property
    def requests_s(self) -> float:
        """How long requests have taken in all."""
        taken: float = _FIELDS.unpack_from(self._page)[1]
        return taken

    def request_since(self) -> float | None:
        """When the request that is at work began, or its present call; None if there is none."""
        since_s: float = _FIELDS.unpack_from(self._page)[0]
        return since_s or None

    @property
    def last_s(self) -> float:
        """When the last request came; 0: none did."""
        last: float = _FIELDS.unpack_from(self._page)[2]
        return last

    def close(self) -> None:
        self._page.close()
