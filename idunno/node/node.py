# Starts and stops the parts of a node (parts.py), and routes their events.
#
# Rule 1: the parts do not know each other. Only this file decides which part receives which events.
# Rule 2: parts start from the bottom up and stop from the top down. Every part that was started is
#         stopped, even when the start failed half-way.
# Rule 3: an applied command's effects are dispatched in one fixed order (docs/internals/node.md).
from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from typing import Final

from idunno.base.errors import Conflict, IdunnoError, Incompatible
from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import Tasks, until_beat_s
from idunno.base.version import VERSION
from idunno.coordinator.messages import LEFT
from idunno.coordinator.state_machine.schema.commands import UpdateNode
from idunno.coordinator.state_machine.schema.effects import (
    BlocksFreed,
    DigestDue,
    DigestTold,
    Effect,
    JobChanged,
    JobsReplaced,
    KeepSmall,
    ModelChanged,
    RetentionChanged,
    RosterChanged,
    TaskCompleted,
    VersionMade,
)
from idunno.features.tracing.service.export import export_traces
from idunno.grep.copy_sender import CopySender
from idunno.membership.core.events import Changed
from idunno.membership.core.messages import State
from idunno.node.admin_parts import AdminParts
from idunno.node.app_stops import HAND_OVER_S, AppStops
from idunno.node.directory.config import STOP_S, NodeConfig, parse_address
from idunno.node.members.discovery import MEET_S, ask_seed, ask_until_answered, meet_newcomers
from idunno.node.members.introduction import REFUSALS, catch_up
from idunno.node.members.version_floor import reach_floor
from idunno.node.platform import Platform
from idunno.node.stop_steps import STEP_S, StopSteps
from idunno.wire.calls import Call, Empty, Lane

log = logging.getLogger("idunno.node")

TASKS_GRACE_S: Final = 3.0
"""When the node stops, running tasks have this long to finish; the rest are returned. This is part
of the 10 s that a stop may take."""
HURRIED_S: Final = 2.0
"""What apps get to exit after a fatal error. Such a node must not go on serving."""
LINGER_S: Final = 3.0
"""Connections to a node that left stay open this long, so that it can be notified."""
KEEP_CONNECTED_S: Final = 0.5
"""The pause between checks of the connections to the voters. Voters that cannot be reached are
tried less often (peers.py)."""


