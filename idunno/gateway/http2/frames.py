"""The state machine of `h2`, with a limit on the frames that do no work for the client.

Rule 1: each frame of the client costs credit. Time, its data and our responses earn it back. So a
        flood of pings, settings, resets or empty frames ends its connection.
Rule 2: what h2 keeps for a connection is not counted, so no client can make it large.
"""

from __future__ import annotations

from typing import Any, Final

import h2.config
import h2.connection
import h2.events
import h2.exceptions
from h2.settings import SettingCodes, Settings

from idunno.gateway.http import config

CREDIT_MAX: Final = 2_000
CREDIT_PER_S: Final = 200
RESET_COST: Final = 3
"""A request that is reset may have cost an app's time. A closing tab resets all its streams."""
RESPONSE_CREDIT: Final = 8
"""For each frame of a response. Clients answer one with window updates and pings."""
CREDIT_BYTES: Final = 1024
"""So many bytes of a body earn one credit, and so many of a head that is too large cost one."""
UNFINISHED_BYTES_MAX: Final = 128 * 1024
"""Of one frame or head. h2 would collect 16 MiB before it looks at the length."""
TABLE_BYTES_MAX: Final = 4_096
"""For compressing the heads of responses. h2 would use as much as the client allows."""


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
        self._unfinished_bytes = 0  # of the reads since the last whole frame

    def earn(self, credit: float) -> None:
        self._credit = min(CREDIT_MAX, self._credit + credit)

    def is_open(self, number: int) -> bool:
        """A stream may have ended in a frame whose event is still to be handled."""
        return number in self.streams and self.streams[number].open

    def is_refusing_data(self, number: int) -> bool:
        """Whether the client gives this stream no window, whatever it gives the others."""
        return self.is_open(number) and self.streams[number].outbound_flow_control_window <= 0

    def receive_data(self, data: Any) -> list[Any]:
        self._unfinished_bytes += len(data)
        events = super().receive_data(data)
        if self._unfinished_bytes > UNFINISHED_BYTES_MAX:
            self.close_connection(h2.exceptions.DenialOfServiceError.error_code)
            raise h2.exceptions.DenialOfServiceError("a frame or head is too large")
        return events

    def _receive_frame(self, frame: Any) -> list[Any]:
        if self._credit <= 0:
            raise h2.exceptions.DenialOfServiceError("too many frames that are no requests")
        self._unfinished_bytes = 0
        events = super()._receive_frame(frame)
        self.earn(sum(map(_credit_for, events)) - 1)
        return events

    def _receive_settings_frame(self, frame: Any) -> tuple[list[Any], list[Any]]:
        if frame.settings.get(SettingCodes.HEADER_TABLE_SIZE, 0) > TABLE_BYTES_MAX:
            frame.settings[SettingCodes.HEADER_TABLE_SIZE] = TABLE_BYTES_MAX
        return super()._receive_settings_frame(frame)

    def _receive_goaway_frame(self, frame: Any) -> tuple[list[Any], list[Any]]:
        """h2 takes every GOAWAY for the end, and refuses to send responses then."""
        if frame.error_code:
            return super()._receive_goaway_frame(frame)
        return [], [h2.events.ConnectionTerminated()]


def _credit_for(event: Any) -> float:
    """What it earns or costs, besides the one credit of its frame."""
    if isinstance(event, h2.events.DataReceived) and event.data:
        return 1 + len(event.data) / CREDIT_BYTES
    if isinstance(event, h2.events.StreamReset):  # also one that the client has provoked
        return -RESET_COST
    if isinstance(event, h2.events.RequestReceived):  # a few compressed bytes can make a large head
        size = sum(len(name) + len(value) for name, value in event.headers)
        return -size / CREDIT_BYTES if size > config.HEAD_BYTES_MAX else 0
    return 0
