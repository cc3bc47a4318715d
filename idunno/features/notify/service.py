"""Reports problems while this node leads, and a lost quorum while no node does (decision 86)."""

import asyncio
import sys
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InvalidArgument, NotFound
from idunno.base.tasks import Tasks, log, until_beat_s
from idunno.base.times import iso_time
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.state_machine.schema.secret_commands import SetOutbox, SetTarget
from idunno.coordinator.state_machine.state.secrets import CLUSTER, SecretRecord
from idunno.features.notify import api
from idunno.features.notify.core import QUORUM, TEST, Damper, Event, Outbox, Situation, label_of, message, outbox_of
from idunno.features.secrets.core.sealing import seal, unseal
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.membership.detector import Membership
from idunno.node.members.known_members import MemberDirectory
from idunno.node.services.status import StatusService
from idunno.wire.calls import Actor, Call, Empty, Registrar, Role, left_s

if TYPE_CHECKING:
    from idunno.node.platform import Platform

HEARTBEAT: Final = "heartbeat:"  # begins the name of such a target
DELIVER_S: Final = 20
FILE: Final = "notify.json"
GATHER_S: Final = 3
PAUSE_MAX_S: Final = 60  # between retries, and between heartbeats


class Saved(msgspec.Struct):
    """What a node needs after a restart without a quorum."""

    targets: dict[str, bytes] = {}  # encrypted
    losses: dict[str, str] = {}  # of the quorum, by target: seen | unsent | sent


