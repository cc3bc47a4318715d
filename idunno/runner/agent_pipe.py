# The model process's end of the pipe that carries the agent's requests.
#
# Rule 1: reads are unbuffered, so that `select` reports whether a message is waiting.
from __future__ import annotations

import os
import select

from idunno.ipc import control
from idunno.ipc.control import Request, Stop


class AgentPipe:
    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor

    def fileno(self) -> int:
        return self.descriptor

    def read(self) -> Request | None:
        """Wait for the next message. None: the agent has closed the pipe."""
        head = self._exactly(control.LENGTH.size)
        payload = self._exactly(control.frame_length(head)) if head else b""
        return control.decode_request(payload) if payload else None

    def stopped(self) -> bool:
        """Whether the agent has cancelled its last request. It sends nothing else before it has the
        response."""
        if not select.select([self.descriptor], [], [], 0)[0]:
            return False
        message = self.read()
        if not isinstance(message, Stop | None):
            raise AssertionError(f"{type(message).__name__} came before the response to the last request")
        return True

    def _exactly(self, size: int) -> bytes:
        """Exactly `size` bytes, or none if the pipe ends first."""
        found = os.read(self.descriptor, size)
        if len(found) == size:
            return found
        parts = [found]
        while found and (size := size - len(found)):
            found = os.read(self.descriptor, size)
            parts.append(found)
        return b"".join(parts) if found else b""
