"""The connections to a container's server.

Rule 1: a server may have one thread, or a few, each of which stays with its connection. So an idle
        connection is kept only for a moment, and a busy one gives way to a new one that waits.
Rule 2: while the port is closed, requests wait. Either the server opens it again, or the runner
        ends, and the gateway applies its rules for a lost process.
Rule 3: if a handler responds twice, the next request on its connection gets the second response. So
        none is kept until a first one has ended cleanly, nor after any surplus.
"""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from idunno.runtimes.web.container.connection import Address, Broken, Connection, connect

IDLE_S: Final = 0.02
"""At lower rates, a new connection for each request costs under 1 % of a core."""
SERIAL_IDLE_S: Final = 0.002
"""The same, until the server has served two connections at once."""
OVERTAKES_MAX: Final = 2
"""The requests that a connection may run while a new one waits for its first response."""
CLOSED_S: Final = 10.0
"""How long the port may stay closed, as while a server reloads or stops."""
REOPEN_CHECK_S: Final = 0.05
DYING_S: Final = 0.1
"""The kernel closes all sockets of a killed process within this time."""
TRIAL_S: Final = 1.0
"""The longest wait for the end of the first reusable connection (rule 3)."""
_SURPLUS: Final = "idunno: the app has sent data after the end of a response, so its connections are not reused\n"


@dataclass(slots=True)
class _Kept:
    """A connection that has been kept after a response."""

    expiry: asyncio.TimerHandle
    overtaken: Connection | None  # the oldest new one that waited then
    overtakes: int


class Pool:
    """Opens and keeps connections. `on_closed` is called if the port stays closed."""

    def __init__(self, address: Address, on_closed: Callable[[], None]) -> None:
        self._address, self._on_closed = address, on_closed
        self._turn = asyncio.Lock()  # a full backlog is entered in order
        # The runner's limit on open requests bounds these three.
        self._unanswered: dict[Connection, None] = {}  # new ones, the oldest first
        self._kept: dict[Connection, _Kept] = {}
        self._idle: dict[Connection, None] = {}
        self._idle_s = SERIAL_IDLE_S
        self._closed_since_s: float | None = None
        self._trial: asyncio.Task[None] | None = None
        self._has_seen_surplus = False

    def take_idle(self) -> Connection | None:
        while self._idle:
            connection, _ = self._idle.popitem()
            self._kept[connection].expiry.cancel()
            if self._may_reuse(connection):
                return connection
            self._retire(connection)
        return None

    async def open(self) -> Connection:
        """A new connection. The caller sets the deadline. Raises Broken."""
        async with self._turn:
            while (connection := await self._try_connect()) is None:  # noqa: ASYNC110 - a port has no event
                await asyncio.sleep(REOPEN_CHECK_S)
        self._unanswered[connection] = None
        return connection

    def on_response(self, connection: Connection) -> None:
        if connection in self._unanswered:
            del self._unanswered[connection]
            if self._kept:
                self._idle_s = IDLE_S

    def keep(self, connection: Connection) -> None:
        """Keep it for another request, if that is possible and holds up no other."""
        if self._trial is None and connection.is_reusable:
            self._trial = asyncio.create_task(self._read_to_end(connection))
            return
        before, waiting = self._kept.get(connection), next(iter(self._unanswered), None)
        overtakes = before.overtakes + 1 if before and waiting and before.overtaken is waiting else 0
        if not self._may_reuse(connection) or overtakes >= OVERTAKES_MAX:
            self._retire(connection)
            return
        expiry = asyncio.get_running_loop().call_later(self._idle_s, self._retire, connection)
        self._kept[connection] = _Kept(expiry, waiting, overtakes)
        self._idle[connection] = None

    def discard(self, connection: Connection) -> None:
        self._unanswered.pop(connection, None)
        self._kept.pop(connection, None)
        self._idle.pop(connection, None)
        connection.close()

    async def has_survived(self) -> bool:
        """Whether the server lives, after it has closed a connection. If not, this returns only
        when its port is open again. Raises Broken."""
        try:
            async with asyncio.timeout(DYING_S):
                while await self._resets_empty_connection():  # noqa: ASYNC110 - as in `open`
                    await asyncio.sleep(DYING_S / 10)
        except ConnectionError:
            self.discard(await self.open())
            return False
        except OSError:  # a timeout: it is busy
            return True
        return True

    def _may_reuse(self, connection: Connection) -> bool:
        is_tried = self._trial is not None and self._trial.done()
        return is_tried and connection.is_reusable and not self._has_seen_surplus

    async def _read_to_end(self, connection: Connection) -> None:
        connection.hang_up()
        with suppress(TimeoutError):
            await asyncio.wait_for(connection.wait_closed(), TRIAL_S)
        self._retire(connection)

    def _retire(self, connection: Connection) -> None:
        """Discard one that was given to `keep`."""
        if connection.has_surplus and not self._has_seen_surplus:
            self._has_seen_surplus = True
            sys.stderr.write(_SURPLUS)
        self.discard(connection)

    async def _resets_empty_connection(self) -> bool:
        """A living server accepts and closes it. The backlog of a dying one is reset."""
        connection = await connect(self._address)
        try:
            connection.hang_up()
            await connection.wait_closed()
        finally:
            connection.close()
        return connection.was_reset

    async def _try_connect(self) -> Connection | None:
        try:
            connection = await connect(self._address)
        except ConnectionError:
            self._closed_since_s = self._closed_since_s or time.monotonic()
            if time.monotonic() - self._closed_since_s >= CLOSED_S:
                self._on_closed()
            return None
        except OSError as error:
            raise Broken(f"cannot be reached: {error.strerror}") from None
        self._closed_since_s = None
        return connection
