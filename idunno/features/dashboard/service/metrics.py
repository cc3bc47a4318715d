# The node's part of /metrics (docs/reference/metrics.md).
#
# Rule 1: the node calls no other node. Only the scheduler exports what only it knows, so that no
#         node reports 0 for an unknown value.
# Rule 2: a label is a state from a fixed list, or a name. Prometheus adds the node's own.
from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from idunno.coordinator.api import Attention, GpuInfo, StatusResponse
from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.effects import JobChanged, TaskCompleted
from idunno.features.dashboard.api import METRICS, METRICS_MODELS_MAX, Metric, Metrics
from idunno.features.dashboard.service.datasets import DatasetCounters, seconds_of
from idunno.features.dashboard.service.history import History
from idunno.features.health.core import merged
from idunno.features.schedules.api import ScheduleInfo
from idunno.features.schedules.service.service import ScheduleService
from idunno.node.services.attention import shortened
from idunno.node.services.status import StatusService
from idunno.node.system.context import NodeContext
from idunno.scheduler.state.views import model_info
from idunno.wire.calls import Call, Empty
from idunno.worker.hosting.loads import ModelUsage

if TYPE_CHECKING:
    from idunno.node.platform import Platform

MEMBER_STATES: Final = ("active", "suspicious", "failed", "stopped")
MODEL_STATES: Final = ("deployed", "undeployed", "failed")
STALL_MS: Final = 100
"""An event loop delay above this counts as a stall."""


class NodeMetrics:
    """Serves this node's metrics. `blocks`: the blocks on this node. `gossip`: the counters of the
    failure detector."""

    def __init__(
        self,
        node: NodeContext,
        platform: Platform,
        statuses: StatusService,
        history: History,
        schedules: ScheduleService,
        *,
        blocks: Callable[[], int],
        usage: Callable[[], Mapping[str, ModelUsage]],
        gossip: Callable[[], Mapping[str, int]],
        gpus: Callable[[], Awaitable[list[GpuInfo]]],
    ) -> None:
        self._node, self._platform, self._statuses, self._history = node, platform, statuses, history
        self._schedules, self._blocks, self._usage, self._gossip = schedules, blocks, usage, gossip
        self._gpus = gpus
        self._datasets = DatasetCounters(node.machine, platform.now_ms())
        node.applier.subscribe(self._datasets.follow, JobChanged, TaskCompleted)
        node.server.register(METRICS, self._metrics)

    async def _metrics(self, call: Call[Empty]) -> Metrics:
        platform, space, gpus = self._platform, await self._platform.disk.space(), await self._gpus()
        status, gossip = self._statuses.own_status(every_problem=True), self._gossip()
        stalls = sum(count for bound, count in status.loop_late.items() if float(bound) > STALL_MS)
        usage = sorted(self._usage().items(), key=lambda pair: (-pair[1].restarts, -pair[1].memory_bytes))
        memory = {model: used.memory_bytes for model, used in usage[:METRICS_MODELS_MAX]}
        restarts = {model: used.restarts for model, used in usage[:METRICS_MODELS_MAX]}
        own = [
            _gauge("cores", "CPU cores available to the node.", platform.cores),
            _gauge("memory_bytes", "Memory limit of the node.", platform.memory_bytes),
            _gauge("memory_available_bytes", "Free memory of the node.", platform.available_memory()),
            _gauge("disk_bytes", "Size of the node's disk.", space.total_bytes),
            _gauge("disk_free_bytes", "Free space on the node's disk.", space.free_bytes),
            _gauge("store_blocks", "Blocks on this node.", self._blocks()),
            _gauge("model_processes", "Model processes on this node.", len(list(platform.channels))),
            _by("model", memory, "model_memory_bytes", "Memory of the model's processes on this node.", memory),
            _by("model", restarts, "model_restarts_total", "Its processes that crashed or were killed.", restarts),
            _counter("worker_queries_total", "Job rows processed by this node.", self._history.queries),
            _counter("loop_stalls_total", f"Timers that were over {STALL_MS} ms late.", stalls),
            _counter(
                "suspicions_refuted_total", "False suspicions that this node has refuted.", gossip.get("refuted", 0)
            ),
        ]
        return Metrics(
            [
                *own,
                *of_gpus(gpus),
                *of_cluster(status),
                *of_streams(status),
                *of_models(self._node.machine, self._statuses.job_rates()),
                *of_datasets(self._node.machine, self._datasets),
                *of_schedules(self._schedules.overview()),
            ]
        )


