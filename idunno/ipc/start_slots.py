"""Limits how many nodes of one machine start Python processes at the same time.

A deploy makes every node start a gateway and a model process. If fifty nodes that share two cores
did that at once, the leader would get too little CPU time to stay the leader.

A slot is the name of an abstract Unix socket, so it is free again when its node dies. One slot
covers all starts of a node, so a node that has a machine to itself never waits.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import os
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from typing import Final, TypeAlias

log = logging.getLogger("idunno.node")

SLOTS_MIN: Final = 4
"""Three frozen nodes must not block the others."""
WAIT_S: Final = 180.0
"""After this long, a process starts without a slot."""
POLL_S: Final = 0.02
POLL_MAX_S: Final = 1.0

WaitForIdle: TypeAlias = Callable[[asyncio.Event], Awaitable[None]]
"""Returns when a core is idle, or when the event is set because somebody now needs the process."""


async def no_wait(is_needed: asyncio.Event) -> None:
    """The WaitForIdle of a machine whose cores are not known."""


class StartSlots:
    """One node's access to its machine's slots: one for each of the `cores`."""

    def __init__(self, cores: int, name: str = "start") -> None:
        self._names = [f"\0idunno/{name}/{os.getuid()}/{slot}" for slot in range(max(SLOTS_MIN, cores))]
        self._slot: socket.socket | None = None
        self._starts = 0

    @asynccontextmanager
    async def slot(self) -> AsyncIterator[None]:
        """Wait for a slot, and hold it while a process imports its modules. Raises OSError."""
        clock = asyncio.get_running_loop().time
        began_s = clock()
        while self._slot is None and not self._take():
            if (waited_s := clock() - began_s) >= WAIT_S:
                log.warning("other nodes of this machine are still starting processes", extra={"waited_s": WAIT_S})
                break
            await asyncio.sleep(min(POLL_MAX_S, POLL_S + waited_s / 10))  # a long wait means many who poll
        self._starts += 1
        try:
            yield
        finally:
            self._starts -= 1
            if not self._starts and self._slot is not None:
                self._slot.close()
                self._slot = None

    def _take(self) -> bool:
        self._slot = claim(self._names)
        return self._slot is not None


def claim(names: Iterable[str]) -> socket.socket | None:
    """Bind the first free one of these names, until the socket is closed. Raises OSError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as claimed:
        for name in names:
            try:
                claimed.bind(name)
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
            else:
                return claimed.dup()
    return None
