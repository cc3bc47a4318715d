"""Asks many nodes at once, and keeps the failure of one from hiding the responses of the others.

Which nodes count as "all" depends on the request:

- `Roster.nodes()`: every node must agree, or one that is listed as failed may be back already.
- `Roster.present_nodes()`: all askers must mean the same nodes, as for the sums of a rollout.
- `MemberView.is_alive`: the data is on one node only, so a suspicious node is worth the wait.
- `active(members)`: the response is only shown, and a user waits for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext

from idunno.base.errors import IdunnoError
from idunno.base.ids import NodeId


async def ask_all[A](
    nodes: Iterable[NodeId], ask: Callable[[NodeId], Awaitable[A]], *, at_once: int | None = None
) -> tuple[dict[NodeId, A], dict[NodeId, IdunnoError]]:
    """The responses and the errors, each in the order of `nodes`. `ask` sets the timeout."""
    slots = nullcontext() if at_once is None else asyncio.Semaphore(at_once)

    async def outcome(node: NodeId) -> A | IdunnoError:
        try:
            async with slots:
                return await ask(node)
        except IdunnoError as error:
            return error

    asked = dict.fromkeys(nodes)
    outcomes = list(zip(asked, await asyncio.gather(*map(outcome, asked)), strict=True))
    responses = {node: result for node, result in outcomes if not isinstance(result, IdunnoError)}
    return responses, {node: result for node, result in outcomes if isinstance(result, IdunnoError)}
