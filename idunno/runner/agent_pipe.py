# The child's end of the pipe on which the agent's requests come.
#
# Rule 1: nothing is read ahead, so that `select` tells whether there is something to read.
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
        """Whether the agent no longer wants the answer to its last request. It sends nothing else
        before it has that answer."""
        if not select.select([self.descriptor], [], [], 0)[0]:
            return False
        message = self.read()
        if not isinstance(message, Stop | None):
            raise AssertionError(f"{type(message).__name__} came before the last request was answered")
        return True

    def _exactly(self, size: int) -> bytes:
        """So many bytes, or none if the pipe ends before."""
        found = os.read(self.descriptor, size)
        if len(found) == size:
            return found
        parts = [found]
        while found and (size := size - len(found)):
            found = os.read(self.descriptor, size)
            parts.append(found)
        return b"".join(parts) if found else b""
