# The leader's part of `idunno leave` and `idunno remove`, which take a node out for good.
#
# Rule 1: The order is fixed. First the node's copies are moved (`leave` only), then the node stops
#         voting, then it leaves the roster: its certificate is void and its connections are cut.
#         Last, the cluster's key is renewed (voter_changes.py).
# Rule 2: A repeated request goes on where the first one stopped, because each step finds what is
#         done already. Only a client that asks again after the removal gets NotFound.
#         A client's new request does not wait for a volume that already has its new holder.
from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from typing import Any, Final

from idunno.base.errors import Conflict, DeadlineExceeded, IdunnoError, NotLeader
from idunno.base.ids import NodeId
from idunno.base.tasks import Tasks, abandon
from idunno.base.text import some_of
from idunno.coordinator.api import NODE_LEAVE, NODE_REMOVE, GoneNode, LeaveNode, RemoveDead
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.leader.voter_changes import Elector
from idunno.coordinator.messages import LEFT
from idunno.coordinator.ports import is_forwarded
from idunno.coordinator.state_machine.schema.commands import RemoveNode
from idunno.coordinator.state_machine.schema.records import NodeRecord
from idunno.wire.calls import Actor, Call, Empty, Lane, Peers, Registrar, left_s

log = logging.getLogger("idunno.coordinator")

POLL_S: Final = 0.1
RESPONSE_S: Final = 1.0
"""Time for a response to get back to the caller through another node."""
NOTIFY_S: Final = 2.0

Drained = Callable[[NodeId], Awaitable[str]]
"""Moves the blocks that only that node has, and returns a short summary. Raises IdunnoError."""
MoveVolumes = Callable[[NodeId, tuple[str, ...], float], Awaitable[None]]
"""Moves the volumes that the node holds, and waits for those of the given deployments, within a
timeout. Raises IdunnoError."""


