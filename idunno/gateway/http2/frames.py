"""The state machine of `h2`, with a limit on the frames that do no work for the client.

Rule 1: each frame of the client costs credit. Time, its data and our responses earn it back. So a
        flood of pings, settings, resets or empty frames ends its connection.
"""

from __future__ import annotations

from typing import Any, Final

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from h2.settings import SettingCodes, Settings

CREDIT_MAX: Final = 2_000
CREDIT_PER_S: Final = 200
RESET_COST: Final = 3
"""A request that is reset may have cost an app's time. A closing tab resets all its streams."""
RESPONSE_CREDIT: Final = 8
"""For each write. gRPC's clients answer one with window updates and pings."""
FREE_DATA_BYTES: Final = 32
"""A frame with so much data pays for itself."""


class Frames(h2.connection.H2Connection):
    """The server's side. It allows `streams_max` streams at once."""

    MAX_CLOSED_STREAMS = 4_096  # h2 would remember 65,536 for each connection

    def __init__(self, streams_max: int) -> None:
        super().__init__(h2.config.H2Configuration(client_side=False))
        limits = {
            SettingCodes.MAX_CONCURRENT_STREAMS: streams_max,
            SettingCodes.MAX_HEADER_LIST_SIZE: self.DEFAULT_MAX_HEADER_LIST_SIZE,
        }
        self.local_settings = Settings(client=False, initial_values=limits)
        self._credit: float = CREDIT_MAX

    def earn(self, credit: float) -> None:
        self._credit = min(CREDIT_MAX, self._credit + credit)

    def _receive_frame(self, frame: Any) -> list[Any]:
        if self._credit <= 0:
            raise h2.exceptions.DenialOfServiceError("too many frames that are no requests")
        self._credit -= 1
        events = super()._receive_frame(frame)
        for event in events:
            if isinstance(event, h2.events.DataReceived):
                self.earn(len(event.data or b"") / FREE_DATA_BYTES)
            elif isinstance(event, h2.events.StreamReset):  # also one that the client has provoked
                self._credit -= RESET_COST
        return events

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[Any]]:
        """h2 takes every GOAWAY for the end, and refuses to send responses then."""
        if frame.error_code:
            return super()._receive_goaway_frame(frame)
        return [], [h2.events.ConnectionTerminated()]
