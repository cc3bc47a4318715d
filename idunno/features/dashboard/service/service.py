# The node's monitoring services: dashboard data, sign-in, /metrics and drift profiles.
from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from idunno.base.tasks import Tasks
from idunno.coordinator.api import Member
from idunno.coordinator.applier import Applier
from idunno.coordinator.ports import Log
from idunno.coordinator.state_machine.schema.effects import JobChanged, TaskCompleted
from idunno.features.dashboard.service.datasets import DatasetCounters
from idunno.features.dashboard.service.history import History
from idunno.features.dashboard.service.metrics import NodeMetrics
from idunno.features.dashboard.service.sign_in import SignInService
from idunno.features.dashboard.service.snapshots import Snapshots
from idunno.features.dashboard.service.vitals import VitalsService
from idunno.features.drift.service import DriftService
from idunno.features.health.service.drift import DriftTracker
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.schedules.service.service import ScheduleService
from idunno.node.gateway.serving import Serving
from idunno.node.services.status import StatusService
from idunno.sdfs.client.file_client import FileClient
from idunno.wire.calls import Peers, Registrar
from idunno.worker.core.task_times import TaskTimes
from idunno.worker.hosting.loads import ModelUsage

if TYPE_CHECKING:
    from idunno.node.platform import Platform


class DashboardService:
    """`now_ms`: state machine time. The other arguments are documented where they are used."""

    def __init__(
        self,
        name: str,
        platform: Platform,
        cluster: Log,
        applier: Applier,
        statuses: StatusService,
        serving: Serving,
        peers: Peers,
        server: Registrar,
        *,
        now_ms: Callable[[], int],
        task_times: Callable[[float], Iterable[TaskTimes]],
        usage: Callable[[], dict[str, ModelUsage]],
        blocks: Callable[[], int],
        gossip: Callable[[], Mapping[str, int]],
        schedules: ScheduleService | None = None,
    ) -> None:
        def now_s() -> float:
            return now_ms() / 1000

        def members() -> list[Member]:
            return statuses.own_members().members

        def overview() -> list[ScheduleInfo]:
            return schedules.overview() if schedules else []

        me, disk, machine = platform.identity.node, platform.disk, cluster.machine
        self._tasks = Tasks()
        self._drift = DriftService(
            platform.boot,
            cluster,
            platform.channels,
            disk,
            platform.offload,
            peers,
            server,
            members=members,
            now_ms=now_ms,
        )
        history = self._history = History(
            me, disk, peers, server, counts=serving.stats.counts, members=members, now_s=now_s
        )
        applier.subscribe(history.follow, TaskCompleted)
        VitalsService(name, platform, history, serving.stats, server, task_times=task_times, usage=usage, now_s=now_s)
        differences = self.drift_tracker = DriftTracker(machine, self._drift.of_cluster)
        self._drift.reported = differences.record
        self._snapshots = Snapshots(
            me,
            machine,
            statuses,
            history,
            differences,
            peers,
            server,
            with_http=serving.http.add_to,
            now_s=now_s,
            schedules=overview,
        )
        files = FileClient(lambda: peers.to(me), offload=platform.offload, rng=platform.rng)
        SignInService(
            cluster,
            files,
            server,
            origins=lambda: serving.origins,
            now_s=now_s,
            check_caught_up=serving.gateway.check_caught_up,
        )
        datasets = DatasetCounters(machine, platform.now_ms())
        applier.subscribe(datasets.follow, JobChanged, TaskCompleted)
        NodeMetrics(
            machine,
            platform,
            server,
            status=partial(statuses.own_status, every_problem=True),
            job_rates=statuses.job_rates,
            blocks=blocks,
            queries=lambda: history.queries,
            usage=usage,
            gossip=gossip,
            datasets=datasets,
            schedules=overview,
        )

    def start(self) -> None:
        self._drift.start()
        self._tasks.begin(self._history.run(), "history")

    async def stop(self) -> None:
        await self._tasks.end()
        await self._snapshots.stop()
        await self._drift.stop()
        await self._history.save()