class Departures:
    """Registers its handlers."""

    def __init__(
        self,
        coordinator: Coordinator,
        elector: Elector,
        peers: Peers,
        registrar: Registrar,
        *,
        drained: Drained,
        move_volumes: MoveVolumes,
    ) -> None:
        self._coordinator, self._elector, self._peers = coordinator, elector, peers
        self.drained = drained
        self._move_volumes = move_volumes
        self._left = asyncio.Event()  # set when this node is out of the cluster
        # Their errors need no log, because the caller gets them.
        self._last_steps = Tasks(failed=lambda name, error: None)
        registrar.register(NODE_LEAVE, self._leave)
        registrar.register(NODE_REMOVE, self._remove)

    async def _leave(self, call: Call[LeaveNode]) -> GoneNode:
        node = await self._resolve(call, call.request.node)
        # Listed before the first attempt: a leader that leaves moves its volumes and then steps
        # down, so the leader that responds no longer finds them there.
        volumes = call.request.volumes or self._volumes_of(node)
        # The id, because another node's state machine may not know the name any more.
        request = LeaveNode(node, call.request.request, volumes)
        here = partial(self._take_out, node, request.request, call.actor, leave=True, volumes=volumes)
        forwarded = self._coordinator.respond_at_leader(NODE_LEAVE, call, here, request)
        return await (forwarded if node != self._coordinator.me else self._response_or_left(forwarded, volumes))

    def has_left(self) -> None:
        """The leader's last message (LEFT) to this node has come."""
        self._left.set()

    async def _response_or_left(self, forwarded: Coroutine[Any, Any, GoneNode], volumes: tuple[str, ...]) -> GoneNode:
        """The response when this node itself leaves. The last step cuts its connections, so the
        leader's response gets lost. The leader's last message (LEFT) stands in for it."""
        me = self._coordinator.me
        name = self._coordinator.machine.roster.name(me)
        response, left = asyncio.create_task(forwarded), asyncio.create_task(self._left.wait())
        try:
            await asyncio.wait({response, left}, return_when=asyncio.FIRST_COMPLETED)
            if left.done():
                safe = "its copies are on other nodes; it is safe to switch it off"
                return GoneNode(me, name, _summary(safe, _about_moved(volumes)))
            return await response
        finally:
            await abandon(response, left)

    async def _remove(self, call: Call[RemoveDead]) -> GoneNode:
        node = await self._resolve(call, call.request.node)
        request = RemoveDead(node, call.request.request)
        here = partial(self._take_out, node, request.request, call.actor, leave=False)
        return await self._coordinator.respond_at_leader(NODE_REMOVE, call, here, request)

    async def _resolve(self, call: Call[Any], name: str) -> NodeId:
        """Resolve a node name. Raises NotFound, but never because this node's state machine
        lags."""
        if is_forwarded(call):
            # The name is already an id. An earlier request may have removed the node.
            return NodeId(name)
        machine = await self._coordinator.read(left_s(call))
        return machine.roster.resolve(name).node

    def _volumes_of(self, node: NodeId) -> tuple[str, ...]:
        """The deployments whose files are on the node, even if it has been removed."""
        return tuple(volume.model for volume in self._coordinator.machine.volumes.held_by(node) if volume.is_written)

    async def _take_out(
        self, node: NodeId, request: str, actor: Actor, timeout_s: float, *, leave: bool, volumes: tuple[str, ...] = ()
    ) -> GoneNode:
        machine = await self._coordinator.read(timeout_s)
        held_now = self._volumes_of(node)
        lost = [model for model in held_now if machine.volumes.get(model).secondary is None]
        record = machine.roster.find(node)
        if record is None:
            # Volumes that a removed node still holds are lost, also if `remove` overtook a `leave`.
            about_volumes = _about_lost(lost) or _about_moved(volumes)
            return GoneNode(node, node, _summary("it is out of the cluster", about_volumes))
        self._check_removable(record, leave=leave)
        # End before the caller's own timeout, so that the caller learns what the node still waits
        # for.
        end_s = asyncio.get_running_loop().time() + max(timeout_s - RESPONSE_S, timeout_s / 2)
        moved = await self._drain(node, volumes, end_s) if leave else ""
        self._elector.begin_leaving(node)
        try:
            await self._wait_until_learner(record, end_s)
            if leave:  # A put that was open may have brought the node new blocks meanwhile.
                moved = await self._drain(node, volumes, end_s)
            left_s = max(0.1, end_s - asyncio.get_running_loop().time())
            # Finish this step even if the call is cut off: the leaving node itself may be the
            # caller, and the step cuts its connections.
            last = self._remove_from_roster(node, request, actor, left_s, leave=leave)
            await asyncio.shield(self._last_steps.begin(last, f"{node} goes"))
        finally:
            self._elector.end_leaving(node)
        if not leave:
            return GoneNode(node, record.name, _summary("its certificate no longer works", _about_lost(lost)))
        about_volumes = _about_moved(sorted({*volumes, *held_now}))
        return GoneNode(node, record.name, _summary(moved, "it is safe to switch it off", about_volumes))

    async def _remove_from_roster(
        self, node: NodeId, request: str, actor: Actor, timeout_s: float, *, leave: bool
    ) -> None:
        await self._coordinator.propose_here(RemoveNode(node), actor=actor, request=request, timeout_s=timeout_s)
        if leave:
            await self._notify_left(node)

    def _check_removable(self, record: NodeRecord, *, leave: bool) -> None:
        if len(self._coordinator.machine.roster.nodes()) == 1:
            raise Conflict(
                f"{record.name} is the last node: stop it, and delete its directory when you need "
                "nothing from it any more"
            )
        if not leave and record.presence == "present":
            raise Conflict(
                f"{record.name} is running: `idunno leave {record.name}` moves its data first; to "
                "remove it as it is, stop it"
            )

    async def _drain(self, node: NodeId, volumes: tuple[str, ...], end_s: float) -> str:
        if volumes or self._coordinator.machine.volumes.held_by(node):  # first, since their last copies add blocks
            await self._move_volumes(node, volumes, end_s - asyncio.get_running_loop().time())
        try:
            async with asyncio.timeout_at(end_s):
                return await self.drained(node)
        except TimeoutError:
            raise DeadlineExceeded(
                f"{self._coordinator.machine.roster.name(node)} still holds copies that other nodes lack; see `idunno repair`, "
                "and ask again to go on, with a longer timeout"
            ) from None

    async def _wait_until_learner(self, record: NodeRecord, end_s: float) -> None:
        """Wait until the node does not vote. The elector takes the steps, and the roster follows
        the log."""
        driver, machine = self._coordinator.driver, self._coordinator.machine
        term = driver.term
        while (now := machine.roster.find(record.node)) is not None and now.voter:
            if not driver.is_leader or driver.term != term:
                raise NotLeader(f"the leader changed while {record.name} was leaving")
            if asyncio.get_running_loop().time() >= end_s:
                raise DeadlineExceeded(
                    f"{record.name} still votes: no other node can take its place yet; see `idunno status`"
                )
            await asyncio.sleep(POLL_S)

    async def _notify_left(self, node: NodeId) -> None:
        """Tell the node that it is out, because it cannot learn that from its log."""
        try:
            await self._peers.to(node, Lane.CONSENSUS).call(LEFT, Empty(), timeout_s=NOTIFY_S)
        except IdunnoError as error:
            log.info("node was not told that it has left", extra={"node_id": node, "problem": str(error)})


def _summary(*parts: str) -> str:
    return "; ".join(filter(None, parts))


def _about_moved(models: Sequence[str]) -> str:
    return f"the volume of {some_of(models)} has moved" if models else ""


def _about_lost(models: Sequence[str]) -> str:
    if not models:
        return ""
    return (
        f"warning: it held the volume of {some_of(models)}, which stays down until "
        f"`idunno volume restore {models[0]}` starts it from a copy, without the later writes"
    )
