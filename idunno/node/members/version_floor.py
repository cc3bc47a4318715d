# Raises the state machine version of a cluster that an older release has left to the floor.
#
# Rule 1: every node does this before its introduction, because a leader of 0.8.0 does not.
# Rule 2: a node that finds a member running a release before 0.8.0 stops instead. That member could
#         not apply the raised version, and so the cluster that it still serves would fail.
# Rule 3: a member that is down delays nothing. It is refused until it has been upgraded.
from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable
from typing import Final

from idunno.base.errors import IdunnoError, Incompatible
from idunno.base.ids import NodeId
from idunno.coordinator.api import MemberAddress
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema.commands import RaiseVersion
from idunno.coordinator.state_machine.schema.records import STATE_MACHINE_VERSION_FLOOR
from idunno.node.members.introduction import REFUSALS
from idunno.wire.attempts import Attempts
from idunno.wire.calls import Actor, Role
from idunno.wire.fan_out import ask_all
from idunno.wire.peers import PeerPool

log = logging.getLogger("idunno.node")

GREET_S: Final = 3.0
STEP_S: Final = 10.0


async def reach_floor(coordinator: Coordinator, peers: PeerPool, members: Callable[[], list[MemberAddress]]) -> None:
    """Returns when the cluster's version is at least the floor. Raises one of REFUSALS."""
    command, me = RaiseVersion(STATE_MACHINE_VERSION_FLOOR), Actor(coordinator.me, Role.NODE)
    attempts = Attempts("raising the version", lambda: math.inf, changes=False)
    async for _ in attempts:
        if not coordinator.is_below_floor:
            return
        try:
            await _refuse_old_members(peers, (one.node for one in members() if one.node != coordinator.me))
            await coordinator.read(STEP_S)
            if coordinator.is_below_floor:  # so it was not this node that lagged
                await coordinator.propose(command, actor=me, timeout_s=STEP_S)
                log.info("state machine version raised", extra={"version": command.version})
                await coordinator.read(STEP_S)
        except IdunnoError as error:
            # This node may only have lagged. Then an old member is no reason to stop.
            attempts.failed(error, passes=not (isinstance(error, REFUSALS) and coordinator.is_below_floor))
            log.info("this node waits for its cluster", extra={"error": str(error)})


async def _refuse_old_members(peers: PeerPool, members: Iterable[NodeId]) -> None:
    """Raises the Incompatible of the greeting, which names the member and the upgrade step."""

    async def greet(member: NodeId) -> None:
        async with peers.separate(member, GREET_S):
            return

    _, errors = await ask_all(members, greet)
    for error in errors.values():
        if isinstance(error, Incompatible):
            raise error
