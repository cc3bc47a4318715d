# What the file store and the scheduler need of the coordinator.
# coordinator/coordinator.py implements it.
from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Protocol

import msgspec

from idunno.base.ids import NodeId, Term
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.commands import Command
from idunno.wire.calls import Actor, Call, Method


class Leadership(Protocol):
    @property
    def leader(self) -> NodeId | None: ...

    @property
    def term(self) -> Term: ...


class Log(Protocol):
    @property
    def machine(self) -> ClusterStateMachine: ...

    async def propose(self, command: Command, *, actor: Actor, request: str = "", timeout_s: float) -> tuple[Any, int]:
        """Write the command into the log. Returns its result, and the number of nodes on which it
        is synced. Raises the command's own error, Unconfirmed, NoQuorum."""
        ...

    async def read(self, timeout_s: float) -> ClusterStateMachine:
        """The state machine, after everything acknowledged before this call was applied."""
        ...


class Coordination(Log, Protocol):
    @property
    def driver(self) -> Leadership: ...

    @property
    def now_ms(self) -> Callable[[], int]:
        """The stamp that a command would get if this node proposed it now."""
        ...


class Cluster(Log, Protocol):
    async def ask_leader[Q: msgspec.Struct, A: msgspec.Struct](
        self,
        method: Method[Q, A],
        request: Q,
        here: Callable[[float], Awaitable[A]],
        *,
        timeout_s: float,
        actor: Actor | None = None,
        again: bool,
    ) -> A:
        """Run `here(timeout_s)` if this node leads, otherwise send the same call to the leader.
        `again`: the call may be sent twice."""
        ...


def is_forwarded(call: Call[Any]) -> bool:
    return call.peer.node is not None and not call.peer.local
