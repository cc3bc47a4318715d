"""Wakes a sleeping version for this node's gateway, on one of its holders.

Rule 1: all holders are asked first. One that has a process, or is being woken, is taken.
Rule 2: otherwise all nodes try the holders in the same order, so that they wake the same one.
Rule 3: the next holder is tried when one refuses, or its node has failed. A slow load is no reason.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import IdunnoError, LoadFailed, NotReady, Unavailable
from idunno.base.tasks import Tasks, abandon
from idunno.gateway.control.messages import Wake, Woken
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role, left_s

if TYPE_CHECKING:
    from idunno.node.gateway.supervisor import GatewaySupervisor

log = logging.getLogger("idunno.gateway")

ASK_S: Final = 1.0
"""A holder that is silent for this long is taken to have no process."""
CHECK_S: Final = 0.25
"""How often a wake looks whether its holder's node has failed."""
ALIVE: Final = ("active", "suspicious")


class WakeVersion(msgspec.Struct, frozen=True):
    model: str
    version: int
    may_load: bool  # else the holder only reports its state


class HolderState(msgspec.Struct, frozen=True):
    has_process: bool = False
    is_waking: bool = False
    load_error: str = ""


WAKE_VERSION: Final = Method("gateway.wake", WakeVersion, HolderState, Role.NODE, provisional=True)


def in_order(model: str, holders: tuple[str, ...]) -> list[str]:
    """An order that spreads models over nodes, and that the loss of a holder leaves as it is."""
    return sorted(holders, key=lambda node: blake2b(f"{model}\0{node}".encode(), digest_size=8).digest())


class Wakes:
    """`load` loads a version that this node holds, within a timeout. It raises NotReady."""

    def __init__(
        self, node: NodeContext, gateway: GatewaySupervisor, load: Callable[[str, int, float], Awaitable[None]]
    ) -> None:
        self._node, self._gateway, self._load = node, gateway, load
        self._tasks = Tasks()
        self._pending: set[tuple[str, int]] = set()  # for this node's gateway
        self._loading = Counter[tuple[str, int]]()  # the calls that wait for a load here
        node.server.register(WAKE_VERSION, self._serve)

    async def stop(self) -> None:
        await self._tasks.end()

    def submit(self, wake: Wake) -> None:
        """The gateway gets a Woken."""
        if (wake.model, wake.version) not in self._pending:
            self._pending.add((wake.model, wake.version))
            self._tasks.begin(self._wake_and_respond(wake), "wake")

    # -- on the node of the request ----------------------------------------------------------------

    async def _wake_and_respond(self, wake: Wake) -> None:
        woken = Woken(wake.model, wake.version, reason="internal error in idunno: see the node's log")
        try:
            with self._node.channels.waking(wake.model):
                woken = await self._wake(wake)
        finally:
            self._pending.discard((wake.model, wake.version))
            self._gateway.sync()  # a new process of this node goes first
            self._gateway.respond(woken, b"")

    async def _wake(self, wake: Wake) -> Woken:
        alive = self._alive()
        holders = in_order(wake.model, wake.holders)
        states = await self._survey(wake, [holder for holder in holders if holder in alive])
        for holder, state in states.items():
            if state.has_process:
                return Woken(wake.model, wake.version, holder)
        waking = {holder for holder, state in states.items() if state.is_waking}
        holders.sort(key=lambda holder: (holder not in waking, holder not in alive))
        refusals, load_errors = [], []
        for holder in holders:
            try:
                state = await self._load_on(holder, wake)
            except IdunnoError as error:
                refusals.append(f"node {holder}: {error}")
                continue
            if not state.load_error:
                return Woken(wake.model, wake.version, holder)
            load_errors.append(f"node {holder}: {state.load_error}")
        return Woken(wake.model, wake.version, reason=[*load_errors, *refusals][0], has_failed=bool(load_errors))

    async def _survey(self, wake: Wake, holders: list[str]) -> dict[str, HolderState]:
        """The states of these holders, as far as they respond before one that has a process."""
        states: dict[str, HolderState] = {}

        async def ask(holder: str) -> bool:
            try:
                states[holder] = await self._call(holder, WakeVersion(wake.model, wake.version, False), ASK_S)
            except IdunnoError as error:
                log.debug("holder does not report its state", extra={"node": holder, "code": error.code})
                return False
            return states[holder].has_process

        calls = [asyncio.create_task(ask(holder)) for holder in holders]
        try:
            for call in asyncio.as_completed(calls):
                if await call:
                    break
        finally:
            await abandon(*calls)
        return states

    async def _load_on(self, holder: str, wake: Wake) -> HolderState:
        """Raises IdunnoError. A connection to a machine without power ends too late for this."""
        call = asyncio.create_task(self._call(holder, WakeVersion(wake.model, wake.version, True), wake.timeout_s))
        try:
            while True:
                await asyncio.wait([call], timeout=CHECK_S)
                if call.done():
                    return call.result()
                if holder not in self._alive():
                    raise Unavailable("it has stopped, or cannot be reached")
        finally:
            await abandon(call)

    async def _call(self, holder: str, request: WakeVersion, timeout_s: float) -> HolderState:
        """The holder may be this node: then nothing goes over the network."""
        node = next((record.node for record in self._node.machine.roster.nodes() if record.name == holder), None)
        if node is None:
            raise Unavailable("it has left the cluster")
        return await self._node.peers.to(node).call(WAKE_VERSION, request, timeout_s=timeout_s)

    def _alive(self) -> set[str]:
        return {self._node.name, *(member.name for member in self._node.members() if member.state in ALIVE)}

    # -- on the holder -----------------------------------------------------------------------------

    async def _serve(self, call: Call[WakeVersion]) -> HolderState:
        """Raises NotReady."""
        key = call.request.model, call.request.version
        self._gateway.check_caught_up()
        if self._gateway.is_stopping:
            raise NotReady("it is stopping")
        has_process = self._gateway.is_loaded(*key)
        if has_process or not call.request.may_load:
            return HolderState(has_process, is_waking=key in self._loading)
        self._gateway.request_start()  # beside the load
        self._loading[key] += 1
        try:
            await self._load(*key, left_s(call))
        except LoadFailed as error:
            return HolderState(load_error=str(error))
        finally:
            self._loading -= Counter([key])
        return HolderState(has_process=True)
