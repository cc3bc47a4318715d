# A batch and its result files, as they follow from its job.
from __future__ import annotations

from typing import Any, Final

from idunno.coordinator.state_machine.machine import ClusterStateMachine
from idunno.coordinator.state_machine.schema.names import output_name
from idunno.coordinator.state_machine.schema.records import JobRecord
from idunno.coordinator.state_machine.state.leaps import time_after
from idunno.coordinator.state_machine.state.ledger import FINISHED
from idunno.features.batches.api import Batch, FileObject, NewBatch, Problem, Problems, RequestCounts
from idunno.features.batches.core.names import BATCH, ERRORS, OUTPUT, deleted_name, result_id
from idunno.models import options

WINDOW_MS: Final = 86_400_000
WINDOW_END: Final = "the end of its completion window"
"""The actor that cancels a batch which has expired. No user can have this name."""
LINE_BYTES: Final = 160
"""About what a line of a result file has beside the stored result."""


def options_of(job: JobRecord | None) -> options.BatchOptions | None:
    """None: it is not a batch."""
    is_candidate = job is not None and not job.digest and b'"batch"' in job.options
    return options.decode(job.options).batch if job is not None and is_candidate else None


def failed_batch(new: NewBatch, now_ms: int) -> Batch:
    chosen, now_s = new.options, now_ms // 1000
    given = BATCH + new.job, f"/v1/{new.api}", chosen.file, "failed", now_s, now_s + WINDOW_MS // 1000, chosen.metadata
    return Batch(*given, new.model or None, errors=Problems(new.problems), failed_at=now_s)


def batch_of(machine: ClusterStateMachine, job: JobRecord) -> Batch:
    chosen, counts, status = options.decode(job.options), _counts(machine, job), _status(job)
    assert chosen.batch is not None
    created_s, more = job.submitted_ms // 1000, dict[str, Any]()
    if job.state in FINISHED:
        steps = {"completed": ("finalizing", status), "cancelled": ("cancelling", status)}.get(status, (status,))
        more = {f"{step}_at": job.finished_ms // 1000 for step in steps}
        more["output_file_id"] = result_id(job.job, OUTPUT) if counts.completed else None
        more["error_file_id"] = result_id(job.job, ERRORS) if counts.failed else None
    return Batch(
        BATCH + job.job,
        f"/v1/{chosen.api}",
        chosen.batch.file,
        status,
        created_s,
        time_after(machine.leaps, job.submitted_ms, WINDOW_MS) // 1000,
        chosen.batch.metadata,
        job.model,
        counts,
        Problems([Problem("job_failed", job.reason)]) if status == "failed" else None,
        in_progress_at=created_s if job.queries else None,
        **more,
    )


def _status(job: JobRecord) -> str:
    """A failed task fails its requests, but not the batch."""
    if job.state == "cancelled":
        return "expired" if job.reason.endswith(WINDOW_END) else "cancelled"
    if job.state in FINISHED:
        return "completed" if job.queries else "failed"
    return "in_progress" if job.queries else "validating"


def _counts(machine: ClusterStateMachine, job: JobRecord) -> RequestCounts:
    """At its end, the requests without an answer have failed."""
    chosen, counts = options_of(job), machine.ledger.counts(job.job)
    if chosen is None or _status(job) == "failed":
        return RequestCounts()
    total = job.queries or chosen.requests
    return RequestCounts(total, counts.done, total - counts.done if job.state in FINISHED else counts.errors)


def results_kept_ms(job: JobRecord) -> int:
    chosen = options_of(job)
    return min(job.kept_ms, 1000 * chosen.results_kept_s) if chosen is not None else 0


def result_kinds(machine: ClusterStateMachine, job: JobRecord, now_ms: int) -> list[str]:
    """Which of OUTPUT and ERRORS exist now."""
    if job.state not in FINISHED or job.finished_ms <= machine.since(results_kept_ms(job), now_ms):
        return []
    counts, kinds = _counts(machine, job), []
    for kind, count in ((OUTPUT, counts.completed), (ERRORS, counts.failed)):
        deleted = machine.namespace.find(deleted_name(job.job, kind))
        if count and (deleted is None or deleted.created_ms < job.finished_ms):  # or an earlier job had the id
            kinds.append(kind)
    return kinds


def result_file(machine: ClusterStateMachine, job: JobRecord, kind: str) -> FileObject:
    """Its size is an estimate from the first tasks, since its lines are made when it is read."""
    counts, size, rows = _counts(machine, job), 0, 0
    for _, task in zip(range(100), machine.ledger.ended(job.job), strict=False):
        if task.done and (stored := machine.namespace.find(output_name(job.job, task.task))) is not None:
            size, rows = size + stored.size, rows + task.done
    size = counts.completed * (LINE_BYTES + size // max(1, rows)) if kind == OUTPUT else counts.failed * 2 * LINE_BYTES
    expires_s = time_after(machine.leaps, job.finished_ms, results_kept_ms(job)) // 1000
    name = f"{BATCH}{job.job}_{kind}.jsonl"
    return FileObject(result_id(job.job, kind), size, job.finished_ms // 1000, expires_s, name, "batch_output")
