# idunno/node/node.py: the composition root. It makes every part of a node, hands each part what it
# needs, and starts and stops the parts.
#
# Rule 1: the parts do not know each other. Only this file decides which part hears which events.
# Rule 2: parts start from the bottom up and stop from the top down. Every part that was started is
#         stopped, even when the start failed half-way.
# Rule 3: an applied command's effects are handed on in one fixed order (docs/node.md).
from __future__ import annotations

import asyncio
import logging
from dataclasses import asdict
from typing import Final

from idunno.base.disk import Buffer
from idunno.base.errors import (
    Conflict,
    IdunnoError,
    Incompatible,
    Unavailable,
)
from idunno.base.ids import Index, NodeId, Term
from idunno.base.tasks import Tasks
from idunno.base.version import VERSION
from idunno.consensus.core.config import RaftConfig
from idunno.consensus.core.log_claims import Run
from idunno.consensus.driver import RaftDriver
from idunno.consensus.log_vouching import Vouching
from idunno.coordinator.applier import Applier
from idunno.coordinator.coordinator import Coordinator
from idunno.coordinator.leader.machine_digests import Digests
from idunno.coordinator.leader.node_pauses import NodePauses
from idunno.coordinator.leader.node_removal import Departures
from idunno.coordinator.leader.version_upgrade import Upgrades
from idunno.coordinator.leader.voter_changes import Elector
from idunno.coordinator.machine.commands import UpdateNode
from idunno.coordinator.machine.effects import (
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
from idunno.coordinator.machine.machine import Machine
from idunno.coordinator.machine_snapshots import Keeper
from idunno.coordinator.messages import LEFT
from idunno.coordinator.service import CoordinatorService
from idunno.diagnosis.checkup import Checkups
from idunno.gateway.core.node_api import STOP_NODE
from idunno.grep.copy_sender import CopySender
from idunno.grep.copy_store import CopyStore
from idunno.grep.service import GrepService
from idunno.membership import service as membership_service
from idunno.membership.core.config import SwimConfig
from idunno.membership.core.events import Changed, Self
from idunno.membership.core.messages import State
from idunno.membership.detector import Membership
from idunno.node.dashboard.service import DashboardService
from idunno.node.directory.config import NodeConfig, parse_address, parse_size
from idunno.node.members.cluster_keys import Keys
from idunno.node.members.discovery import MEET_S, ask_seed, ask_until_answered, meet_newcomers
from idunno.node.members.early_failures import Vacant
from idunno.node.members.introduction import REFUSALS, catch_up, introduce
from idunno.node.members.known_members import Known
from idunno.node.members.recovered_cluster import Lineage
from idunno.node.members.self_fencing import Outcast
from idunno.node.members.stalled_followers import Standstill
from idunno.node.platform import Platform
from idunno.node.services.address_check import Reach
from idunno.node.services.backup import Backups
from idunno.node.services.clock import ClockCalls
from idunno.node.services.dump import Dumping, consensus_state, software, work_under_way
from idunno.node.services.durable_requests import DurableRequests
from idunno.node.services.serving import Serving
from idunno.node.services.status import Seat
from idunno.node.services.stop_call import stop_node
from idunno.node.services.trace_export import export_traces
from idunno.node.services.traces import Traces
from idunno.node.services.user_code import UserCode
from idunno.node.stop_steps import STEP_S, StopSteps
from idunno.node.system.clocks import Clocks
from idunno.node.system.loop_delay import Lateness
from idunno.scheduler.core.config import SchedulerConfig
from idunno.scheduler.service import SchedulerService
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.node.block_transfer import DataNode
from idunno.sdfs.service import FileService
from idunno.sdfs.small.fetch import SmallCopies
from idunno.sdfs.small.store import SmallStore
from idunno.sdfs.store.blocks import BlockStore
from idunno.wire.calls import A, Actor, Call, Caller, Empty, Lane, Method, Peer, Q, Role
from idunno.wire.loopback import LocalCaller
from idunno.wire.peers import PeerPool
from idunno.wire.sealed_datagrams import Opener, Sealer
from idunno.wire.server import Server
from idunno.worker.agent import Agent, WorkerConfig
from idunno.worker.core.cores import cores_of

log = logging.getLogger("idunno.node")

MODEL_MEMORY_PERCENT: Final = 60
"""Of the memory that the node may use, where the user has set no limit for models. The rest is for
the node, for inputs, and for the system's copies of files."""
TASKS_GRACE_S: Final = 3.0
"""When the node stops, running tasks have this long to end; the others are given back. This is part
of the 10 s that a stop may take."""
LAST_WORD_S: Final = 3.0
"""Connections to a node that left are cut after this time, so that it can still be told that it is
out."""
KEEP_CONNECTED_S: Final = 0.5
"""The pause between checks of the connections to the voters. Voters that cannot be reached are
tried less often (peers.py)."""


class Node:
    """One node. `platform` is the world that it runs in. Call `start`, then `stop`."""

    def __init__(self, config: NodeConfig, platform: Platform, seed: str | None = None) -> None:
        self.config, self.platform, self._seed = config, platform, seed
        self.me, self.boot = platform.identity.node, platform.boot
        self.disk = platform.disk
        self._tasks = Tasks()
        self._members: set[NodeId] = set()
        self._led: NodeId | None = None  # the last leader that this node heard of
        self._to_stop = StopSteps()
        self.problem = ""
        """The reason why this node cannot go on; "" while it can."""
        self.failed = asyncio.Event()
        self.again = False
        """Read once `failed` is set: whether a new process of this node must replace this one."""
        self.lateness = Lateness()
        self.serving: Serving | None = None
        self.dashboard: DashboardService | None = None

    # -- making ------------------------------------------------------------------------------------

    def _make(self) -> None:
        config, me, platform, rng = self.config, self.me, self.platform, self.platform.rng
        held, remembered = platform.secrets, platform.remembered
        self.machine = Machine()
        self.known = Known(lambda: self.machine.roster, remembered, self.disk)
        self.server = Server(self.known.identify, name=config.name)
        self.local: Caller = LocalCaller(self.server, Peer(Actor(me, Role.NODE), node=me, local=True))
        self.peers = PeerPool(self.known.endpoint, lambda: platform.client_tls, me=me, local=self.local)

        self.applier = applier = Applier(self.machine)
        self.small = SmallStore(self.disk, self.platform.offload)
        self.small_copies = SmallCopies(me, self.small, self.peers, self.server)
        self.driver = RaftDriver(
            me,
            platform.log_disk,
            send=lambda to, message: self.vouching.send(to, message),
            apply=applier,
            config=RaftConfig(snapshot_entries=config.snapshot_entries, keep_entries=config.snapshot_entries // 5),
            rng=rng,
            voters=[member.node for member in remembered.members if member.voter],
            members=[member.node for member in remembered.members],
            copies_needed=min(4, max(1, len(remembered.members))),
            machine=Keeper(applier, self.small, self.small_copies.fetch, platform.offload, lasting=platform.lasting),
            proved=False,
        )
        self.outcast = Outcast(
            me,
            config.name,
            platform.identity.cluster,
            self.boot,
            self.disk,
            leader=lambda: self.driver.leader,
            refuse=self._refuse,
            fail=self.fail,
            end=self._end,
        )
        self.vouching = Vouching(
            me,
            self.driver,
            self.peers,
            self.server,
            self.disk,
            run=Run(self.boot, int.from_bytes(platform.boot_salt[:4], "big")),
            cluster=platform.identity.cluster,
            members=lambda: [member.node for member in self.known.members()],
            boot_seen=self.known.boot,
            name=self.known.name,
            begin_again=self.outcast.begin_again,
            is_copy=self.outcast.is_copy,
        )
        over_tcp = membership_service.OverTcp(self.peers)
        sealer = Sealer([held.cluster_key], me, self.boot, platform.boot_salt)
        opener = Opener([held.cluster_key])
        self.keys = Keys(held, sealer, opener, self.disk, self.server)
        self.membership = Membership(
            Self(me, config.name, config.address, self.boot),
            SwimConfig(),
            rng,
            sealer.seal,
            opener.open,
            self.known.is_member,
            platform.now_ms,
            tcp_probe=over_tcp.probe,
            exchange=over_tcp.exchange,
        )
        membership_service.register(self.server, self.membership)
        self.clocks = Clocks(
            self.machine,
            self.membership,
            members=lambda: len(self.known.members()),
            wall_ms=platform.now_ms,
            steady_ms=platform.steady_ms,
        )
        self.coordinator = Coordinator(
            self.driver,
            self.machine,
            self.peers,
            me,
            self.clocks.now_ms,
            crowded=lambda: self.files.leading.crowded,
        )
        coordination = CoordinatorService(
            self.coordinator,
            self.server,
            ca_pem=held.ca_pem,
            ca_key_pem=lambda: self.keys.ca_key_pem,
            succeeds=platform.succeeds,
        )
        self.elector = Elector(
            self.coordinator,
            self.driver,
            self.peers,
            ca_key_pem=lambda: self.keys.ca_key_pem,
            new_key=lambda: platform.random_bytes(32),
            silent_s=float(config.voter_silent_s),
        )
        self.digests = Digests(self.coordinator, self.driver, self.peers, self.server, differs=self.outcast.differs)
        self.upgrades = Upgrades(self.coordinator, self.peers, self.server, problem=lambda: self.driver.problem or "")
        Reach(self.server, coordination.check_token)
        self._make_files()
        self.departures = Departures(
            self.coordinator, self.elector, self.peers, self.server, drained=self.files.leading.drain
        )
        NodePauses(self.coordinator, self.server)
        self.vacant = Vacant(self.membership.view, lambda: asyncio.get_running_loop().time())
        standstill = Standstill(
            self.vacant.view,
            lambda: self.driver.followers(),
            lambda: (self.driver.term, self.driver.commit),
            lambda: asyncio.get_running_loop().time(),
        )
        self.scheduler = SchedulerService(
            self.coordinator,
            self.server,
            me,
            standstill.view,
            SchedulerConfig(scheduler_works=config.scheduler_works),
        )
        self._cores = cores_of(config.cores or platform.cores, config.slots, config.threads)
        stored = FileClient(lambda: self.local, offload=platform.offload, rng=rng)
        self.user_code = UserCode(
            me,
            self.boot,
            config,
            self.coordinator,
            applier,
            self.peers,
            self.server,
            sandboxes=platform.sandboxes,
            files=stored,
            cores=config.cores or platform.cores,
        )
        self.agent = Agent(
            me,
            self.boot,
            self._call_scheduler,
            stored,
            self.disk,
            platform.spawn_runner,
            rng=rng,
            config=WorkerConfig(
                slots=self._cores.slots,
                threads=self._cores.threads,
                cache_bytes=config.cache_bytes,
                memory_bytes=(
                    parse_size("model_memory", config.model_memory)
                    if config.model_memory
                    else platform.memory_bytes * MODEL_MEMORY_PERCENT // 100
                ),
                memory_is_strict=bool(config.model_memory),
                task_limit_s=float(config.task_limit_s),
                warm_runner=config.warm_runner,
            ),
            available_memory=platform.available_memory,
            code=self.user_code.of_models,
        )
        self.requests: DurableRequests | None = None
        if platform.spawn_gateway is not None:
            self.requests = DurableRequests(me, self.coordinator, applier, self.peers.to(me), stored)
            self.server.register(STOP_NODE, stop_node)
            self.serving = Serving(
                me,
                config,
                self.machine,
                applier,
                self.peers,
                self.server,
                read=self.coordinator.read,
                doors=platform.doors,
                spawn=platform.spawn_gateway,
                wake=self.agent.wake,
                heard=self.agent.heard,
                rng=rng,
                certificate=platform.certificate_paths,
                store=FileClient(lambda: self.local, offload=platform.offload, rng=rng),
            )
        GrepService(
            self.server,
            self.peers,
            self.membership.view,
            me,
            self.disk,
            spawn=platform.spawn_search,
            count=platform.count_lines,
        )
        CopyStore(self.server, self.disk, self.membership.view, platform.now_ms)
        self.lineage = Lineage(
            platform.identity.cluster,
            held,
            platform.anonymous_tls,
            endpoint=self.known.endpoint,
            leader=lambda: self.driver.leader,
            is_no_member=self.outcast.is_no_member,
            fail=self.fail,
        )
        self._make_services()
        self._make_diagnosis()
        self.server.register(LEFT, self._told_of_leaving)
        self._connect(applier)

    def _make_services(self) -> None:
        """What administrators ask a node for."""
        platform, name = self.platform, self.config.name
        ClockCalls(self.clocks, self.coordinator, self.membership, self.server, platform.now_ms)
        Backups(
            self.coordinator,
            self.peers,
            self.server,
            self.small,
            self.small_copies.fetch,
            ca_pem=platform.secrets.ca_pem,
            ca_key_pem=lambda: self.keys.ca_key_pem,
        )
        seat = Seat(
            name,
            self.machine,
            self.driver,
            self.membership,
            self.known,
            self.peers,
            self.server,
            files=self.files.leading,
            scheduler=self.scheduler,
            now_ms=self.clocks.now_ms,
            shortage=platform.shortage,
            clock_problem=self.clocks.problem,
            loop_late=self.lateness.counts,
            http=None if self.serving is None else self.serving.http.add_to,
        )
        if self.serving is not None:
            self.dashboard = DashboardService(
                name,
                platform,
                self.machine,
                self.applier,
                seat,
                self.serving,
                self.peers,
                self.server,
                now_ms=self.clocks.now_ms,
                task_times=self.agent.task_times,
                blocks=self.blocks.__len__,
                gossip=lambda: self.membership.counters,
            )
        Dumping(
            name,
            self.machine,
            self.disk,
            self.peers,
            self.server,
            others=lambda: [(member.node, member.name) for member in self.known.members() if member.node != self.me],
            sources={
                "status": seat.own_status,
                "members": seat.own_members,
                "events": seat.own_events,
                "raft": lambda: consensus_state(self.driver, self.machine.roster),
                "queues": lambda: work_under_way(self.server, self.scheduler, self.small, self.blocks, self.membership),
                "config": lambda: asdict(self.config),
                "version": lambda: software(self.me, self.boot, platform.now_ms()),
            },
        )

    def _make_diagnosis(self) -> None:
        platform, members = self.platform, self.membership.view
        self.traces = Traces(
            self.config.name,
            self.server,
            self.peers,
            members,
            self.machine,
            read=self.coordinator.read,
            tasks=self.agent.task_times,
            requests=None if self.serving is None else self.serving.looks.requests,
            now_ms=platform.now_ms,
        )
        if (examine := platform.examine) is not None:
            self.membership.overhear = Checkups(
                self.server,
                self.peers,
                members,
                self.me,
                examine=lambda: platform.offload(examine),
                machine_version=lambda: self.machine.roster.machine_version,
                now_ms=platform.now_ms,
                random_bytes=platform.random_bytes,
            ).overheard

    def _make_files(self) -> None:
        sdfs = SdfsConfig(
            floor_bytes=self.config.disk_reserve_bytes,
            repair_link_percent=self.config.repair_link_percent,
            scrub_bytes_per_s=self.config.scrub_bytes_per_s,
            stopped_wait_ms=self.config.stopped_wait_s * 1_000,
        )
        self.blocks = BlockStore(self.disk, sdfs)
        self.files = FileService(
            self.me,
            self.coordinator,
            self.blocks,
            self.small,
            self.peers,
            config=sdfs,
            rng=self.platform.rng,
            fetch=self.small_copies.fetch,
        )
        self.datanode = DataNode(
            self.me,
            self.blocks,
            self.small,
            self.peers,
            config=sdfs,
            may_write=self.files.may_write,
            may_read=self.files.may_read,
            locate=self.files.locate,
            report=self.files.report,
            heard=self.files.witness.heard,
            must_show=self.files.must_show,
        )
        self.files.register(self.server)
        self.datanode.register(self.server)

    def _connect(self, applier: Applier) -> None:
        """Subscribe the parts to each other's events."""
        applier.subscribe(self._applied, KeepSmall, RosterChanged)
        applier.subscribe(self.files.follow, VersionMade, BlocksFreed, RosterChanged, RetentionChanged)
        applier.subscribe(self.scheduler.follow, TaskCompleted, JobChanged, JobsReplaced, ModelChanged, RosterChanged)
        applier.subscribe(self.digests.follow, DigestDue, DigestTold)
        self.driver.on_role.append(self._role_changed)
        self.driver.on_leader.append(self._leader_changed)
        self.peers.lost(self._peer_lost)
        self.peers.refused.append(self.lineage.refused)
        self.peers.vacant.append(self._vacated)
        self.peers.connected.append(self.vacant.connected)
        self.membership.subscribe(self._member_changed)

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
        host, port = parse_address(self.config.listen)
        await self.small.open()
        self._to_stop.add("small blocks", self.small.close)
        await self.blocks.open()
        if self._seed is not None:
            answered = await ask_seed(self._seed, self.platform.client_tls, self.known)
            if not answered:
                asking = ask_until_answered(self._seed, self.platform.client_tls, self.known, self._seed_members)
                self._tasks.begin(asking, "seed")
        await self.server.listen_tcp(host, port, self.platform.server_tls)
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
        await self.outcast.check()
        self._to_stop.add("quarantine", self.outcast.stop)
        self._to_stop.add("questions to strangers", self.lineage.stop)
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
            self.serving.start()
            self._to_stop.add("gateway", self.serving.stop)
        if self.requests is not None:
            self._to_stop.add("durable requests", self.requests.stop)
        if self.dashboard is not None:
            self.dashboard.start()
            self._to_stop.add("dashboard", self.dashboard.stop)
        await self.agent.start()
        self.user_code.start()
        self._to_stop.add("trainings", self.user_code.stop)
        self._tasks.begin(self.clocks.watch(), "clocks")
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
        if self.platform.collector:
            self._tasks.begin(export_traces(self.platform.collector, self.traces.take_sampled), "export traces")
        self._to_stop.add("tasks", self._tasks.end)
        # The socket comes last, so that a client that can connect to it finds a working node.
        if self.platform.socket_path is not None:
            await self.server.listen_unix(self.platform.socket_path)
        log.info(
            "node started",
            extra={"node_id": self.me, "boot": self.boot, "address": self.config.address, "version": VERSION},
        )

    async def stop(self, *, hurry: bool = False) -> bool:
        """Finish or give back tasks, hand over leadership, announce `stopped`, close everything.

        It takes at most STOP_S. Returns whether every step ended in time; if not, a thread may
        still wait for a disk that does not answer.
        """
        steps = self._to_stop
        steps.begin()
        if not hurry:
            if self.serving is not None:
                await steps.take("requests", self.serving.drain())
            await steps.take("agent", self.agent.stop(TASKS_GRACE_S), TASKS_GRACE_S + STEP_S)
            await steps.take("hand-over", self.driver.stop(transfer=True))
            await steps.take("announcement", self.membership.announce_stopped())
            log.info("node stopped", extra={"node_id": self.me, "boot": self.boot})
        elif hasattr(self, "agent"):
            await steps.take("agent", self.agent.stop(0.0))
        await steps.take_all()
        return not steps.late

    @property
    def is_late(self) -> bool:
        """Whether a step of the stop took too long, so that a thread may still wait for a disk."""
        return self._to_stop.late

    async def _close_threads(self) -> None:
        await asyncio.get_running_loop().run_in_executor(None, self.platform.close)

    # -- events from the parts ---------------------------------------------------------------------

    def _applied(self, index: Index, effect: Effect) -> None:
        if isinstance(effect, KeepSmall):
            self.small.keep(effect.block, effect.content)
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
        self.known.remember()

    def _forget(self, gone: set[NodeId]) -> None:
        for node in gone:
            self.membership.forget(node)
            self.known.forget(node)
            asyncio.get_running_loop().call_later(LAST_WORD_S, self.peers.drop, node)

    def _caught_up(self) -> None:
        """From now on only the roster says who is a member.

        Nodes that were removed while this node was away are forgotten here: its own roster never
        had them, so no change of the roster reports their removal.
        """
        self.known.caught_up()
        if self.serving is not None:
            self.serving.caught_up()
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

    def _leader_changed(self, leader: NodeId | None, term: Term) -> None:
        log.info("leader changed", extra={"leader": self.known.name(leader) if leader else None, "term": term})
        if leader == self.me and self._led not in (None, self.me):
            self.vacant.deposed(self._led)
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
        if self.vacant.refused(node):
            log.info("process has ended", extra={"member": self.known.name(node), "node_id": node})
            self.scheduler.look_at_members()

    async def _keep_connected(self) -> None:
        """Keep connections to the voters ready.

        A vote or an answer that has to wait for a new connection is lost, and an election would
        have to wait for the next one.
        """
        while True:
            # Sorted, because a set of strings has another order in each process.
            for node in sorted(self.driver.voters - {self.me}):
                self.peers.keep_ready(node, Lane.CONSENSUS)
            await asyncio.sleep(KEEP_CONNECTED_S)

    def _member_changed(self, changed: Changed) -> None:
        member = changed.member
        if changed.new is State.ACTIVE:
            self.known.heard(member.node, member.boot, member.address)
            self.peers.mark_active(member.node)
        elif changed.new is State.FAILED:
            self.peers.mark_failed(member.node)
        self.scheduler.member_changed(changed)

    def fail(self, error: IdunnoError) -> None:
        """Note that this node cannot go on. The log says why, and so does the process when it
        ends."""
        log.error("node cannot go on", extra={"error": str(error)})
        self.problem = self.problem or str(error)
        self.failed.set()

    def _end(self, again: bool) -> None:
        """End this process. `again`: another one must replace it."""
        self.again = again
        self.failed.set()

    def _refuse(self, why: str) -> None:
        """Neither apply nor vote any more."""
        self.applier.refused = why
        self.driver.refuse(why)

    # -- between nodes -----------------------------------------------------------------------------

    async def _told_of_leaving(self, call: Call[Empty]) -> Empty:
        """The leader tells this node that it has left, just before its connections are cut."""
        if call.peer.node is None or call.peer.node != self._led:
            raise Conflict("only the scheduler says so")
        log.info("node has left the cluster", extra={"node_id": self.me})
        self.departures.has_left()
        self.outcast.has_left()
        return Empty()

    async def _call_scheduler(self, method: Method[Q, A], request: Q, body: Buffer = b"", *, timeout_s: float) -> A:
        leader = self.driver.leader
        if leader is None:
            raise Unavailable("no scheduler is elected: wait, or see `idunno status`")
        return await self.peers.to(leader).call(method, request, timeout_s=timeout_s, body=body)

    async def _introduce(self) -> None:
        # Until the log is proved whole, the others may know more: another process may be this node.
        if self.vouching.readmission.why:
            await self.vouching.proved.wait()
        await catch_up(self.driver, self.coordinator)
        config = self.config
        command = UpdateNode(self.me, config.address, self.boot, self._cores.slots, config.zone, VERSION)
        try:
            await introduce(command, self.coordinator)
        except REFUSALS as error:
            self.fail(error)
        else:
            self._caught_up()