def of_gpus(gpus: Sequence[GpuInfo]) -> Iterator[Metric]:
    """An unknown value has no series."""
    for name, help_, values in (
        ("memory_bytes", "Memory of the GPU that models may use.", {one.id: one.memory_bytes for one in gpus}),
        ("memory_used_bytes", "Its memory in use, by all processes.", {one.id: one.used_bytes for one in gpus}),
        ("utilization_ratio", "Share of the time in which it computes.", {one.id: one.utilization for one in gpus}),
    ):
        if known := {card: value for card, value in values.items() if value is not None}:
            yield _by("gpu", known, f"gpu_{name}", help_, known)
    reserved = Counter[tuple[str, str]]()
    for one in gpus:
        for holder in one.holders:
            reserved[one.id, holder.model] += holder.memory_bytes
    if samples := [({"gpu": card, "model": model}, float(size)) for (card, model), size in reserved.items()]:
        yield Metric("idunno_gpu_reserved_bytes", "gauge", "Its memory that the model has reserved.", samples)


def of_cluster(status: StatusResponse) -> Iterator[Metric]:
    leads = status.scheduler == status.node
    levels = Counter(entry.level for entry in shortened(status.attention))
    yield _gauge("healthy", "1 if this node sees the cluster as healthy.", status.healthy)
    yield _by("level", ("now", "soon"), "attention", "Issues that need attention.", levels)
    problems = [(_labels(entry), 1.0) for entry in merged(status.attention)]
    yield Metric("idunno_problem", "gauge", "1 for each open problem.", problems)
    yield _by("state", MEMBER_STATES, "members", "Members as this node sees them.", status.members)
    yield _gauge("raft_term", "Current Raft term.", status.term)
    yield _gauge("raft_is_leader", "1 on the scheduler.", leads)
    yield _gauge("raft_has_leader", "1 if this node knows a scheduler.", status.scheduler is not None)
    yield _gauge("raft_voters", "Raft voters.", len(status.voters))
    yield _gauge("raft_commit_index", "Index of the last committed log entry.", status.commit)
    yield _gauge("raft_applied_index", "Index of the last log entry applied here.", status.applied)
    yield _gauge("store_files", "Files in the store.", status.files)
    yield _by(
        "kind", status.stored_bytes, "stored_bytes", "Bytes of one copy of all that is stored.", status.stored_bytes
    )
    yield _gauge("stored_unique_bytes", "The same, with shared content counted once.", status.unique_bytes)
    yield _by("state", MODEL_STATES, "models", "Models by state.", status.models)
    if leads and not status.recovering:
        yield _gauge(
            "raft_lag_entries", "Log entries that the slowest node lags by.", max(status.lag.values(), default=0)
        )
        yield _gauge("store_copies_missing", "Missing copies of blocks.", status.copies_missing)
        yield _gauge("store_blocks_lost", "Blocks without a copy on a live node, up to 100.", len(status.blocks_lost))
        yield _gauge(
            "store_blocks_rotten", "Corrupt blocks found by running nodes.", sum(status.blocks_rotten.values())
        )
        yield _gauge("store_nodes_refusing", "Nodes that refuse new blocks.", len(status.disk_problems))
        yield _gauge("workers_set_aside", "Workers excluded because their tasks fail.", len(status.set_aside))
        states = ("ready", "waiting", "success", "failed")
        yield _by("state", states, "tasks", "Tasks of unfinished jobs; waiting ones are at workers.", status.queue)


