"""The model of a run, and the workers that have it."""

from __future__ import annotations

import hashlib

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.coordinator.state_machine.schema.records import ModelRecord, NodeRecord
from idunno.jobs.datasets.inputs import Inputs
from idunno.jobs.datasets.sizing import RunCapacity
from idunno.scheduler.core.dispatch.task_size import shortest_task_us
from idunno.worker.datasets.run import Run, WarmUp
from idunno.worker.datasets.source import SMALL_BYTES
from idunno.worker.storage.signatures import digest


def _record_of(run: Run, model: str, version: int) -> ModelRecord:
    if (record := run.runs.coordinator.machine.registry.version(model, version)) is None:
        raise InvalidArgument(f"model {model} is no longer deployed")
    return record


def model_name(run: Run) -> str:
    """The manifest's name for all that decides the outputs."""
    if (pipeline := run.lease.pipeline) is None:
        record = _record_of(run, run.lease.model, run.lease.model_version)
        return f"{digest(record.files)}@{record.version}"
    files = [digest(_record_of(run, *key).files) for key in pipeline.versions]
    return hashlib.sha256(msgspec.json.encode((pipeline.stages, pipeline.steps, files))).hexdigest()[:32]


def workers_of(run: Run) -> list[NodeRecord]:
    """The nodes that can get the run's splits."""
    record = _record_of(run, run.lease.model, run.lease.model_version)
    nodes = (run.runs.coordinator.machine.roster.find(worker.node) for worker in record.workers)
    return [node for node in nodes if node is not None]


def capacity_of(run: Run) -> RunCapacity:
    machine = run.runs.coordinator.machine
    all_slots = [node.slots for node in machine.roster.nodes() if node.presence == "present"]
    return RunCapacity(
        slots=sum(node.slots for node in workers_of(run)) or 1,
        shortest_s=shortest_task_us(len(all_slots), sum(all_slots)) / 1e6,
        is_shared=any(job.job != run.record.job for job in machine.ledger.unfinished()),
    )


def warm_up(run: Run, inputs: Inputs, splits: int) -> None:
    """Let the workers for so many splits start their processes, this one first."""
    nodes = sorted((worker.node for worker in workers_of(run)), key=lambda node: (node != run.node, node))[:splits]
    if nodes and not run.spec.dry_run:
        reads_footers = inputs.kind in ("", "parquet") and any(file.size > SMALL_BYTES for file in inputs.files)
        reads_footers |= run.has_media_column
        run.runs.warm_up(nodes, WarmUp(run.record.job, splits // len(nodes), reads_footers))
