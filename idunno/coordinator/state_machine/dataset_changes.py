"""Command handlers for dataset jobs. The rules of machine.py apply."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument
from idunno.base.ids import check_label
from idunno.base.latency import check_timing
from idunno.coordinator.state_machine import job_targets
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.commands import REPEATED_AS, PlanJob, SubmitJob
from idunno.coordinator.state_machine.schema.dataset_commands import (
    CommitDataset,
    CompleteSplit,
    PlanDataset,
    SubmitDataset,
)
from idunno.coordinator.state_machine.schema.records import DATASET, DatasetRun, JobRecord
from idunno.coordinator.state_machine.schema.results import JobResult, TaskResult
from idunno.coordinator.state_machine.state.ledger import ERROR_MAX, QUERIES_MAX
from idunno.jobs.datasets.notes import has_room

GIVEN_UP_MAX: Final = 100
"""A run ends when so many splits in a row have used up their attempts. With a store that is down,
it would go on for days."""


def _submit(machine: MachineState, command: SubmitDataset, caller: Caller) -> JobResult:
    client, job = caller.actor.name, command.job
    if (old := machine.ledger.find(job)) is not None:
        if old.client != client or old.dataset is None or old.dataset.spec != command.spec:
            raise Conflict(f"there is another job {job} already; a new job needs a new id")
        return JobResult(job, old.state, changed=False)
    if machine.recent.has(REPEATED_AS[SubmitJob], job, client, job):  # it ran, and was forgotten since
        return JobResult(job, "", changed=False)
    check_label("job", job)
    _check_no_other_writer(machine, command.output)
    model, pipeline = job_targets.resolve_name(machine, command.model)
    record = JobRecord(
        job=job,
        client=client,
        model=model.model,
        model_version=model.version,
        application=pipeline,
        input_name="",
        input_version=0,
        input_size=0,
        input_kind=DATASET,
        input_blocks=(),
        input_small=False,
        batch_size=1,
        state="planning",
        submitted_ms=machine.now_ms,
        kept_ms=machine.kept_ms_of(command.kept_ms),
        dataset=DatasetRun(command.output, command.spec, machine.roster.cluster, command.schedule),
    )
    return machine.emit_if(machine.ledger.add(record), e.JobChanged(job))


def _check_no_other_writer(machine: MachineState, output: str) -> None:
    for other in machine.ledger.unfinished():
        if (run := other.dataset) is not None and (output.startswith(run.output) or run.output.startswith(output)):
            raise Conflict(
                f"job {other.job} of {other.client} is still writing to {run.output}: wait for it, or "
                f"`idunno cancel {other.job}`"
            )


def _plan(machine: MachineState, command: PlanDataset, caller: Caller) -> JobResult:
    record = machine.ledger.find(command.job)
    if record is None or record.state != "planning":
        return JobResult(command.job, record.state if record is not None else "", changed=False)
    _check_counts(command.splits, command.files, command.rows)
    if command.splits and not command.plan:
        raise InvalidArgument(f"job {command.job} has splits, but no stored plan")
    run = replace(
        _run_of(record),
        plan=command.plan,
        split_rows=max(1, command.rows // max(1, command.splits)),
        files=command.files,
        rows=command.rows,
        report=command.report,
    )
    machine.ledger.plan(PlanJob(command.job, command.splits + 1, 1, note=command.note), machine.now_ms)
    with machine.ledger.changing(command.job) as entry:
        entry.record = replace(entry.record, dataset=run)
        if not command.plan:
            entry.put(replace(entry.task(command.splits), state="success", done=1))
    if not command.plan:
        machine.ledger.finish(entry, "success", "", machine.now_ms)
    machine.emit(e.JobChanged(command.job))
    return JobResult(command.job, entry.record.state)


def _complete_split(machine: MachineState, command: CompleteSplit, caller: Caller) -> TaskResult:
    if (late := machine.ledger.late_result(command.job, command.task)) is not None:
        return late
    record, receipt = machine.ledger.job(command.job), command.receipt
    run = _run_of(record)
    if command.task == record.queries - 1:
        raise InvalidArgument(f"task {command.task} of job {command.job} is no split")
    _check_counts(command.files, command.expected_rows, receipt.errors, receipt.rows - receipt.errors)
    check_timing(command.timing)
    notes = run.notes
    for cause, note in command.notes.items():
        if cause not in notes and has_room(notes.values(), note):
            notes = notes | {cause: note}
    run = replace(
        run,
        rows=run.rows + receipt.rows - command.expected_rows,
        files_done=run.files_done + command.files,
        rows_done=run.rows_done + receipt.rows,
        row_errors=run.row_errors + receipt.errors,
        given_up=0,
        notes=notes,
    )
    with machine.ledger.changing(command.job) as entry:
        entry.record = replace(record, dataset=run)
        entry.put(replace(entry.task(command.task), state="success", done=1, node=command.node, receipt=receipt))
    machine.registry.count_rows(record.model, receipt.rows, command.timing)
    machine.emit(
        e.TaskCompleted(
            record.job, command.task, record.model, receipt.rows, machine.now_ms, command.node, receipt.errors
        )
    )
    machine.emit(e.JobChanged(command.job))
    return TaskResult(command.job, command.task, "success", counted=True)


def _commit(machine: MachineState, command: CommitDataset, caller: Caller) -> TaskResult:
    if (late := machine.ledger.late_result(command.job, command.task)) is not None:
        return late
    record = machine.ledger.job(command.job)
    run = _run_of(record)
    if machine.ledger.counts(command.job).ready > 1:
        raise Conflict(f"job {command.job} cannot be committed before all its splits have ended")
    with machine.ledger.changing(command.job) as entry:
        entry.record = replace(record, dataset=replace(run, report=command.report, notes={}))
        entry.put(replace(entry.task(command.task), state="success", done=1))
        entry.drop_receipts()
    machine.ledger.finish(entry, "failed" if command.error else "success", command.error[:ERROR_MAX], machine.now_ms)
    machine.emit(e.JobChanged(command.job))
    return TaskResult(command.job, command.task, "success", counted=True)


def give_up_split(machine: MachineState, job: str, error: str) -> None:
    """A task of this job, which may be of any kind, has used up its attempts."""
    record = machine.ledger.job(job)
    if record.dataset is None or record.state != "running":
        return
    run = replace(record.dataset, given_up=record.dataset.given_up + 1)
    with machine.ledger.changing(job) as entry:
        entry.record = replace(record, dataset=run)
    if run.given_up >= GIVEN_UP_MAX:
        reason = f"{run.given_up} splits in a row have failed, the last with: {error}"
        machine.ledger.finish(entry, "failed", reason[:ERROR_MAX], machine.now_ms)


def _run_of(record: JobRecord) -> DatasetRun:
    if record.dataset is None:
        raise InvalidArgument(f"job {record.job} is not a dataset job")
    return record.dataset


def _check_counts(*counts: int) -> None:
    if not all(0 <= count <= QUERIES_MAX for count in counts):
        raise InvalidArgument(f"the counts of a dataset job must be 0 to {QUERIES_MAX}, not {counts}")


HANDLERS: Final[Handlers] = {
    SubmitDataset: _submit,
    PlanDataset: _plan,
    CompleteSplit: _complete_split,
    CommitDataset: _commit,
}
