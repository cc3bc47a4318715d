# The composition root. It builds the parts of a node and injects their dependencies;
# admin_parts.py adds those that watch them. Nothing runs yet: node.py starts them.
from __future__ import annotations

import asyncio
import logging
from functools import partial
from typing import Final

import msgspec

from idunno.base.disk import Buffer
from idunno.base.errors import IdunnoError, Unavailable
from idunno.base.ids import Index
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
from idunno.coordinator.machine_snapshots import Keeper
from idunno.coordinator.service import CoordinatorService
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import ApplicationChanged, Effect, ModelChanged
from idunno.features.accuracy.service.service import AccuracyService
from idunno.features.batches.service import BatchService
from idunno.features.canary.service import CanaryService
from idunno.features.config.service.handlers import ConfigService
from idunno.features.config.service.processes import ClusterSettings
from idunno.features.connectivity.service.monitor import LinkMonitor
from idunno.features.dashboard.service.service import DashboardService
from idunno.features.datasets.service import DatasetService
from idunno.features.discarded.service.handlers import DiscardedService
from idunno.features.durable.service import DurableRequests
from idunno.features.exec.service.entry import ExecEntry
from idunno.features.exec.service.worker import ExecWorker
from idunno.features.execution.service import serve_parts
from idunno.features.footprints.service import serve_footprints
from idunno.features.gpus.service.uses import DeviceUses
from idunno.features.life_cycle.service import serve_process_ends
from idunno.features.locations.service.service import LocationService
from idunno.features.model_logs.service.service import ModelLogService
from idunno.features.notebook.service import ExampleService
from idunno.features.refusals.service import RefusalService
from idunno.features.replay.service import ReplayService
from idunno.features.schedules.service.service import ScheduleService
from idunno.features.secrets.service.handlers import SecretService
from idunno.features.secrets.service.key_ring import KeyRing
from idunno.features.stops.service import StopService
from idunno.features.streams.service.handlers import StreamService
from idunno.features.volumes.service.arrivals import Arrivals
from idunno.features.volumes.service.conflicts import VolumeConflicts
from idunno.features.volumes.service.handlers import VolumeService
from idunno.features.volumes.service.moves import VolumeMoves
from idunno.features.volumes.service.replacements import VolumeReplacements
from idunno.gateway.control.node_api import STOP_NODE
from idunno.grep.copy_store import CopyStore
from idunno.grep.service import GrepService
from idunno.membership import service as membership_service
from idunno.membership.core.config import SwimConfig
from idunno.membership.core.events import Self
from idunno.membership.detector import Membership
from idunno.models.hosted.needs import Resources, checked_labels
from idunno.node.directory.config import NodeConfig, parse_size
from idunno.node.gateway.certificate import HttpCertificate
from idunno.node.gateway.serving import Serving
from idunno.node.members.clones import CloneGuard
from idunno.node.members.cluster_keys import ClusterKeys
from idunno.node.members.crowding import slowdown
from idunno.node.members.early_failures import EarlyFailureDetector
from idunno.node.members.introduction import Introduction
from idunno.node.members.known_members import MemberDirectory
from idunno.node.members.recovered_cluster import RecoveredCluster
from idunno.node.members.self_fencing import SelfFencing
from idunno.node.members.stalled_followers import StalledFollowers
from idunno.node.platform import Platform
from idunno.node.privacy.rules import guarded
from idunno.node.services.address_check import AddressCheck
from idunno.node.services.model_setups import ModelSetups
from idunno.node.services.user_code import UserCode
from idunno.node.services.worker_check import WorkerCheck
from idunno.node.system.clocks import Clocks
from idunno.node.system.context import NodeContext
from idunno.node.system.loop_delay import LoopDelay
from idunno.sandbox.host.memory_guard import reserve_of
from idunno.scheduler.core.common.config import SchedulerConfig
from idunno.scheduler.handlers.conversions import ResultConverter
from idunno.scheduler.service import SchedulerService
from idunno.scheduler.state.on_call import ModelsOnCall
from idunno.sdfs.client.file_client import FileClient
from idunno.sdfs.core.config import SdfsConfig
from idunno.sdfs.node.block_transfer import DataNode
from idunno.sdfs.service import FileService
from idunno.sdfs.small.fetch import SmallCopies
from idunno.sdfs.small.store import SmallStore
from idunno.sdfs.store.blocks import BlockStore
from idunno.wire.calls import Actor, Call, Caller, Empty, Method, Peer, Role
from idunno.wire.loopback import LocalCaller
from idunno.wire.peers import PeerPool
from idunno.wire.sealed_datagrams import Opener, Sealer
from idunno.wire.server import Server
from idunno.worker.agent import Agent, WorkerConfig
from idunno.worker.core.cores import cores_of
from idunno.worker.datasets.inspector import Inspector
from idunno.worker.datasets.run import Runs
from idunno.worker.datasets.source import Inspectors
from idunno.worker.health.healer import Healer
from idunno.worker.hosting.volume_access import VolumeAccess
from idunno.worker.proofs import Proofs
from idunno.worker.tasks.warm_up import WarmUps

