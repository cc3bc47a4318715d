"""Gives a node's worker the right kind of task for each lease."""

from __future__ import annotations

from idunno.scheduler.core.common.messages import Lease
from idunno.worker.datasets.run import Runs
from idunno.worker.datasets.task import DatasetTask
from idunno.worker.pipelines.dataset_task import PipelineDatasetTask
from idunno.worker.pipelines.job_task import PipelineTask
from idunno.worker.pipelines.stages import Directors
from idunno.worker.tasks.leased_task import LeasedTask, TaskContext
from idunno.worker.tasks.task import RunningTask


def new_task(runs: Runs, directors: Directors, lease: Lease, context: TaskContext, cost_us: int) -> LeasedTask:
    if lease.pipeline is None:
        return DatasetTask(lease, context, runs) if lease.is_dataset else RunningTask(lease, context, cost_us)
    if lease.is_dataset:
        return PipelineDatasetTask(lease, context, runs, directors)
    return PipelineTask(lease, context, directors)