class Notifier:
    def __init__(
        self,
        platform: "Platform",
        cluster: Coordinator,
        server: Registrar,
        keys: KeyRing,
        statuses: StatusService,
        members: Membership,
        known: MemberDirectory,
    ) -> None:
        self._cluster_id, self._cluster, self._keys, self._statuses = platform.identity.cluster, cluster, keys, statuses
        self._members, self._known, self._disk = members, known, platform.disk
        self._saved, self._situation = Saved(), Situation([], set(), [], False, 0)
        self._written = msgspec.json.encode(self._saved)
        self._running: dict[str, asyncio.Task[None]] = {}
        self.tasks = Tasks()
        server.register(api.ADD, self._add)
        server.register(api.LIST, self._list)
        server.register(api.REMOVE, self._remove)
        server.register(api.TEST, self._test)

    async def start(self) -> None:
        try:
            self._written = await self._disk.read_all(FILE, bytes_max=1 << 20)
            self._saved = msgspec.json.decode(self._written, type=Saved)
        except (IdunnoError, ValueError) as error:  # the log has the targets too
            log.info("no saved notification targets", extra={"reason": str(error)})
        self.tasks.begin(_repeat(self._observe, 2), "notifier")

    async def _observe(self) -> None:
        saved, driver = self._saved, self._cluster.driver
        if self._known.is_caught_up:
            saved.targets = {name: one.sealed for name, one in self._cluster.machine.secrets.targets().items()}
        for name in sorted(saved.targets.keys() - self._running.keys()):
            self._running[name] = self.tasks.begin(_repeat(partial(self._tick, name, Damper()), 1), name)
        for name in sorted(self._running.keys() - saved.targets.keys()):
            self._running.pop(name).cancel()
            saved.losses.pop(name, None)
        if saved.targets:
            problems, is_complete = await self._statuses.problems() if driver.is_leader else ([], False)
            voters = {one.node for one in self._known.members() if one.voter}
            self._situation = Situation(self._members.view(), voters, problems, is_complete, self._cluster.now_ms())
        if (content := msgspec.json.encode(saved)) != self._written:
            await self._disk.replace(FILE, content, mode=0o600)
            self._written = content

    async def _tick(self, name: str, damper: Damper) -> None:
        driver, target = self._cluster.driver, self._cluster.machine.secrets.find(CLUSTER, name)
        damper.leaderless_s = 0 if driver.leader else damper.leaderless_s + 1
        damper.waited_s += 1
        if damper.leaderless_s > self._situation.quorum_wait_s and not name.startswith(HEARTBEAT):
            await self._report_loss(name, damper, outbox_of(target) if target else Outbox())
        elif target and driver.leader and name in self._saved.losses:
            old, late = outbox_of(target), (QUORUM,) if self._saved.losses[name] == "unsent" else ()
            if await self._store(target, replace(old, open=old.open | {QUORUM.key: QUORUM}, unsent=old.unsent + late)):
                del self._saved.losses[name]  # the leader closes it
        elif target and driver.is_leader:
            await self._lead(target, damper)
        else:
            damper.timers.clear()

    async def _report_loss(self, name: str, damper: Damper, outbox: Outbox) -> None:
        is_still_open = self._known.is_caught_up and QUORUM.key in outbox.open and not outbox.unsent
        state = self._saved.losses.setdefault(name, "sent" if is_still_open else "seen")
        is_due = state != "sent" and damper.waited_s >= min(damper.leaderless_s // 4, PAUSE_MAX_S)
        if is_due and min((one.node for one in self._members.view() if one.is_alive), default="") == self._cluster.me:
            damper.waited_s, target = 0, SecretRecord(CLUSTER, name, self._saved.targets[name], 0)
            error = await self._send(target, replace(QUORUM, time=self._now()))
            self._saved.losses[name] = "unsent" if error else "sent"

    async def _lead(self, target: SecretRecord, damper: Damper) -> None:
        outbox, now, is_heartbeat = outbox_of(target), self._now(), target.name.startswith(HEARTBEAT)
        if not is_heartbeat and not outbox.unsent:
            damper.waited_s = 0
        if not is_heartbeat and (changed := damper.tick(outbox, self._situation, now)) != outbox:
            await self._store(target, changed)
        elif damper.waited_s >= (PAUSE_MAX_S if is_heartbeat else min(GATHER_S << outbox.failures, PAUSE_MAX_S)):
            damper.waited_s = 0
            error = await self._send(target, *outbox.unsent, dropped=outbox.dropped)
            rest = outbox if error else replace(outbox, unsent=(), dropped=0)
            await self._store(target, rest.after_attempt(error, now))

    def _now(self) -> str:
        return iso_time(self._cluster.now_ms())

    async def _send(self, target: SecretRecord, *events: Event, dropped: int = 0) -> str:
        """Returns the error, or ""."""
        if (key := await self._keys.key_of(target.sealed)) is None:
            return "no reachable node has the key of the URL: remove the target, and add it again"
        url = unseal(key, CLUSTER, "url", target.sealed)["url"]
        body = message(self._cluster_id, self._known.name(self._cluster.me), events, dropped)
        if error := await deliver(url, None if target.name.startswith(HEARTBEAT) else body):
            log.warning("notification not delivered", extra={"target": target.name, "error": error})
        return error

    async def _store(self, target: SecretRecord, outbox: Outbox) -> bool:
        """False: the target has changed meanwhile."""
        command = SetOutbox(target.name, target.serial, msgspec.json.encode(outbox))
        done, _ = await self._cluster.propose(command, actor=Actor(self._cluster.me, Role.NODE), timeout_s=DELIVER_S)
        return bool(done.changed)

    async def _add(self, call: Call[api.NewTarget]) -> api.TargetName:
        url = call.request.url.strip()
        label, is_http = label_of(url), url.lower().startswith(("http:", "https:"))
        if call.request.heartbeat and not is_http:
            raise InvalidArgument("a heartbeat needs an http or https URL")
        if not is_http and (error := await deliver(url, None)):
            raise InvalidArgument(error)
        sealed = seal(await self._keys.durable_key(left_s(call)), CLUSTER, "url", {"url": url})
        name = f"{HEARTBEAT if call.request.heartbeat else ''}{label}-{sealed[-4:].hex()}"
        await self._cluster.propose(SetTarget(name, sealed), actor=call.actor, timeout_s=left_s(call))
        return api.TargetName(name)

    async def _list(self, call: Call[Empty]) -> api.Targets:
        targets = (await self._cluster.read(left_s(call))).secrets.targets()
        outboxes = {name: outbox_of(target) for name, target in targets.items()}
        return api.Targets([api.NotificationTarget(name, one.delivered, one.error) for name, one in outboxes.items()])

    async def _remove(self, call: Call[api.TargetName]) -> Empty:
        if call.request.name not in (await self._cluster.read(left_s(call))).secrets.targets():
            raise NotFound("no target has this name: see `idunno notify ls`")
        await self._cluster.propose(SetTarget(call.request.name, b""), actor=call.actor, timeout_s=left_s(call))
        return Empty()

    async def _test(self, call: Call[Empty]) -> api.Targets:
        async def test(target: SecretRecord) -> api.NotificationTarget:
            outbox = outbox_of(target).after_attempt(await self._send(target, TEST), self._now())
            await self._store(target, outbox)
            return api.NotificationTarget(target.name, outbox.delivered, outbox.error)

        targets = (await self._cluster.read(left_s(call))).secrets.targets()
        return api.Targets(await asyncio.gather(*map(test, targets.values())))


async def deliver(url: str, message: object) -> str:
    """Returns the error, or "". A child process can be killed, and takes its memory with it."""
    command = sys.executable, "-P", "-m", "idunno.features.notify.main"
    try:
        child = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL)
    except OSError as error:
        return f"the sending process did not start: {error.strerror}"
    try:
        output, _ = await asyncio.wait_for(child.communicate(msgspec.json.encode([url, message])), DELIVER_S)
        return f"the sending process ended with status {child.returncode}" if child.returncode else output.decode()
    except TimeoutError:
        return f"there was no response within {DELIVER_S} s"
    finally:
        if child.returncode is None:
            child.kill()
        await child.wait()


async def _repeat(step: Callable[[], Awaitable[None]], period_s: float) -> None:
    while True:
        await asyncio.sleep(until_beat_s(period_s))
        try:
            await step()
        except IdunnoError as error:
            log.warning("notifications are delayed", extra={"error": str(error)})
