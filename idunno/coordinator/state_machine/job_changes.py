# Command handlers for jobs, datasets and durable requests. The rules of machine.py apply.
from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from idunno.base.errors import Conflict, InvalidArgument
from idunno.base.ids import check_label
from idunno.base.latency import check_timing
from idunno.coordinator.state_machine import job_targets
from idunno.coordinator.state_machine.machine_state import Caller, Handlers, MachineState, stored_blocks
from idunno.coordinator.state_machine.schema import commands as c
from idunno.coordinator.state_machine.schema import effects as e
from idunno.coordinator.state_machine.schema.commands import REPEATED_AS, PlanJob, SubmitJob
from idunno.coordinator.state_machine.schema.dataset_commands import (
    CommitDataset,
    CompleteSplit,
    PlanDataset,
    SubmitDataset,
)
from idunno.coordinator.state_machine.schema.names import input_name, job_directory, output_name
from idunno.coordinator.state_machine.schema.records import DATASET, DatasetRun, JobRecord, Output, held_input
from idunno.coordinator.state_machine.schema.results import Done, JobResult, TaskResult
from idunno.coordinator.state_machine.schema.retention_commands import RetainJob, RetainJobs, checked_retention
from idunno.coordinator.state_machine.schema.team_commands import USER
from idunno.coordinator.state_machine.state.block_checks import check_blocks, small_block
from idunno.coordinator.state_machine.state.ledger import ERROR_MAX, FINISHED, QUERIES_MAX
from idunno.jobs.datasets.notes import has_room

GIVEN_UP_MAX: Final = 100
"""A run ends when so many splits in a row have used up their attempts. With a store that is down,
it would go on for days."""


def _submit_job(machine: MachineState, command: c.SubmitJob, caller: Caller) -> msgspec.Struct:
    if (earlier := machine.ledger.retried_submit(command, caller.actor.name)) is not None:
        return earlier
    kind, job = c.REPEATED_AS[c.SubmitJob], command.job
    if machine.recent.has(kind, job, caller.actor.name, job):
        # A late copy of the request: the job ran, and was forgotten since.
        return JobResult(job, "", changed=False)
    model, pipeline = job_targets.resolve(machine, command.model, is_application=command.application)
    source = machine.namespace.version(command.input_name, command.input_version)
    kept_ms = machine.kept_ms_of(command.kept_ms)
    done = machine.ledger.submit(command, caller.actor.name, model, source, machine.now_ms, kept_ms, pipeline)
    machine.references.add(stored_blocks(source), (USER, caller.actor.name))
    return machine.emit_if(done, e.JobChanged(command.job))


def _submit_request(machine: MachineState, command: c.SubmitRequest, caller: Caller) -> msgspec.Struct:
    if (earlier := machine.ledger.retried_request(command, caller.actor.name)) is not None:
        return earlier
    if machine.applications.find(command.name) is None:
        machine.registry.get(command.name)
    source = machine.namespace.version(input_name(command.job), command.input_version)
    done = machine.ledger.submit_request(command, caller.actor.name, source, machine.now_ms)
    machine.references.add(stored_blocks(source), (USER, caller.actor.name))
    return machine.emit_if(done, e.JobChanged(command.job))


def _plan_job(machine: MachineState, command: c.PlanJob, caller: Caller) -> msgspec.Struct:
    done = machine.ledger.plan(command, machine.now_ms)
    if done.state == "success":  # it has no rows
        drop_input(machine, command.job)
    return machine.emit_if(done, e.JobChanged(command.job))


def _cut_job(machine: MachineState, command: c.CutJob, caller: Caller) -> Done:
    return machine.emit_if(machine.ledger.cut(command), e.JobChanged(command.job))


def _complete_task(machine: MachineState, command: c.CompleteTask, caller: Caller) -> msgspec.Struct:
    name = output_name(command.job, command.task)
    put = machine.namespace.open_put(command.put)
    late = machine.ledger.late_result(command.job, command.task)
    if late is not None:
        if put is not None and put.name == name:
            # The blocks of an unwanted result need not stay pinned.
            machine.namespace.abort(command.put)
        return late
    machine.ledger.check_completion(command)
    check_timing(command.timing)
    if command.put:
        if put is None or put.name != name:
            raise Conflict(f"put {command.put[:128]} of {name} is not open: it was aborted, or never begun")
        check_blocks(command.blocks, command.size)
        blocks, small = command.blocks, False
    else:
        block = small_block(command.content)
        if block.size != command.size:
            raise InvalidArgument(f"output of {command.size} bytes comes with {block.size} bytes of content")
        blocks, small = (block,), True
        machine.emit(e.KeepSmall(block.block, command.content))
    job = machine.ledger.job(command.job)
    machine.namespace.abort(command.put)
    made = machine.namespace.add(name, command.size, blocks, job.client, command.put, machine.now_ms, small=small)
    machine.references.add(() if small else blocks, (USER, job.client))
    done = machine.ledger.complete(command, Output(name, command.size, blocks, small), machine.now_ms)
    machine.emit(e.VersionMade(name, made.version, blocks))
    if machine.ledger.job(job.job).state == "success":
        drop_input(machine, job.job)
    if not job.digest:  # a durable request counts as other requests do
        queries = command.done + command.errors
        machine.registry.count_rows(job.model, queries, command.timing)
        machine.emit(
            e.TaskCompleted(job.job, command.task, job.model, queries, machine.now_ms, command.node, command.errors)
        )
    machine.emit(e.JobChanged(command.job))
    return done


