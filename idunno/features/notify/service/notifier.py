"""Reports problems while this node leads, and a lost quorum while no node does (decision 84)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError
from idunno.base.tasks import Tasks, until_beat_s
from idunno.coordinator.state_machine.state.secrets import CLUSTER, SecretRecord
from idunno.features.notify.core.damping import Damper, Situation
from idunno.features.notify.core.outbox import QUORUM, Outbox, outbox_of
from idunno.features.notify.service.delivery import HEARTBEAT, Delivery
from idunno.node.members.known_members import MemberDirectory
from idunno.node.services.status import StatusService
from idunno.node.system.context import NodeContext

log = logging.getLogger("idunno.node")

FILE: Final = "notify.json"
OBSERVE_S: Final = 2
"""The list of problems costs more than a tick, so it is made less often."""
GATHER_S: Final = 3
"""A message waits for other events of the same cause. Each failure doubles the wait."""
PAUSE_MAX_S: Final = 60
"""Between retries, and between heartbeats."""


class Saved(msgspec.Struct):
    """What a node needs after a restart without a quorum."""

    targets: dict[str, bytes] = {}  # encrypted
    losses: dict[str, Literal["seen", "unsent", "sent"]] = {}  # of the quorum, by target


class Notifier:
    """One task that observes the cluster, and one for each target, so that none delays another."""

    def __init__(self, node: NodeContext, delivery: Delivery, statuses: StatusService, known: MemberDirectory) -> None:
        self._node, self._delivery, self._statuses, self._known = node, delivery, statuses, known
        self._situation = Situation([], set(), [], is_complete=False, now_ms=0)
        self._saved = Saved()
        self._written = msgspec.json.encode(self._saved)
        self._running: dict[str, asyncio.Task[None]] = {}
        self.tasks = Tasks()

    async def start(self) -> None:
        try:
            self._written = await self._node.disk.read_all(FILE, bytes_max=1 << 20)
            self._saved = msgspec.json.decode(self._written, type=Saved)
        except (IdunnoError, ValueError) as error:  # the log has the targets too
            log.info("no saved notification targets", extra={"reason": str(error)})
        self.tasks.begin(_repeat(self._observe, OBSERVE_S), "notifier")

    async def _observe(self) -> None:
        """Update the targets' tasks, what they see, and the file."""
        saved = self._saved
        if self._known.is_caught_up:
            saved.targets = {name: one.sealed for name, one in self._node.machine.secrets.targets().items()}
        for name in sorted(saved.targets.keys() - self._running.keys()):
            self._running[name] = self.tasks.begin(_repeat(partial(self._tick, name, Damper()), 1), name)
        for name in sorted(self._running.keys() - saved.targets.keys()):
            self._running.pop(name).cancel()
            saved.losses.pop(name, None)
        if saved.targets:
            problems, is_complete = await self._statuses.problems() if self._node.driver.is_leader else ([], False)
            voters = {one.node for one in self._known.members() if one.voter}
            self._situation = Situation(self._node.members(), voters, problems, is_complete, self._node.now_ms())
            self._situation.may_serve = self._statuses.may_serve
        if (content := msgspec.json.encode(saved)) != self._written:
            await self._node.disk.replace(FILE, content, mode=0o600)
            self._written = content

    async def _tick(self, name: str, damper: Damper) -> None:
        """One second of a target."""
        driver = self._node.driver
        target = self._node.machine.secrets.find(CLUSTER, name)  # None until the log is replayed
        is_heartbeat = name.startswith(HEARTBEAT)
        damper.leaderless_s = 0 if driver.leader else damper.leaderless_s + 1
        damper.waited_s += 1
        if damper.leaderless_s > self._situation.quorum_wait_s and not is_heartbeat:
            await self._report_loss(name, damper, outbox_of(target) if target else Outbox())
        elif target and driver.leader and name in self._saved.losses:
            await self._hand_over_loss(target)
        elif target is None or not driver.is_leader:
            damper.timers.clear()
        elif is_heartbeat:
            await self._send_after(PAUSE_MAX_S, target, damper)
        else:
            await self._report_problems(target, damper)

    async def _report_loss(self, name: str, damper: Damper, outbox: Outbox) -> None:
        """Every survivor notes the lost quorum, and the first one sends it."""
        is_still_open = self._known.is_caught_up and QUORUM.key in outbox.open and not outbox.unsent
        state = self._saved.losses.setdefault(name, "sent" if is_still_open else "seen")
        first = min((one.node for one in self._node.members() if one.is_alive), default=None)
        pause_s = min(damper.leaderless_s // 4, PAUSE_MAX_S)
        if state != "sent" and first == self._node.cluster.me and damper.waited_s >= pause_s:
            damper.waited_s = 0
            target = SecretRecord(CLUSTER, name, self._saved.targets[name], 0)
            error = await self._delivery.send(target, replace(QUORUM, time=self._delivery.now()))
            self._saved.losses[name] = "unsent" if error else "sent"

    async def _hand_over_loss(self, target: SecretRecord) -> None:
        """Make a past loss of the quorum an open problem, which the leader then closes."""
        outbox = outbox_of(target)
        if self._saved.losses[target.name] == "unsent":
            outbox = replace(outbox, unsent=(*outbox.unsent, QUORUM))
        if await self._delivery.store(target, replace(outbox, open=outbox.open | {QUORUM.key: QUORUM})):
            del self._saved.losses[target.name]

    async def _report_problems(self, target: SecretRecord, damper: Damper) -> None:
        """Events are committed before they are sent, so that the next leader has them."""
        old = outbox_of(target)
        new = damper.tick(old, self._situation, self._delivery.now())
        if not old.unsent:
            damper.waited_s = 0
        if new != old:
            await self._delivery.store(target, new)
        else:
            await self._send_after(min(GATHER_S << old.failures, PAUSE_MAX_S), target, damper)

    async def _send_after(self, pause_s: int, target: SecretRecord, damper: Damper) -> None:
        """Send the outbox if it has waited that long, and store the outcome."""
        if damper.waited_s < pause_s:
            return
        damper.waited_s = 0
        outbox = outbox_of(target)
        error = await self._delivery.send(target, *outbox.unsent, dropped=outbox.dropped)
        rest = outbox if error else replace(outbox, unsent=(), dropped=0)
        await self._delivery.store(target, rest.after_attempt(error, self._delivery.now()))


async def _repeat(step: Callable[[], Awaitable[None]], period_s: float) -> None:
    while True:
        await asyncio.sleep(until_beat_s(period_s))
        try:
            await step()
        except IdunnoError as error:
            log.warning("notifications are delayed", extra={"error": str(error)})
