# The model process's end of the pipe that carries the agent's requests.
#
# Rule 1: reads are unbuffered, so that `select` reports whether a message is waiting.
# Rule 2: if the pipe closes without End, the node has died, and the process exits at once. The
#         kernel is about to kill it, which would cut off a shutdown handler that rewrites a file.
from __future__ import annotations

import os
import select

from idunno.ipc import control
from idunno.ipc.control import End, Request, Stop, Upcoming


class AgentPipe:
    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        self._has_ended = False
        self._upcoming: Upcoming | None = None

    def fileno(self) -> int:
        return self.descriptor

    def read(self) -> Request | None:
        """Wait for the next message. None: the agent has sent End, now or before."""
        if self._has_ended:
            return None
        header = self._read_exactly(control.LENGTH.size)
        payload = self._read_exactly(control.frame_length(header, control.REQUEST_FRAME_BYTES_MAX)) if header else b""
        if not payload:
            os._exit(1)
        if isinstance(message := control.decode_request(payload), End):
            self._has_ended = True
            return None
        if isinstance(message, Upcoming):
            self._upcoming = message
        return message

    def upcoming(self) -> Upcoming | None:
        """The agent's last such message."""
        return self._upcoming

    def stopped(self) -> bool:
        """Whether the agent sent Stop or End."""
        if not select.select([self.descriptor], [], [], 0)[0] or isinstance(message := self.read(), Upcoming):
            return False
        if not isinstance(message, Stop | None):
            raise AssertionError(f"{type(message).__name__} came before the response to the last request")
        return True

    def _read_exactly(self, size: int) -> bytes:
        """Exactly `size` bytes, or none if the pipe ends first."""
        data = os.read(self.descriptor, size)
        if len(data) == size:
            return data
        parts = [data]
        while data and (size := size - len(data)):
            data = os.read(self.descriptor, size)
            parts.append(data)
        return b"".join(parts) if data else b""