def _fail_attempt(machine: MachineState, command: c.FailAttempt, caller: Caller) -> msgspec.Struct:
    done = machine.ledger.fail_attempt(command, machine.now_ms)
    if done.counted:
        if done.state == "failed" and not command.fatal:
            give_up_split(machine, command.job, command.error)
        machine.emit(e.JobChanged(command.job) if command.ends_job else e.JobChanged(command.job, command.task))
    return done


def _cancel_job(machine: MachineState, command: c.CancelJob, caller: Caller) -> msgspec.Struct:
    return machine.emit_if(
        machine.ledger.cancel(command.job, caller.actor.name, machine.now_ms), e.JobChanged(command.job)
    )


def _forget_job(machine: MachineState, command: c.ForgetJob, caller: Caller) -> Done:
    def forget() -> Done:
        job = _drop_job(machine, command.job)
        machine.recent.add(c.REPEATED_AS[c.SubmitJob], command.job, job.client, command.job)
        machine.remove_files(machine.namespace.below(job_directory(command.job)))
        return Done()

    return machine.once(command, command.job, caller, forget)


def _expire_job(machine: MachineState, command: c.ExpireJob, caller: Caller) -> Done:
    """Unlike `_forget_job`, this remembers no request id: no retry arrives a month later, and
    thousands of ids would evict those that matter."""
    job = machine.ledger.find(command.job)
    if job is not None:
        if job.state not in FINISHED or not job.kept_ms:
            return Done(changed=False)
        _drop_job(machine, command.job)
    names, _ = machine.namespace.names(job_directory(command.job), "", command.files)
    old = [name for name in names if machine.namespace.history(name)[-1].created_ms <= command.until_ms]
    machine.remove_files(old)
    return Done(changed=job is not None or bool(old))


def _drop_job(machine: MachineState, name: str) -> JobRecord:
    """Forget a finished job, but not its files."""
    job = machine.ledger.forget(name)
    machine.references.remove(() if job.input_small else held_input(job), (USER, job.client))
    machine.emit(e.JobChanged(name))
    machine.namespace.abort_below(job_directory(name))
    return job


# -- retention -------------------------------------------------------------------------------------


def drop_input(machine: MachineState, job: str) -> None:
    """Release the input of a finished job, unless it is still read, and remove its upload. Files
    and other jobs with the same blocks have references of their own."""
    record = machine.ledger.job(job)
    if record.drops_input and not record.input_dropped:
        machine.ledger.update(job, input_dropped=True)
        machine.references.remove(() if record.input_small else record.input_blocks, (USER, record.client))
        machine.remove_files([input_name(job)])


def _retain_jobs(machine: MachineState, command: RetainJobs, caller: Caller) -> Done:
    def retain() -> Done:
        done = Done(changed=machine.ledger.kept_ms != checked_retention(command.kept_ms))
        machine.ledger.kept_ms = command.kept_ms
        return done

    return machine.once(command, "", caller, retain)


def _retain_job(machine: MachineState, command: RetainJob, caller: Caller) -> Done:
    def retain() -> Done:
        record = machine.ledger.job(command.job)
        if not record.kept_ms:  # that also selects the form of its tasks (job_tasks.py)
            raise Conflict(f"job {record.job} is from release 0.1.0, and stays until `idunno forget {record.job}`")
        machine.ledger.update(record.job, kept_ms=checked_retention(command.kept_ms))
        return Done(changed=record.kept_ms != command.kept_ms)

    return machine.once(command, command.job, caller, retain)


def _submit_dataset(machine: MachineState, command: SubmitDataset, caller: Caller) -> JobResult:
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


def _plan_dataset(machine: MachineState, command: PlanDataset, caller: Caller) -> JobResult:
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


def _commit_dataset(machine: MachineState, command: CommitDataset, caller: Caller) -> TaskResult:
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
    SubmitDataset: _submit_dataset,
    PlanDataset: _plan_dataset,
    CompleteSplit: _complete_split,
    CommitDataset: _commit_dataset,
    c.SubmitJob: _submit_job,
    c.SubmitRequest: _submit_request,
    c.PlanJob: _plan_job,
    c.CutJob: _cut_job,
    c.CompleteTask: _complete_task,
    c.FailAttempt: _fail_attempt,
    c.CancelJob: _cancel_job,
    c.ForgetJob: _forget_job,
    c.ExpireJob: _expire_job,
    RetainJobs: _retain_jobs,
    RetainJob: _retain_job,
}
