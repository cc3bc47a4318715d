# What the detector does over TCP: a probe, and an exchange of lists. Both are optional.
#
# Rule 1: at most PROBES_MAX probes and EXCHANGES_MAX exchanges run at once, and one of each kind
#         per member. What does not fit is not begun, and the core does without. Exchanges with dead
#         members hang for seconds, but they do not delay a probe of a living one.
# Rule 2: every talk has a deadline. The core learns of a failure, and no exception leaves this
#         file. stop() ends all talks.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import DecodeError, IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import abandon
from idunno.membership.core.messages import WholeList, decode_list, encode

log = logging.getLogger("idunno.membership")

PROBES_MAX: Final = 32
EXCHANGES_MAX: Final = 16
EXCHANGE_S: Final = 5.0
"""Two lists of 2,000 members are 250 KB. They take a fraction of a second, unless the network is
nearly blocked."""

type TcpProbe = Callable[[NodeId], Awaitable[bool]]
"""Whether the member responds over TCP at all."""
type ExchangeBytes = Callable[[NodeId, bytes], Awaitable[bytes]]
"""Passes our list to the member's `Membership.exchanged`, and returns what that returned."""


class Talks:
    def __init__(self, probe: TcpProbe | None, exchange: ExchangeBytes | None) -> None:
        self._probe, self._exchange = probe, exchange
        self._tasks: dict[tuple[str, NodeId], asyncio.Task[None]] = {}

    def probe(self, node: NodeId, timeout_ms: int, answered: Callable[[], None]) -> None:
        """Call `answered` if the member responds within `timeout_ms`."""
        if self._probe is None:
            return
        ask = self._probe

        async def talk() -> None:
            try:
                async with asyncio.timeout(timeout_ms / 1000):
                    alive = await ask(node)
            except (IdunnoError, OSError, TimeoutError) as error:
                log.debug("no response over TCP", extra={"node_id": node, "error": str(error)})
                return
            if alive:
                answered()

        self._begin("probe", node, talk)

    def exchange(
        self, node: NodeId, ours: WholeList, heard: Callable[[WholeList], None], failed: Callable[[], None]
    ) -> None:
        """Call `heard` with the member's list, or `failed`."""
        if self._exchange is None:
            failed()
            return
        swap = self._exchange

        async def talk() -> None:
            try:
                async with asyncio.timeout(EXCHANGE_S):
                    theirs = decode_list(await swap(node, encode(ours)))
            except (IdunnoError, OSError, TimeoutError, DecodeError) as error:
                log.debug("lists not exchanged", extra={"node_id": node, "error": str(error)})
                failed()
                return
            heard(theirs)

        self._begin("exchange", node, talk)

    def _begin(self, kind: str, node: NodeId, talk: Callable[[], Awaitable[None]]) -> None:
        most = PROBES_MAX if kind == "probe" else EXCHANGES_MAX
        if (kind, node) in self._tasks or sum(other == kind for other, _ in self._tasks) >= most:
            return

        async def bounded() -> None:
            try:
                await talk()
            except Exception:
                # A bug in a given function must not stop the detector, and must be seen.
                log.exception("exchange over TCP failed", extra={"kind": kind, "node_id": node})
            finally:
                self._tasks.pop((kind, node), None)

        self._tasks[kind, node] = asyncio.get_running_loop().create_task(bounded(), name=f"membership-{kind}")

    async def stop(self) -> None:
        await abandon(*self._tasks.values())
        self._tasks.clear()
