# Disconnects from a frozen node as soon as the cluster declares it failed.
#
# Rule 1: silence proves nothing: the kernel of a frozen process keeps its connections open, and a
#         node with a slow disk is silent as well. So when a node does not even respond to a hello,
#         the client asks another node about it. Only the failure detector's verdict ends the
#         connection.
# Rule 2: a client that waits for nothing, or gets its response within CHECK_S, sends no extra
#         requests.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, Protocol

from idunno.base.errors import IdunnoError
from idunno.coordinator.api import HELLO, MEMBERS, Hello, Members
from idunno.wire.calls import Caller

CHECK_S: Final = 1.0
"""The pause between checks while a request is in flight. The detector needs about two seconds for
its verdict."""
RESPONSE_S: Final = 0.5
"""The timeout for a hello or a membership request. A late response only costs another request."""
GONE: Final = ("failed", "deleted")
"""A client does not wait for a member in one of these states."""


class Link(Caller, Protocol):
    """One connection (rpc.Connection)."""

    @property
    def closed(self) -> bool: ...

    @property
    def name(self) -> str:
        """The name that the node gave in its greeting; "" before that."""
        ...

    async def close(self) -> None: ...


class Watch:
    """Watches the nodes for which requests wait.

    `others(link)` returns a caller to a node other than that of `link`. It raises an IdunnoError
    when none can be reached.
    """

    def __init__(self, others: Callable[[Link], Awaitable[Caller]]) -> None:
        self._others = others
        self._in_flight: dict[Link, int] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._checking: asyncio.Task[None] | None = None

    @contextlib.contextmanager
    def over(self, link: Link) -> Iterator[None]:
        """Watch the node of `link` while the context is open."""
        self._in_flight[link] = self._in_flight.get(link, 0) + 1
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self._check)
        try:
            yield
        finally:
            self._in_flight[link] -= 1
            if not self._in_flight[link]:
                del self._in_flight[link]

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._checking is not None:
            self._checking.cancel()
            await asyncio.wait([self._checking])

    def _check(self) -> None:
        self._timer = None
        if self._in_flight:
            self._checking = asyncio.create_task(self._check_all(), name="check nodes with requests in flight")
            self._checking.add_done_callback(self._checked)

    def _checked(self, checking: asyncio.Task[None]) -> None:
        if checking.cancelled():
            return
        checking.result()
        if self._in_flight and self._timer is None:
            self._timer = checking.get_loop().call_later(CHECK_S, self._check)

    async def _check_all(self) -> None:
        await asyncio.gather(*(self._check_link(link) for link in list(self._in_flight)))

    async def _check_link(self, link: Link) -> None:
        while link in self._in_flight and not link.closed and not await _responds(link):
            if await self._has_failed(link):
                await link.close()  # its requests end with ConnectionLost, and are sent again elsewhere

    async def _has_failed(self, link: Link) -> bool:
        try:
            other = await self._others(link)
            response = await other.call(MEMBERS, Members(states_only=True), timeout_s=RESPONSE_S)
        except IdunnoError:
            return False  # no node says that it has failed
        return any(member.name == link.name and member.state in GONE for member in response.members)


async def _responds(link: Link) -> bool:
    try:
        async with asyncio.timeout(RESPONSE_S):
            await link.call(HELLO, Hello(), timeout_s=2 * RESPONSE_S)
    except TimeoutError:
        return False
    except IdunnoError:
        pass  # a refusal is a response, too, and a lost connection ends the waiting requests by itself
    return True
