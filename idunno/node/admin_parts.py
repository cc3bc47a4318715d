# Builds the services with which admins watch and administer a node. No other part depends on them.
from __future__ import annotations

from dataclasses import asdict
from functools import partial

from idunno.features.audit.service import AuditService
from idunno.features.dashboard.service.service import DashboardService
from idunno.features.discarded.service import unkept
from idunno.features.doctor.service.check import ClusterCheck, connect_to_peer
from idunno.features.doctor.service.steps import CheckSteps
from idunno.features.domain.service.handlers import DomainService
from idunno.features.domain.service.hosts import DomainHosts
from idunno.features.domain.service.listeners import ListenerSurvey
from idunno.features.gpus.service.checks import GpuChecks
from idunno.features.gpus.service.inventory import GpuInventory
from idunno.features.gpus.service.meter import CardMeter
from idunno.features.gpus.service.reports import GpuReports
from idunno.features.health.service.exchange import HealthExchange, why_unhealthy
from idunno.features.health.service.own_report import OwnReport
from idunno.features.network.service import NetworkService
from idunno.features.notify.service.delivery import Delivery
from idunno.features.notify.service.handlers import TargetService
from idunno.features.notify.service.notifier import Notifier
from idunno.features.owners.service import OwnerService
from idunno.features.tracing.service.traces import TraceService
from idunno.models.hosted.devices import Gpu
from idunno.node.parts import Parts
from idunno.node.services.backup import BackupService
from idunno.node.services.clock import ClockService
from idunno.node.services.dump import DumpService, consensus_state, software, work_in_progress
from idunno.node.services.dump_filter import filtered_status
from idunno.node.services.network_survey import NetworkSurvey
from idunno.node.services.status import StatusService


class AdminParts(Parts):
    """A node's parts, with status, health, notifications, backups and diagnosis."""

    def _make(self) -> None:
        super()._make()
        self._make_domain()
        self._make_services()
        self._make_diagnosis()

    def _make_domain(self) -> None:
        self.domain_hosts: DomainHosts | None = None
        if self.serving is not None:
            listeners = ListenerSurvey(self.context, self.serving.domain.status)
            self.domain_hosts = DomainHosts(self.context, self.secret_keys, listeners)
            DomainService(self.context, self.secret_keys, self.domain_hosts, listeners)

    def _make_services(self) -> None:
        """The administrative services."""
        platform, name = self.platform, self.config.name
        ClockService(self.context, self.clocks, self.membership)
        NetworkService(self.context)
        NetworkSurvey(self.context, self.agent.code.network_support)
        OwnerService(self.context, self.schedules)
        AuditService(self.context, self.schedules.owners)
        BackupService(self.context, self.small, self.small_copies.fetch, self.keys, self.secret_keys)
        report = OwnReport(
            name,
            platform,
            self.context,
            self.proofs,
            self.healer,
            None if self.serving is None else self.serving.gateway,
        )
        if (sets := self.user_code.discarded) is not None:
            report.data_problems = lambda: unkept.problems(self.machine, sets, name, self.context.wall_ms())
        report.link_problems = self.link_monitor.problems
        if self.serving is not None:
            report.address_problems = self.serving.problems
        self.health = HealthExchange(self.context, report, self.slowdown)
        self.scheduler.applications.why_unhealthy = partial(why_unhealthy, self.context)
        self.card_meter = CardMeter(platform.discovered.usable)
        self.gpu_inventory = GpuInventory(platform.discovered, platform.discover_gpus, self._offer_gpus)
        gpus = GpuReports(self.context, self.card_meter, self.agent.loader.memory)
        statuses = StatusService(
            self.context,
            self.membership,
            self.known,
            files=self.files.leading,
            scheduler=self.scheduler,
            health=self.health,
            clones=self.clones.refused,
            shortage=platform.shortage,
            clock_problem=self.clocks.problem,
            loop_late=self.loop_delay.counts,
            http=None if self.serving is None else self.serving.http.add_to,
            gpus=gpus.add_to,
            http_warnings=list if self.serving is None else self.serving.warnings,
            certificate_problems=list if self.domain_hosts is None else self.domain_hosts.problems,
            streams=self.streams,
            schedules=self.schedules,
        )
        delivery = Delivery(platform.identity.cluster, name, self.coordinator, self.secret_keys)
        TargetService(self.context, self.secret_keys, delivery)
        self.notifier = Notifier(self.context, delivery, statuses, self.known)
        if self.serving is not None and self.domain_hosts is not None:
            self.dashboard = DashboardService(
                self.context,
                platform,
                statuses,
                self.serving,
                gpus,
                task_times=self.agent.task_times,
                usage=self.agent.model_usage,
                sleep=self.scheduler.sleep_states,
                blocks=self.blocks.__len__,
                gossip=lambda: self.membership.counters,
                hosts_of=self.domain_hosts.of_models,
                schedules=self.schedules,
            )
        DumpService(
            self.context,
            others=lambda: {member.node: member.name for member in self.known.members() if member.node != self.me},
            sources={
                "status": lambda: filtered_status(statuses.own_status(every_problem=True)),
                "members": statuses.own_members,
                "events": statuses.own_events,
                "raft": lambda: consensus_state(self.driver, self.machine.roster),
                "queues": lambda: work_in_progress(
                    self.server, self.scheduler, self.small, self.blocks, self.membership
                ),
                "config": lambda: asdict(self.config),
                "version": lambda: software(self.me, self.boot, platform.now_ms()),
            },
        )

    def _offer_gpus(self, gpus: tuple[Gpu, ...]) -> None:
        self.card_meter.set_gpus(gpus)
        self.agent.set_gpus(gpus)
        self.introduction.report_devices(tuple(gpu.device for gpu in gpus))

    def _make_diagnosis(self) -> None:
        platform = self.platform
        self.traces = TraceService(
            self.context,
            tasks=self.agent.task_times,
            requests=None if self.serving is None else self.serving.stats.requests,
        )
        if (examine := platform.examine) is not None:
            ClusterCheck(
                self.context,
                connect=lambda node, timeout_s: connect_to_peer(
                    self.peers.endpoint(node), platform.client_tls, timeout_s
                ),
                has_gateway=self.serving is not None,
            )
            self.membership.overhear = CheckSteps(
                self.context,
                examine=lambda: platform.offload(examine),
                probe_http=None if self.serving is None else self.serving.probe,
                invite=None if self.serving is None else self.serving.invitations.for_check,
            ).on_datagram
        if platform.sandboxes is not None:
            GpuChecks(
                self.context,
                self.gpu_inventory,
                platform.spawn_runner,
                platform.sandboxes,
                containers=self.config.containers,
                unconfined=self.user_code.of_models.unconfined,
            )
