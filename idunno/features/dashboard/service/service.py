# The node's monitoring services: dashboard data, sign-in, /metrics and drift profiles.
from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from idunno.base.tasks import Tasks
from idunno.coordinator.api import Member
from idunno.coordinator.state_machine.schema.effects import ModelChanged, TaskCompleted
from idunno.features.dashboard.service.history import History
from idunno.features.dashboard.service.metrics import NodeMetrics
from idunno.features.dashboard.service.model_pages import ModelPages
from idunno.features.dashboard.service.request_search import RequestSearch
from idunno.features.dashboard.service.sign_in import SignInService
from idunno.features.dashboard.service.snapshots import Snapshots
from idunno.features.dashboard.service.vitals import VitalsService
from idunno.features.domain.api import HostInfo
from idunno.features.drift.service import DriftService
from idunno.features.gpus.service.reports import GpuReports
from idunno.features.health.service.drift import DriftTracker
from idunno.features.schedules.service.service import ScheduleService
from idunno.node.gateway.serving import Serving
from idunno.node.services.status import StatusService
from idunno.node.system.context import NodeContext
from idunno.scheduler.state.sleep import SleepState
from idunno.worker.core.task_times import TaskTimes
from idunno.worker.hosting.loads import ModelUsage

if TYPE_CHECKING:
    from idunno.node.platform import Platform


class DashboardService:
    """Builds and runs the monitoring services. The arguments are documented where they are used."""

    def __init__(
        self,
        node: NodeContext,
        platform: Platform,
        statuses: StatusService,
        serving: Serving,
        gpus: GpuReports,
        *,
        task_times: Callable[[float], Iterable[TaskTimes]],
        usage: Callable[[], dict[str, ModelUsage]],
        sleep: Callable[[], dict[str, SleepState]],
        blocks: Callable[[], int],
        gossip: Callable[[], Mapping[str, int]],
        schedules: ScheduleService,
        hosts_of: Callable[..., list[HostInfo]],
    ) -> None:
        def members() -> list[Member]:
            return statuses.own_members().members

        async def with_details(rows: list[Member]) -> list[Member]:
            return await gpus.add_to(await serving.http.add_to(rows), waits=False)

        self._tasks = Tasks()
        self._drift = DriftService(node, members=members)
        history = self._history = History(node, counts=serving.stats.counts, members=members)
        node.applier.subscribe(history.follow, TaskCompleted, ModelChanged)
        ModelPages(node, history, serving.http, members=members, usage=usage)
        RequestSearch(node, serving.stats, members=members)
        VitalsService(node, platform, history, serving.stats, task_times=task_times, usage=usage, sleep=sleep)
        differences = self.drift_tracker = DriftTracker(node.machine, self._drift.of_cluster)
        self._drift.reported = differences.record
        self._snapshots = Snapshots(
            node,
            statuses,
            history,
            differences,
            with_details=with_details,
            schedules=schedules.overview,
            hosts_of=hosts_of,
        )
        SignInService(
            node, origins=lambda: serving.origins, check_caught_up=serving.gateway.check_caught_up, hosts_of=hosts_of
        )
        NodeMetrics(
            node, platform, statuses, history, schedules, blocks=blocks, usage=usage, gossip=gossip, gpus=gpus.own
        )

    def start(self) -> None:
        self._drift.start()
        self._tasks.begin(self._history.run(), "history")

    async def stop(self) -> None:
        await self._tasks.end()
        await self._snapshots.stop()
        await self._drift.stop()
        await self._history.save()
