# All by which people watch a node and its cluster: the
# dashboard's data, its sign-in, /metrics, and the profiles of models.
from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

from idunno.base.tasks import Tasks
from idunno.coordinator.api import Member
from idunno.coordinator.applier import Applier
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import TaskCompleted
from idunno.features.dashboard.service.drift import Differences
from idunno.features.dashboard.service.history import History
from idunno.features.dashboard.service.metrics import NodeMetrics
from idunno.features.dashboard.service.sign_in import SignIns
from idunno.features.dashboard.service.snapshots import Snapshots
from idunno.features.dashboard.service.vitals import OwnVitals
from idunno.features.drift.service import DriftService
from idunno.node.gateway.serving import Serving
from idunno.node.services.status import StatusService
from idunno.sdfs.client.file_client import FileClient
from idunno.wire.calls import Peers, Registrar
from idunno.worker.core.task_times import TaskTimes

if TYPE_CHECKING:
    from idunno.node.platform import Platform


class DashboardService:
    """`now_ms`: machine time. The others are explained where they are handed on."""

    def __init__(
        self,
        name: str,
        platform: Platform,
        machine: ClusterStateMachine,
        applier: Applier,
        seat: StatusService,
        serving: Serving,
        peers: Peers,
        server: Registrar,
        *,
        now_ms: Callable[[], int],
        task_times: Callable[[float], Iterable[TaskTimes]],
        blocks: Callable[[], int],
        gossip: Callable[[], Mapping[str, int]],
    ) -> None:
        def now_s() -> float:
            return now_ms() / 1000

        def members() -> list[Member]:
            return seat.own_members().members

        me, disk = platform.identity.node, platform.disk
        self._tasks = Tasks()
        self._quality = DriftService(
            platform.boot,
            machine,
            platform.channels,
            disk,
            platform.offload,
            peers,
            server,
            members=members,
            now_ms=now_ms,
        )
        history = self._history = History(
            me, disk, peers, server, counts=serving.looks.counts, members=members, now_s=now_s
        )
        applier.subscribe(history.follow, TaskCompleted)
        OwnVitals(name, platform, history, serving.looks, server, task_times=task_times, now_s=now_s)
        differences = Differences(machine, self._quality.of_cluster)
        self._quality.reported = differences.heard
        self._snapshots = Snapshots(
            me, machine, seat, history, differences, peers, server, with_http=serving.http.add_to, now_s=now_s
        )
        files = FileClient(lambda: peers.to(me), offload=platform.offload, rng=platform.rng)
        SignIns(
            machine,
            files,
            server,
            origins=lambda: serving.origins,
            now_s=now_s,
            check_caught_up=serving.check_caught_up,
        )
        NodeMetrics(
            machine,
            platform,
            server,
            status=seat.own_status,
            job_rates=seat.job_rates,
            blocks=blocks,
            queries=lambda: history.queries,
            gossip=gossip,
        )

    def start(self) -> None:
        self._quality.start()
        self._tasks.begin(self._history.run(), "history")

    async def stop(self) -> None:
        await self._tasks.end()
        await self._snapshots.stop()
        await self._quality.stop()
        await self._history.save()
