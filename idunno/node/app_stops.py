"""The apps' part in a node's stop: the cap on their waits, their quorum, and the report of kills.

Rule 1: A stopping node stays in the quorum while a stopping holder of a volume runs apps,
        which would be killed without the lease. So all nodes may get their signal together.
Rule 2: It does not wait for a node that keeps running, or that has not said that it needs this.
Rule 3: It hands its volumes over only while another node and a quorum stay. So the stop of a whole
        cluster moves none.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec

from idunno.base.errors import DeadlineExceeded, IdunnoError
from idunno.base.ids import NodeId
from idunno.base.tasks import abandon
from idunno.node.directory.config import CONFIG_FILE, NodeConfig
from idunno.wire.calls import Call, Empty, Method, Role

if TYPE_CHECKING:
    from idunno.node.system.context import NodeContext

log = logging.getLogger("idunno.node")

ASK_S: Final = 1.0
"""What a hung holder adds to the stop of another node."""
POLL_S: Final = 0.1
HAND_OVER_S: Final = 30.0
"""The longest wait for the secondaries of its volumes, out of the time that its apps have left."""
READ_S: Final = 3.0
RECHECK_S: Final = 0.5
KILLS_FILE: Final = "logs/killed-at-stop.txt"
"""The warnings of the last stop, for the command that has waited for it."""


class StopState(msgspec.Struct, frozen=True):
    has_apps: bool
    """Whether a process runs a user's code."""
    left_s: float
    """The longest that the node's stop may still take; 0 if it is not stopping."""


STOP_STATE: Final = Method("node.stop-state", Empty, StopState, Role.READER)


class AppStops:
    """The stops of this node's apps. `signalled` is set before its stop begins."""

    def __init__(self, node: NodeContext, config: NodeConfig, signalled: asyncio.Event) -> None:
        self._node, self._config, self._signalled = node, config, signalled
        self._stops = node.channels.stops
        self._began_s = math.inf
        node.server.register(STOP_STATE, self._state)

    def begin(self) -> None:
        self._began_s = asyncio.get_running_loop().time()

    def cap(self, tasks_s: float) -> float:
        """Limit the stops that begin within `tasks_s`. Returns how long they may then take."""
        remedy = f"raise app_stop_s in the {CONFIG_FILE} of {self._node.name}"
        self._stops.cap(drain_s=tasks_s, wait_s=self._config.app_stop_s, remedy=remedy)
        return self._config.app_stop_s if self._stops.living else 0

    async def ended(self) -> None:
        """Wait for the stops whose callers were cancelled. The cap bounds them."""
        while any(one.phase != "serving" for one in self._stops.living):  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(POLL_S)

    @property
    def left_s(self) -> float:
        passed_s = max(0.0, asyncio.get_running_loop().time() - self._began_s)
        return max(0.0, self._config.stop_s - passed_s)

    async def hand_over(self, volumes: Callable[[], Coroutine[Any, Any, None]], timeout_s: float) -> None:
        """Run `volumes` as rule 3 says. A volume that has yielded by then may be promoted later."""
        end_s = asyncio.get_running_loop().time() + timeout_s
        if not await self._does_cluster_stay():
            return
        task = asyncio.create_task(volumes())
        try:
            while not (await asyncio.wait([task], timeout=RECHECK_S))[0]:
                if asyncio.get_running_loop().time() >= end_s or not await self._does_cluster_stay():
                    log.warning("node stops before its volumes are taken over")
                    return
            task.result()
        finally:
            await abandon(task)

    async def _does_cluster_stay(self) -> bool:
        node = self._node
        others = [one.node for one in node.members() if one.state == "active" and one.node != node.id]
        states, _ = await node.call_all(others, STOP_STATE, Empty(), timeout_s=ASK_S)
        if all(state.left_s for state in states.values()):
            return False
        try:
            await node.cluster.read(READ_S)
        except IdunnoError:
            return False
        return True

    async def keep_quorum(self, timeout_s: float) -> None:
        """Wait as the rules say."""
        node, clock = self._node, asyncio.get_running_loop().time
        end_s = clock() + timeout_s
        awaited: set[NodeId] = set()
        while holders := self._living_holders():
            states, errors = await node.call_all(holders, STOP_STATE, Empty(), timeout_s=ASK_S)
            slow = {one for one in awaited if isinstance(errors.get(one), DeadlineExceeded)}
            awaited = slow | {one for one, state in states.items() if state.has_apps and state.left_s}
            if not awaited:
                return
            if clock() >= end_s:
                log.warning("node stops before the apps of other nodes: raise its app_stop_s")
                return
            await asyncio.sleep(POLL_S)

    async def report_kills(self) -> None:
        """Raises DiskFailed."""
        lines = [
            f"{kill.model} on {self._node.name} did not stop cleanly: {kill.reason}\n"
            for kill in self._stops.kills
            if kill.at_s >= self._began_s
        ]
        if lines:
            await self._node.disk.replace(KILLS_FILE, "".join(dict.fromkeys(lines)).encode())

    def _living_holders(self) -> list[NodeId]:
        node = self._node
        living = (one.node for one in node.members() if one.state in ("active", "suspicious"))
        return [one for one in living if one != node.id and node.machine.volumes.held_by(one)]

    async def _state(self, call: Call[Empty]) -> StopState:
        is_stopping = self._signalled.is_set() or self._began_s < math.inf
        return StopState(bool(self._stops.living), self.left_s if is_stopping else 0.0)


def kills_at_stop(directory: Path) -> list[str]:
    """A warning for each app that the last stop of this directory's node has cut off."""
    try:
        return (directory / KILLS_FILE).read_text(encoding="utf-8").splitlines()
    except FileNotFoundError:
        return []