log = logging.getLogger("idunno.node")

MODEL_MEMORY_PERCENT: Final = 60
"""The default of `model_memory`, as a share of the node's memory. The rest is for the node, inputs
and the page cache."""


class Parts:
    def __init__(self, config: NodeConfig, platform: Platform) -> None:
        self.config, self.platform = config, platform
        self.me, self.boot = platform.identity.node, platform.boot
        self.disk = platform.disk
        addresses = [member.address for member in platform.remembered.members]
        self.slowdown = slowdown(config.address, addresses, platform.cores)
        """The factor for timers; above 1 on a crowded machine."""
        self.problem = ""
        """The reason why this node cannot continue; "" while it can."""
        self.failed = asyncio.Event()
        self.again = False
        """Read once `failed` is set: whether a new process of this node must replace this one."""
        self.exits = False
        """Read once `failed` is set: whether an admin has asked this process to exit."""
        self._may_work = False  # a task could not read its input until this node has caught up
        self.loop_delay = LoopDelay()
        self.serving: Serving | None = None
        self.dashboard: DashboardService | None = None
        self.streams: StreamService | None = None
        self.accuracy: AccuracyService | None = None
        self.canaries: CanaryService | None = None

    # -- building ----------------------------------------------------------------------------------

    def _make(self) -> None:
        config, me, platform, rng = self.config, self.me, self.platform, self.platform.rng
        held, remembered = platform.secrets, platform.remembered
        self.machine = ClusterStateMachine()
        self.known = MemberDirectory(lambda: self.machine.roster, remembered, self.disk)
        stored = FileClient(lambda: self.local, offload=platform.offload, rng=rng)
        self.server = Server(self.known.identify, name=config.name, guard=partial(guarded, self.machine, stored))
        self.local: Caller = LocalCaller(self.server, Peer(Actor(me, Role.NODE), node=me, local=True))
        self.peers = PeerPool(
            self.known.endpoint, lambda: platform.client_tls, me=me, local=self.local, slowdown=self.slowdown
        )
        self.clones = CloneGuard(self.known, self.server, platform.client_tls)

        self.applier = applier = Applier(self.machine)
        self.small = SmallStore(self.disk, self.platform.offload)
        self.small_copies = SmallCopies(me, self.small, self.peers, self.server)
        raft = RaftConfig(snapshot_entries=config.snapshot_entries, keep_entries=config.snapshot_entries // 5)
        self.driver = RaftDriver(
            me,
            platform.log_disk,
            send=lambda to, message: self.vouching.send(to, message),
            apply=applier,
            config=raft.slowed(self.slowdown),
            rng=rng,
            voters=[member.node for member in remembered.members if member.voter],
            members=[member.node for member in remembered.members],
            copies_needed=min(4, max(1, len(remembered.members))),
            machine=Keeper(applier, self.small, self.small_copies.fetch, platform.offload, lasting=platform.lasting),
            proved=False,
            cpu_s=platform.cpu_s,
        )
        self.fencing = SelfFencing(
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
            begin_again=self.fencing.begin_again,
            is_copy=self.fencing.is_copy,
        )
        over_tcp = membership_service.OverTcp(self.peers)
        sealer = Sealer([held.cluster_key], me, self.boot, platform.boot_salt)
        opener = Opener([held.cluster_key])
        self.keys = ClusterKeys(held, sealer, opener, self.disk, self.server)
        self.membership = Membership(
            Self(me, config.name, config.address, self.boot),
            SwimConfig().slowed(self.slowdown),
            rng,
            sealer.seal,
            opener.open,
            self.known.is_member,
            platform.now_ms,
            tcp_probe=over_tcp.probe,
            exchange=over_tcp.exchange,
        )
        membership_service.register(self.server, self.membership)
        self.clocks = Clocks(self.machine, self.membership, self.known, platform)
        self.coordinator = Coordinator(
            self.driver,
            self.machine,
            self.peers,
            me,
            self.clocks.now_ms,
            space_problem=lambda: self.files.leading.crowded,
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
        self.digests = Digests(self.coordinator, self.peers, self.server, differs=self.fencing.differs)
        self.upgrades = Upgrades(self.coordinator, self.peers, self.server, problem=lambda: self.driver.problem or "")
        AddressCheck(self.server, coordination.enrolment.check_token)
        self.link_monitor = LinkMonitor(
            self.driver, self.machine, self.membership.view, self.peers, self.server, self.slowdown
        )
        self._make_files()
        self.departures = Departures(
            self.coordinator,
            self.elector,
            self.peers,
            self.server,
            drained=self.files.leading.drain,
            move_volumes=lambda node, models, timeout_s: self.volume_moves.move_all_from(node, models, timeout_s),
        )
        NodePauses(self.coordinator, self.server)
        self.early_failures = EarlyFailureDetector(
            self.membership.view, lambda: asyncio.get_running_loop().time(), self.slowdown
        )
        stalled = StalledFollowers(
            lambda: self.link_monitor.view(self.early_failures.view()),
            lambda: self.driver.followers(),
            lambda: (self.driver.term, self.driver.commit),
            lambda: asyncio.get_running_loop().time(),
        )
        self.context = NodeContext(
            id=me,
            name=config.name,
            boot=self.boot,
            cluster=self.coordinator,
            driver=self.driver,
            machine=self.machine,
            applier=applier,
            members=self.membership.view,
            peers=self.peers,
            server=self.server,
            files=stored,
            channels=platform.channels,
            disk=self.disk,
            offload=platform.offload,
            now_ms=self.clocks.now_ms,
            wall_ms=platform.now_ms,
            rng=rng,
            random_bytes=platform.random_bytes,
        )
        self.scheduler = SchedulerService(
            self.coordinator,
            self.server,
            me,
            stalled.view,
            SchedulerConfig(scheduler_works=config.scheduler_works),
            ResultConverter(self.coordinator, stored, platform.offload),
            delay_ms=lambda: self.driver.delay_ms,
            check_conflicts=lambda request, actor, timeout_s: self.conflicts.check_deploy(request, actor, timeout_s),
        )
        self._cores = cores_of(config.cores or platform.cores, config.slots, config.threads)
        devices = tuple(gpu.device for gpu in platform.gpus)
        self.resources = Resources(
            checked_labels(config.labels), config.cores or platform.cores, platform.memory_bytes, devices
        )
        self.introduction = Introduction(self.resources, self.coordinator)
        self.user_code = UserCode(
            self.context, config, self.introduction, sandboxes=platform.sandboxes, cores=config.cores or platform.cores
        )
        if (sets := self.user_code.discarded) is not None:
            DiscardedService(self.context, sets)
        replays = ReplayService(self.context)
        StopService(self.context)
        serve_parts(self.context, lambda *key: self.agent.thread_tuner.choice(*key))
        serve_process_ends(self.context, lambda model: self.agent.process_ends(model))
        serve_footprints(self.context, lambda: self.agent.model_usage())
        self._make_datasets(stored)
        self.secret_keys = KeyRing(self.context)
        secrets = SecretService(self.context, self.secret_keys, lambda *key: self.agent.host(*key))
        self.model_logs = ModelLogService(self.context, secrets.to_mask)
        ConfigService(self.context, secrets, lambda *key: self.agent.host(*key))
        unconfined = self.user_code.of_models.unconfined if self.user_code.of_models else ""
        volumes = self.user_code.volumes or VolumeAccess()
        settings = ClusterSettings(
            self.context,
            secrets,
            lambda *key: self.agent.host(*key),
            unconfined,
            volumes,
            lambda: self.serving.origins if self.serving else [],
        )
        self.agent: Agent = Agent(
            me,
            self.boot,
            self._call_scheduler,
            stored,
            self.disk,
            platform.spawn_runner,
            rng=rng,
            mismatched=platform.channels.mismatched,
            may_end=platform.channels.may_end,
            on_call=lambda: ModelsOnCall(self.machine),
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
                idle_models=config.idle_models,
                task_limit_s=float(config.task_limit_s),
                warm_runner=config.warm_runner,
                gpus=platform.gpus,
                resources=self.resources,
            ),
            available_memory=lambda: platform.available_memory() - reserve_of(platform.memory_bytes),
            code=self.user_code.of_models,
            prepare_replay=replays.prepare,
            settings=settings,
            runs=self._runs,
            wait_for_idle=platform.wait_for_idle,
        )

        def follow_on_call(index: Index, effect: Effect) -> None:
            if not isinstance(effect, ModelChanged) or effect.model in ModelsOnCall(self.machine):
                self.agent.on_call_changed()

        applier.subscribe(follow_on_call, ApplicationChanged, ModelChanged)
        self._warm_ups: WarmUps = WarmUps(
            self._runs, self.agent.context, self.agent.background, self.peers, self.server
        )
        RefusalService(self.context, self.agent.loader)
        ExampleService(self.context, self.agent.host)
        DeviceUses(self.context, self.agent.host)
        ExecEntry(self.context)
        ExecWorker(self.context, self.agent.host, self.agent.background, config.containers)
        self.proofs = Proofs(me, self.coordinator, self.agent, replays.records_of)
        self.healer = Healer(self.coordinator, self.agent)
        self.volume_moves: VolumeMoves = VolumeMoves(
            self.context, self.scheduler.leading, Arrivals(self.context, self.agent)
        )
        replacements = VolumeReplacements(self.context, self.volume_moves, self.agent.host, unconfined)
        VolumeService(self.context, self.volume_moves, replacements)
        if self.user_code.volumes is not None:
            self.user_code.volumes.agent = self.agent
        self.conflicts: VolumeConflicts = VolumeConflicts(self.context, self.user_code.volumes)
        ModelSetups(self.context, self.proofs)
        self.requests: DurableRequests | None = None
        self.batches: BatchService | None = None
        if platform.spawn_gateway is not None:
            self.requests = DurableRequests(self.context, self.peers.to(me))
            self.batches = BatchService(self.context)
            self.server.register(STOP_NODE, self._on_exit)
            certificate = HttpCertificate(self.context, held, lambda: self.keys.ca_key_pem, self.known)
            self.serving = Serving(self.context, config, platform, self.agent, certificate, self.secret_keys)
            self.serving.gateway.starts_ahead = self.slowdown == 1
            self.serving.gateway.on_failed_requests = self.model_logs.requests.add
            self.accuracy = AccuracyService(self.context, self.serving)
            WorkerCheck(self.context)
            self.canaries = CanaryService(self.context, self.serving.take_pairs)
        if (processes := platform.stream_processes) is not None:
            self.streams = StreamService(self.context, processes=processes)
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
        self.recovery = RecoveredCluster(
            platform.identity.cluster,
            held,
            platform.anonymous_tls,
            endpoint=self.known.endpoint,
            leader=lambda: self.driver.leader,
            on_removed=self.fencing.on_removed,
            fail=self.fail,
        )

    def _make_datasets(self, files: FileClient) -> None:
        platform, coordinator = self.platform, self.coordinator
        offload, rng = platform.offload, platform.rng
        self.locations = LocationService(self.context, external=platform.external)
        inspectors = Inspectors(Inspector(platform.spawn_runner), Inspector(platform.spawn_runner))
        self._runs = Runs(
            coordinator=coordinator,
            stores=self.locations,
            files=files,
            inspectors=inspectors,
            offload=offload,
            rng=rng,
            warm_up=lambda nodes, notice: self._warm_ups.send(nodes, notice),
        )
        self.datasets = DatasetService(self._runs, self.server)
        self.schedules = ScheduleService(self.context, datasets=self.datasets)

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
            link_problem=self.link_monitor.problem,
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

    # -- what the parts may call -------------------------------------------------------------------

    def fail(self, error: IdunnoError) -> None:
        """Record a fatal error. It is logged, and printed when the process exits."""
        log.error("node cannot continue", extra={"error": str(error)})
        self.problem = self.problem or str(error)
        self.failed.set()

    def _end(self, again: bool) -> None:
        """End this process. `again`: another one must replace it."""
        self.again = again
        self.failed.set()

    async def _on_exit(self, call: Call[Empty]) -> Empty:
        log.warning("the node is asked to stop", extra={"by": call.actor.name})
        self.exits = True
        self.failed.set()
        return Empty()

    def _refuse(self, why: str) -> None:
        """Neither apply nor vote any more."""
        self.applier.refused = why
        self.driver.refuse(why)
        self._judge_readiness()

    def _judge_readiness(self) -> None:
        if self.serving is not None and self.known.is_caught_up:
            reachable = {view.node for view in self.membership.view() if view.state in ("active", "suspicious")}
            self.serving.judge_readiness(reachable, is_quarantined=bool(self.applier.refused))

    async def _call_scheduler[Q: msgspec.Struct, A: msgspec.Struct](
        self, method: Method[Q, A], request: Q, body: Buffer = b"", *, timeout_s: float
    ) -> A:
        leader = self.driver.leader
        if not self._may_work:
            raise Unavailable("this node has not caught up with the cluster yet")
        if leader is None:
            raise Unavailable("no scheduler is elected: wait, or see `idunno status`")
        return await self.peers.to(leader).call(method, request, timeout_s=timeout_s, body=body)
