"""Wakes a sleeping version for this node's gateway, on one of its holders.

Rule 1: all holders are asked first. One that has a process, or is being woken, is taken.
Rule 2: otherwise all nodes try the holders in the same order, so that they wake the same one.
Rule 3: a holder comes last if it is silent, or has a process that does not serve this gateway.
Rule 4: the next holder is tried when one refuses, or its node has failed. A slow load is no reason.
Rule 5: a node that stops loads only for its own gateway, if no other holder does, and only until
        its worker stops. Its requests do not wait for holders that refuse.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

import msgspec

from idunno.base.errors import IdunnoError, LoadFailed, NotReady, Unavailable
from idunno.base.tasks import Tasks, abandon
from idunno.gateway.control.messages import Wake, Woken
from idunno.node.system.context import NodeContext
from idunno.wire.calls import Call, Method, Role

if TYPE_CHECKING:
    from idunno.node.gateway.supervisor import GatewaySupervisor

log = logging.getLogger("idunno.gateway")

ASK_S: Final = 1.0
"""A holder that is silent for this long comes last."""
POLL_S: Final = 5.0
"""While its load runs, a holder says so after this long, and is asked again."""
SILENT_S: Final = 30.0
"""The timeout of that call, for a node that hangs but counts as alive."""
CHECK_S: Final = 0.25
"""How often a wake looks whether its holder's node has failed."""
STOPPING: Final = "it is stopping"
ALIVE: Final = ("active", "suspicious")


class WakeVersion(msgspec.Struct, frozen=True):
    model: str
    version: int
    load_s: float = 0.0  # the time that a load may take; 0: the holder only reports its state


class HolderState(msgspec.Struct, frozen=True):
    has_process: bool = False
    is_waking: bool = False
    load_error: str = ""


WAKE_VERSION: Final = Method("gateway.wake", WakeVersion, HolderState, Role.NODE, provisional=True)


def in_order(model: str, holders: tuple[str, ...]) -> list[str]:
    """An order that spreads models over nodes, and that the loss of a holder leaves as it is."""
    return sorted(holders, key=lambda node: blake2b(f"{model}\0{node}".encode(), digest_size=8).digest())


def _serves(holder: str, state: HolderState, wake: Wake) -> bool:
    """A holder reports its process also if its gateway is down, or hangs."""
    return state.has_process and holder not in wake.doubted


class Wakes:
    """`load` loads a version that this node holds, within a timeout. It raises NotReady."""

    def __init__(
        self, node: NodeContext, gateway: GatewaySupervisor, load: Callable[[str, int, float], Awaitable[None]]
    ) -> None:
        self._node, self._gateway, self._load = node, gateway, load
        self._tasks = Tasks()
        self._pending: set[tuple[str, int]] = set()  # for this node's gateway
        self._loads: dict[tuple[str, int], asyncio.Task[None]] = {}  # they outlast the calls for them
        node.server.register(WAKE_VERSION, self._serve)

    async def stop(self) -> None:
        await self._tasks.end()
        await abandon(*self._loads.values())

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
            if _serves(holder, state, wake):
                return Woken(wake.model, wake.version, holder)
        # A doubted holder without a process keeps its place: it has only gone back to sleep.
        sound = {holder for holder, state in states.items() if not state.has_process}
        if self._gateway.is_stopping:
            sound.discard(self._node.name)
        waking = {holder for holder in sound if states[holder].is_waking}
        holders.sort(key=lambda holder: (holder not in waking, holder not in sound, holder not in alive))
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
        has_failed = bool(load_errors) or self._gateway.is_stopping
        return Woken(wake.model, wake.version, reason=[*load_errors, *refusals][0], has_failed=has_failed)

    async def _survey(self, wake: Wake, holders: list[str]) -> dict[str, HolderState]:
        """The states of these holders, as far as they respond before one that serves."""
        states: dict[str, HolderState] = {}

        async def ask(holder: str) -> bool:
            try:
                states[holder] = await self._call(holder, WakeVersion(wake.model, wake.version), ASK_S)
            except IdunnoError as error:
                log.debug("holder does not report its state", extra={"node": holder, "code": error.code})
                return False
            return _serves(holder, states[holder], wake)

        calls = [asyncio.create_task(ask(holder)) for holder in holders]
        try:
            for call in asyncio.as_completed(calls):
                if await call:
                    break
        finally:
            await abandon(*calls)
        return states

    async def _load_on(self, holder: str, wake: Wake) -> HolderState:
        """Raises IdunnoError."""
        state = HolderState(is_waking=True)
        while state.is_waking and not state.has_process:
            state = await self._call_while_alive(holder, WakeVersion(wake.model, wake.version, wake.timeout_s))
        return state

    async def _call_while_alive(self, holder: str, request: WakeVersion) -> HolderState:
        """A connection to a machine without power ends too late for this."""
        call = asyncio.create_task(self._call(holder, request, SILENT_S))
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
        if holder == self._node.name:
            return await self._answer(request)
        node = next((record.node for record in self._node.machine.roster.nodes() if record.name == holder), None)
        if node is None:
            raise Unavailable("it has left the cluster")
        return await self._node.peers.to(node).call(WAKE_VERSION, request, timeout_s=timeout_s)

    def _alive(self) -> set[str]:
        return {self._node.name, *(member.name for member in self._node.members() if member.state in ALIVE)}

    # -- on the holder -----------------------------------------------------------------------------

    async def _serve(self, call: Call[WakeVersion]) -> HolderState:
        """For another node. Raises NotReady."""
        if self._gateway.is_stopping:
            raise NotReady(STOPPING)
        return await self._answer(call.request)

    async def _answer(self, request: WakeVersion) -> HolderState:
        """Raises NotReady."""
        key = request.model, request.version
        self._gateway.check_caught_up()
        has_process = self._gateway.is_loaded(*key)
        if has_process or not request.load_s:
            return HolderState(has_process, is_waking=key in self._loads)
        load = self._loads.get(key) or self._begin_load(key, request.load_s)
        await asyncio.wait([load], timeout=POLL_S)
        if not load.done():
            return HolderState(is_waking=True)
        if load.cancelled():
            raise NotReady(STOPPING)
        try:
            load.result()
        except LoadFailed as error:
            return HolderState(load_error=str(error))
        return HolderState(has_process=True)

    def _begin_load(self, key: tuple[str, int], timeout_s: float) -> asyncio.Task[None]:
        self._gateway.request_start()  # beside the load
        load = self._loads[key] = asyncio.ensure_future(self._load(*key, timeout_s))
        load.add_done_callback(partial(self._on_load_ended, key))
        return load

    def _on_load_ended(self, key: tuple[str, int], load: asyncio.Task[None]) -> None:
        del self._loads[key]
        if not load.cancelled() and (error := load.exception()) is not None:  # no call may be waiting
            log.debug("model not woken", extra={"model": key[0], "error": str(error)})
