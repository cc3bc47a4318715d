# Leaves a node that stands still as soon as the cluster calls it failed.
#
# Rule 1: silence proves nothing: the kernel of a frozen process keeps its connections open, and a
#         node with a slow disk is silent as well. So when a node does not even answer a greeting,
#         the client asks another node about it. Only the failure detector's verdict ends the
#         connection.
# Rule 2: a client that waits for nothing, or gets its answer within LOOK_S, sends no extra
#         requests.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from typing import Final, Protocol

from idunno.base.errors import IdunnoError
from idunno.coordinator.api import HELLO, MEMBERS, Hello, Members
from idunno.wire.calls import Caller

LOOK_S: Final = 1.0
"""The pause between checks while a request is under way. The detector needs about two seconds for
its verdict."""
ANSWER_S: Final = 0.5
"""The limit for a greeting, or the question about a node. A late answer only costs another
question."""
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
        self._under_way: dict[Link, int] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._looking: asyncio.Task[None] | None = None

    @contextlib.contextmanager
    def over(self, link: Link) -> Iterator[None]:
        """Watch the node of `link` while the context is open."""
        self._under_way[link] = self._under_way.get(link, 0) + 1
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._look)
        try:
            yield
        finally:
            self._under_way[link] -= 1
            if not self._under_way[link]:
                del self._under_way[link]

    async def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._looking is not None:
            self._looking.cancel()
            await asyncio.wait([self._looking])

    def _look(self) -> None:
        self._timer = None
        if self._under_way:
            self._looking = asyncio.create_task(self._look_at_all(), name="look at nodes that are waited for")
            self._looking.add_done_callback(self._looked)

    def _looked(self, looking: asyncio.Task[None]) -> None:
        if looking.cancelled():
            return
        looking.result()
        if self._under_way and self._timer is None:
            self._timer = looking.get_loop().call_later(LOOK_S, self._look)

    async def _look_at_all(self) -> None:
        await asyncio.gather(*(self._look_at(link) for link in list(self._under_way)))

    async def _look_at(self, link: Link) -> None:
        while link in self._under_way and not link.closed and not await _answers(link):
            if await self._has_failed(link):
                await link.close()  # its requests end with ConnectionLost, and are sent again elsewhere

    async def _has_failed(self, link: Link) -> bool:
        try:
            other = await self._others(link)
            answer = await other.call(MEMBERS, Members(), timeout_s=ANSWER_S)
        except IdunnoError:
            return False  # no node says that it has failed
        return any(member.name == link.name and member.state in GONE for member in answer.members)


async def _answers(link: Link) -> bool:
    try:
        async with asyncio.timeout(ANSWER_S):
            await link.call(HELLO, Hello(), timeout_s=2 * ANSWER_S)
    except TimeoutError:
        return False
    except IdunnoError:
        pass  # a refusal is an answer, too, and a lost connection ends the waiting requests by itself
    return True
