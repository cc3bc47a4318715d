# Sends this node's log to the next two nodes of the ring, so that its
# last minutes can be searched when the machine is gone.
#
# Rule 1: while nothing is logged and no member changes, nothing runs here, not even a timer.
# Rule 2: this code logs nothing, because each line would have to be sent again.
# Rule 3: a node that does not accept the lines is skipped for a while, and the next one gets them.
from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from typing import Final

from idunno.base import tasks
from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId
from idunno.grep.log_tail import LogTail
from idunno.grep.messages import KEEP_LINES, KeepLines
from idunno.membership.core.messages import MemberView
from idunno.wire.calls import Peers

HOLDERS: Final = 2
GATHER_S: Final = 0.25
"""Lines are gathered for this long, so a busy log costs each holder four calls a second."""
SEND_S: Final = 1.0
"""With this timeout, the lines for a holder that hangs reach the next node within 2 s."""
REST_S: Final = 10.0
LAST_S: Final = 0.3
"""For the last lines of a node that stops."""


def successors(members: Sequence[MemberView], me: NodeId) -> list[MemberView]:
    """The other active members, in the order of the ring from `me` on."""
    others = [member for member in members if member.state == "active" and member.node != me]
    return sorted(others, key=lambda member: (member.node < me, member.node))


class CopySender:
    """Call `start`, `wake` when a member has changed, and `stop`."""

    def __init__(
        self, tail: LogTail, me: NodeId, name: str, members: Callable[[], list[MemberView]], peers: Peers
    ) -> None:
        self._tail, self._me, self._name, self._members, self._peers = tail, me, name, members, peers
        self._sent: dict[NodeId, int] = {}  # the number of the next line for each holder
        self._resting: dict[NodeId, float] = {}  # until when
        self._news = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = tasks.begin(self._run(), "log copies")

    def wake(self) -> None:
        self._news.set()

    async def stop(self) -> None:
        await tasks.end(self._task)
        self._tail.wake = None
        with contextlib.suppress(TimeoutError):  # the lines are in this node's own log
            async with asyncio.timeout(LAST_S):
                await self._send_all()

    async def _run(self) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await asyncio.sleep(GATHER_S)
            self._news.clear()
            self._tail.wake = lambda: loop.call_soon_threadsafe(self.wake)
            if not await self._send_all():
                continue
            # With too few holders, those that rest are tried again even if no new line comes.
            is_short = self._resting and len(self._holders()) < HOLDERS
            await tasks.is_set_within(self._news, REST_S if is_short else None)

    def _holders(self) -> list[MemberView]:
        ring = successors(self._members(), self._me)
        return [one for one in ring if one.node not in self._resting][:HOLDERS]

    async def _send_all(self) -> bool:
        """Returns whether all holders took their lines."""
        now_s = asyncio.get_running_loop().time()
        self._resting = {node: until_s for node, until_s in self._resting.items() if until_s > now_s}
        return all(await asyncio.gather(*(self._send(holder) for holder in self._holders())))

    async def _send(self, holder: MemberView) -> bool:
        first, lines = self._tail.since(self._sent.get(holder.node, 0))
        if not lines:
            return True
        request = KeepLines(self._name, self._tail.run, first)
        try:
            await self._peers.to(holder.node).call(KEEP_LINES, request, body=b"".join(lines), timeout_s=SEND_S)
        except IdunnoError:
            self._resting[holder.node] = asyncio.get_running_loop().time() + REST_S
            return False
        self._sent[holder.node] = first + len(lines)
        return True
