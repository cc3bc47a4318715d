"""The agent's gate to a process whose volume may have a secondary (decision 126)."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Sequence
from typing import Final

from idunno.base.errors import NotReady
from idunno.ipc.gate import GATE_LOST, GATE_SHUT, GateQueue

WAIT_S: Final = 60.0
"""A silent secondary is dropped within seconds, unless the cluster has no quorum."""


class AgentGate:
    def __init__(self, link: socket.socket) -> None:
        self._queue = GateQueue(asyncio.get_running_loop(), link, _release, _lose)

    async def passed(self, model: str) -> None:
        """Returns once all that the process has said until now may leave. Raises NotReady."""
        if self._queue.is_clear():
            return
        may_leave: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._queue.put(may_leave)
        await asyncio.wait([may_leave], timeout=WAIT_S)
        if not may_leave.done():
            raise NotReady(f"the result of {model} is withheld: {GATE_SHUT.format(model)}")
        if not may_leave.result():
            raise NotReady(f"the result of {model} is withheld: {GATE_LOST}")

    def close(self) -> None:
        self._queue.close()


def _release(may_leave: asyncio.Future[bool]) -> None:
    may_leave.set_result(True)


def _lose(lost: Sequence[asyncio.Future[bool]]) -> None:
    for may_leave in lost:
        may_leave.set_result(False)
