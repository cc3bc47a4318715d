"""What the scheduler's groups of handlers have in common."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

import msgspec

from idunno.base.errors import NotLeader
from idunno.coordinator.ports import Cluster, is_forwarded
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.leader.leader import SchedulerLeader
from idunno.scheduler.leader.long_polls import Waiters
from idunno.wire.calls import Call, Method, Registrar, left_s

type LeaderHandler[Q: msgspec.Struct, A: msgspec.Struct] = Callable[[Call[Q], float], Awaitable[A]]
"""Responds to a call at the leader, within a timeout in seconds."""


@dataclass
class Handlers:
    """A group of handlers, some of which need the leader."""

    _cluster: Cluster
    _config: SchedulerConfig
    _waiters: Waiters
    _leading: Callable[[], SchedulerLeader | None]

    def _register_at_leader[Q: msgspec.Struct, A: msgspec.Struct](
        self, registrar: Registrar, method: Method[Q, A], handler: LeaderHandler[Q, A]
    ) -> None:
        registrar.register(method, partial(self._at_leader, method, handler))

    async def _at_leader[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], handler: LeaderHandler[Q, A], call: Call[Q]
    ) -> A:
        """Run `handler` at the leader, on behalf of the same actor. Use this only for calls that
        may be sent twice. Raises NotLeader."""
        if is_forwarded(call):
            if self._leading() is None:
                raise NotLeader("this node is not the scheduler; the node that asked will find the right one")
            return await handler(call, left_s(call))
        return await self._cluster.ask_leader(
            method, call.request, partial(handler, call), timeout_s=left_s(call), actor=call.actor, again=True
        )

    def _require_leader(self) -> SchedulerLeader:
        leading = self._leading()
        if leading is None:
            raise NotLeader("this node is not the scheduler")
        return leading