class Node(AdminParts):
    """One node. `platform` is its environment. Call `start`, then `stop`."""

    def __init__(self, config: NodeConfig, platform: Platform, seed: str | None = None) -> None:
        super().__init__(config, platform)
        self.is_clone = False
        """Whether the start failed because this node runs elsewhere."""
        self.signalled = asyncio.Event()
        """Set by the signal itself: a node that got its own at that time may ask before `stop`."""
        self._seed = seed
        self._tasks = Tasks()
        self._leader_tasks = Tasks()
        self._may_lead = True
        self._members: set[NodeId] = set()
        self._led: NodeId | None = None  # the last leader that this node heard of
        self._to_stop = StopSteps()

    # -- starting and stopping ---------------------------------------------------------------------

    async def start(self) -> None:
        """Start all parts. Raises IdunnoError, after stopping the parts that had started."""
        self._make()
        self._to_stop.add("threads", self._close_threads)
        try:
            await self._start_parts()
        except BaseException:
            await self.stop(hurry=True)
            raise

    async def _start_parts(self) -> None:
        self._connect()
        self._apps = AppStops(self.context, self.config, self.signalled)
        host, port = parse_address(self.config.listen)
        host = self.platform.bind_host(host)  # nothing runs yet that this could delay
        await self.small.open()
        self._to_stop.add("small blocks", self.small.close)
        await self.blocks.open()
        if self._seed is not None:
            answered = await ask_seed(self._seed, self.platform.client_tls, self.known)
            if not answered:
                asking = ask_until_answered(self._seed, self.platform.client_tls, self.known, self._seed_members)
                self._tasks.begin(asking, "seed")
        if original := await self.clones.check(self.me, self.config.address):
            self.is_clone = True
            self.fencing.is_copy(f"{self.config.name} already responds at {original}")
            raise Conflict(self.problem)
        # Only a shared port bounds its handshakes, so it is used even if no gateway is behind it.
        hand_over: Callable[[socket.socket], None] | None = (lambda _: None) if self.platform.passes_sockets else None
        if self.serving and self.serving.shares_port:
            hand_over = self.serving.invitations.hand_over
        await self.server.listen_tcp(host, port, self.platform.server_tls, hand_over)
        self._to_stop.add("server", lambda: self.server.close(grace_s=0.5))
        self._to_stop.add("peers", self.peers.close)
        self._seed_members()
        await self.membership.start(host, port)
        self._to_stop.add("membership", self.membership.stop)
        if (tail := self.platform.log_tail) is not None:
            log_copies = CopySender(tail, self.me, self.config.name, self.membership.view, self.peers)
            self.membership.subscribe(lambda _: log_copies.wake())
            log_copies.start()
            self._to_stop.add("log copies", log_copies.stop)
        self.scheduler.start()
        self._to_stop.add("scheduler", self.scheduler.stop)
        await self.fencing.check()
        self._to_stop.add("quarantine", self.fencing.stop)
        self._to_stop.add("recovery checks", self.recovery.stop)
        await self.driver.start()
        self._to_stop.add("log", lambda: self.driver.stop(transfer=False))
        await self.vouching.start()
        self._to_stop.add("vouching", self.vouching.stop)
        self._to_stop.add("coordinator", self.coordinator.close)
        self._to_stop.add("keys", self.keys.close)
        self._to_stop.add("elector", self.elector.stop)
        self._to_stop.add("digests", self.digests.stop)
        self._to_stop.add("remembered roster", self.known.close)
        self.datanode.start()
        self._to_stop.add("blocks", self.datanode.stop)
        self.files.start()
        self._to_stop.add("files", self.files.stop)
        if self.serving is not None:
            self._to_stop.add("gateway", self.serving.stop)
            await self.serving.start(host)
        if self.requests is not None:
            self._to_stop.add("durable requests", self.requests.stop)
        self._to_stop.add("batches and canary rules", self._end_leader_tasks)
        if self.accuracy is not None:
            self.accuracy.start(self._tasks_of("accuracy"))
        if self.dashboard is not None:
            self.dashboard.start()
            self._to_stop.add("dashboard", self.dashboard.stop)
        self._to_stop.add("locations", self.locations.stop)
        self._to_stop.add("datasets", self.datasets.stop)
        self.secret_keys.start(self._tasks_of("keys of secrets"))
        if self.domain_hosts is not None:
            self.domain_hosts.issuer.start(self._tasks_of("orders of certificates"))
        self._to_stop.add("meter of the GPUs", self.card_meter.stop)
        await self.notifier.start()
        self._to_stop.add("notifier", self.notifier.tasks.end)
        self.model_logs.start()
        self._to_stop.add("logs of models", self.model_logs.stop)
        await self.agent.start()
        self.agent.background.begin(self.proofs.check_for_ever(), "proofs of models")
        self.agent.background.begin(self.healer.check_for_ever(), "health of processes")
        self.agent.background.begin(self.gpu_inventory.complete(), "discovery of GPUs")
        self.agent.background.begin(self.volume_moves.check_for_ever(), "moves of volumes")
        self.health.start(self._tasks_of("health"), None if self.dashboard is None else self.dashboard.drift_tracker)
        self.link_monitor.start(self._tasks_of("links"))
        self.schedules.start(self._tasks_of("schedules"))
        self.user_code.start()
        self._to_stop.add("trainings", self.user_code.stop)
        if self.streams is not None:
            self.streams.keeper.start()
            self._to_stop.add("streams", self.streams.keeper.stop)
        self._tasks.begin(self.clocks.watch(self.slowdown), "clocks")
        self._tasks.begin(self._introduce(), "introduce")
        meeting = meet_newcomers(
            self.me,
            self.peers,
            self.known,
            has_leader=lambda: self.driver.leader is not None,
            follows=self._follows,
            learned=self._seed_members,
            caught_up=self._caught_up,
        )
        self._tasks.begin(meeting, "meet")
        self._tasks.begin(self._keep_connected(), "keep connected")
        if self.platform.trace_export is not None:
            self._tasks.begin(export_traces(self.platform.trace_export, self.traces.take_sampled), "export traces")
        self._to_stop.add("tasks", self._tasks.end)
        # The socket comes last, so that a client that can connect to it finds a working node.
        if self.platform.socket_path is not None:
            await self.server.listen_unix(self.platform.socket_path)
        log.info(
            "node started",
            extra={"node_id": self.me, "boot": self.boot, "address": self.config.address, "version": VERSION},
        )

    async def stop(self, *, hurry: bool = False) -> bool:
        """Turn unready, hand over leadership, finish requests, finish or return tasks, stop apps,
        hand over volumes, announce `stopped`, close everything.

        It takes at most `config.stop_s`. Returns whether every step ended in time; if not, a
        thread may still wait for a disk that hangs.
        """
        steps = self._to_stop
        steps.begin()
        if not hurry:
            self._apps.begin()
            self.agent.takes_apps = False
            if self.user_code.volumes is not None:
                self.user_code.volumes.begin_stop()
            self.notifier.tasks.cancel()  # the others may be stopping too
            if self.serving is not None:
                await steps.wait("notice to load balancers", self.serving.turn_unready(), self.config.unready_s)
            if self.streams is not None:  # before the drain, because their batches need the gateway
                await steps.take("batches of streams", self.streams.keeper.drain())
            if self.serving is not None:
                # The leader runs durable requests and batches through its own gateway.
                await steps.take("early hand-over", self.driver.hand_over())
                await steps.wait("requests", self.serving.drain(), self.config.app_drain_s)
            if self.accuracy is not None:
                await steps.take("kept predictions", self.accuracy.drain())
            await steps.wait("agent", self._end_work(), self._apps.cap(TASKS_GRACE_S), TASKS_GRACE_S + STEP_S)
            await steps.take("report of kills", self._apps.report_kills())
            await self._stop_volumes()  # while a copy that is cut short still has a leader
            spare_s = max(0.0, self._apps.left_s - STOP_S)
            await steps.wait("apps of other nodes", self._apps.keep_quorum(spare_s), spare_s)
            await steps.take("hand-over", self.driver.stop(transfer=True))
            await steps.take("announcement", self.membership.announce_stopped())
            log.info("node stopped", extra={"node_id": self.me, "boot": self.boot})
        elif hasattr(self, "agent"):
            self.platform.channels.stops.cap(drain_s=0.0, wait_s=HURRIED_S, remedy="its node could not continue")
            await steps.take("agent", self.agent.stop(0.0))
        await steps.take_all()
        return not steps.late

    async def _stop_volumes(self) -> None:
        if (volumes := self.user_code.volumes) is None:
            return
        steps = self._to_stop
        if volumes.holds_any:
            spare_s = min(HAND_OVER_S, max(0.0, self._apps.left_s - STOP_S))
            await steps.wait("hand-over of volumes", self._apps.hand_over(volumes.hand_over, spare_s), spare_s)
            await steps.take("sync of volumes", volumes.sync())
        await steps.take("volumes", volumes.close())

    def _tasks_of(self, part: str) -> Tasks:
        """A group for the background tasks of a part, which ends in its turn at the stop."""
        tasks = Tasks()
        self._to_stop.add(part, tasks.end)
        return tasks

    async def _end_leader_tasks(self) -> None:
        self._may_lead = False
        await self._leader_tasks.end()

    async def _end_work(self) -> None:
        """The snapshot is taken in the time that running tasks have to finish."""
        await asyncio.gather(self.agent.stop(TASKS_GRACE_S), self.driver.snapshot_before_stop(TASKS_GRACE_S))
        await self._apps.ended()

    @property
    def is_late(self) -> bool:
        """Whether a step of the stop took too long, so that a thread may still wait for a disk."""
        return self._to_stop.late

    async def _close_threads(self) -> None:
        await asyncio.get_running_loop().run_in_executor(None, self.platform.close)

    # -- events from the parts ---------------------------------------------------------------------

    def _connect(self) -> None:
        """Subscribe the parts to each other's events."""
        applier = self.applier
        self.server.register(LEFT, self._on_left)
        applier.subscribe(self._applied, KeepSmall, BlocksFreed, RosterChanged)
        applier.subscribe(self.files.follow, VersionMade, BlocksFreed, RosterChanged, RetentionChanged)
        applier.subscribe(self.scheduler.follow, TaskCompleted, JobChanged, JobsReplaced, ModelChanged, RosterChanged)
        applier.subscribe(self.digests.follow, DigestDue, DigestTold)
        self.driver.on_role.append(self._role_changed)
        self.driver.on_leader.append(self._leader_changed)
        self.peers.lost(self._peer_lost)
        self.peers.refused.append(self.recovery.refused)
        self.peers.vacant.append(self._vacated)
        self.peers.connected.append(self.early_failures.connected)
        self.membership.subscribe(self._member_changed)

    def _applied(self, index: Index, effect: Effect) -> None:
        if isinstance(effect, KeepSmall):
            self.small.keep(effect.block, effect.content)
        elif isinstance(effect, BlocksFreed):
            self.agent.drop_inputs(effect.blocks)
        elif isinstance(effect, RosterChanged):
            self._roster_changed()

    def _roster_changed(self) -> None:
        roster = self.machine.roster
        mine = self.platform.identity.cluster
        if roster.cluster != mine:
            text = f"this directory belongs to cluster {mine[:8]}, but its log to {roster.cluster[:8]}"
            self.fail(Incompatible(f"{text}: restore files that belong together"))
            return
        members = {record.node for record in roster.nodes()}
        self.driver.set_members(members, roster.acknowledge_copies())
        self._forget(self._members - members)
        self._members = members
        self.keys.follow(roster)
        self._seed_members()
        self.server.recheck()
        self._judge_readiness()
        self.known.remember()

    def _forget(self, gone: set[NodeId]) -> None:
        for node in gone:
            self.membership.forget(node)
            self.known.forget(node)
            asyncio.get_running_loop().call_later(LINGER_S, self.peers.drop, node)

    def _caught_up(self) -> None:
        """From now on only the roster decides who is a member.

        Nodes that were removed while this node was away are forgotten here: its own roster never
        had them, so no change of the roster reports their removal.
        """
        self.known.caught_up()
        self.model_logs.caught_up()
        self._may_work = True
        self.agent.leader_changed()  # it polls at once
        if self.serving is not None:
            self._judge_readiness()
            self.serving.gateway.caught_up()
            self.serving.domain.caught_up()
        self._forget({view.node for view in self.membership.view() if not self.known.is_member(view.node)} - {self.me})
        self.known.remember()

    async def _follows(self) -> bool:
        try:
            await self.driver.applied(self.driver.commit, MEET_S)
        except IdunnoError:
            return False
        leader = self.driver.leader
        return leader is not None and self.machine.roster.find(leader) is not None

    def _role_changed(self, is_leader: bool, term: Term) -> None:
        log.info(
            "leader elected" if is_leader else "leadership ended", extra={"leader": self.config.name, "term": term}
        )
        self.elector.role_changed(is_leader, term)
        self.digests.role_changed(is_leader, term)
        self.files.role_changed(is_leader, term)
        self.scheduler.role_changed(is_leader, term)
        if self.requests is not None:
            self.requests.role_changed(is_leader)
        self._leader_tasks.cancel()
        for name, service in (("batches", self.batches), ("canary rules", self.canaries)):
            if is_leader and self._may_lead and service is not None:
                self._leader_tasks.begin(service.lead(), name)

    def _leader_changed(self, leader: NodeId | None, term: Term) -> None:
        log.info("leader changed", extra={"leader": self.known.name(leader) if leader else None, "term": term})
        if leader == self.me and self._led not in (None, self.me):
            self.early_failures.deposed(self._led)
        self._led = leader or self._led
        self.datanode.leader_changed(leader, term)
        self.agent.leader_changed()

    def _peer_lost(self, node: NodeId, lane: Lane) -> None:
        self.membership.doubt(node)
        if lane is Lane.CONSENSUS:
            self.driver.peer_lost(node)

    def _seed_members(self) -> None:
        self.membership.seeds(self.known.members())

    def _vacated(self, node: NodeId) -> None:
        if self.early_failures.refused(node):
            log.info("process has ended", extra={"member": self.known.name(node), "node_id": node})
            self.scheduler.recheck_members()

    async def _keep_connected(self) -> None:
        """Keep connections to the voters ready.

        A vote or a response that has to wait for a new connection is lost, and an election would
        have to wait for the next one.
        """
        while True:
            # Sorted, because a set of strings has another order in each process.
            for node in sorted(self.driver.voters - {self.me}):
                self.peers.keep_ready(node, Lane.CONSENSUS)
            await asyncio.sleep(until_beat_s(self.slowdown * KEEP_CONNECTED_S))

    def _member_changed(self, changed: Changed) -> None:
        member = changed.member
        if changed.new is State.ACTIVE:
            self.known.heard(member.node, member.boot, member.address)
            self.peers.mark_active(member.node)
        elif changed.new is State.FAILED:
            self.peers.mark_failed(member.node)
        self.scheduler.member_changed(changed)
        self._judge_readiness()

    # -- between nodes -----------------------------------------------------------------------------

    async def _on_left(self, call: Call[Empty]) -> Empty:
        """The leader notifies this node that it has left, just before its connections are
        closed."""
        if call.peer.node is None or call.peer.node != self._led:
            raise Conflict("only the scheduler may send this notice")
        log.info("node has left the cluster", extra={"node_id": self.me})
        self.departures.has_left()
        self.fencing.has_left()
        return Empty()

    async def _introduce(self) -> None:
        # Until the log is verified, another process may be running as this node.
        if self.vouching.readmission.why:
            await self.vouching.proved.wait()
        await catch_up(self.driver, self.coordinator)
        config = self.config
        command = UpdateNode(self.me, config.address, self.boot, self._cores.slots, config.zone, VERSION)
        try:
            await reach_floor(self.coordinator, self.peers, self.known.members)
            if self.user_code.containers is not None:
                await self.user_code.containers.check()  # without a report, it would lose its containers
            await self.introduction.run(command, self._caught_up)
        except REFUSALS as error:
            self.fail(error)