def of_streams(status: StatusResponse) -> Iterator[Metric]:
    """Those that this node has."""
    own = [one for one in status.streams if one.node == status.node]
    for name, help_, values in (
        ("lag_messages", "Messages that are not committed.", {one.name: one.lag for one in own if one.lag is not None}),
        ("waiting", "1 if a problem holds the stream up.", {one.name: one.state == "waiting" for one in own}),
        ("succeeded_total", "Messages whose output is written.", {one.name: one.succeeded for one in own}),
        ("dead_letters_total", "Messages that became dead letters.", {one.name: one.failed for one in own}),
        ("takeovers", "How often a node has taken the stream over.", {one.name: one.takeovers for one in own}),
    ):
        if values:
            yield _by("stream", values, f"stream_{name}", help_, values)


def of_datasets(machine: ClusterStateMachine, counted: DatasetCounters) -> Iterator[Metric]:
    ends = ("success", "failed")
    yield _by("state", (*ends, "cancelled"), "dataset_runs_total", "Dataset runs that have ended.", counted.runs)
    yield _by("state", (*ends, "unchanged"), "dataset_files_total", "Input files of those runs.", counted.files)
    yield _by("state", ends, "dataset_splits_total", "Splits that have ended.", counted.splits)
    yield _by("state", ends, "dataset_rows_total", "Rows of the splits that have succeeded.", counted.rows)
    runs = {record.job: record.dataset for record in machine.ledger.unfinished() if record.dataset}
    files = sum(run.files - run.files_done for run in runs.values())
    splits = sum(max(0, machine.ledger.counts(job).ready - 1) for job in runs)  # the last task commits
    yield _gauge("dataset_runs_active", "Dataset runs in progress.", len(runs))
    yield _gauge("dataset_files_waiting", "Their files that are not scored yet.", files)
    yield _gauge("dataset_splits_waiting", "Their splits that have not ended.", splits)


def of_schedules(schedules: Sequence[ScheduleInfo]) -> Iterator[Metric]:
    if not schedules:
        return
    succeeded = {info.name: seconds_of(info.last_success) or 0 for info in schedules}
    for name, help_, values in (
        ("last_success_timestamp_seconds", "When the last successful run ended; 0 if none has.", succeeded),
        ("failed", "1 if the last run failed.", {info.name: info.last_state == "failed" for info in schedules}),
        ("paused", "1 if it is paused.", {info.name: info.state == "paused" for info in schedules}),
        ("paused_by_cluster", "1 if the cluster has paused it.", {info.name: bool(info.reason) for info in schedules}),
    ):
        yield _by("schedule", values, f"schedule_{name}", help_, values)


def of_models(machine: ClusterStateMachine, rates: Mapping[str, float]) -> Iterator[Metric]:
    registry = machine.registry
    busiest = sorted(registry.models(), key=lambda record: -registry.rows_done(record.model))[:METRICS_MODELS_MAX]
    names = [record.model for record in busiest]
    workers = {
        record.model: sum(worker.state == "ready" for worker in model_info(machine, record).workers)
        for record in busiest
    }
    waiting = {model: machine.ledger.pending_rows(model) for model in names}
    done = {model: registry.rows_done(model) for model in names}
    yield _by("model", names, "model_workers", "Workers that are ready to serve the model.", workers)
    yield _by("model", names, "job_rate", "Job rows per second over the last 10 s.", rates)
    yield _by("model", names, "job_queries_waiting", "Job rows that are not processed yet.", waiting)
    yield _by("model", names, "model_queries_total", "Rows of jobs and requests since the first deploy.", done)


def _labels(entry: Attention) -> dict[str, str]:
    labels = {"kind": entry.kind, "level": entry.level, "subject": entry.subject, "member": entry.node}
    labels["model"] = entry.model  # a key for some models sees only series with this label
    return {name: text for name, text in labels.items() if text}


def _gauge(name: str, help_: str, value: float) -> Metric:
    return Metric(f"idunno_{name}", "gauge", help_, [({}, float(value))])


def _counter(name: str, help_: str, value: float) -> Metric:
    return Metric(f"idunno_{name}", "counter", help_, [({}, float(value))])


def _by(label: str, texts: Iterable[str], name: str, help_: str, values: Mapping[str, float]) -> Metric:
    samples = [({label: text}, float(values.get(text, 0))) for text in texts]
    return Metric(f"idunno_{name}", "counter" if name.endswith("_total") else "gauge", help_, samples)
