# The jobs and their tasks.
#
# Rule 1: The states of a task are ready -> success | failed | void. Those of a job are planning ->
#         running -> success | failed | cancelled. A "waiting" task is a ready task with a lease.
#         Leases are soft state of the scheduler, and are not here.
# Rule 2: A task counts once: its first completion makes the result, and later ones change nothing.
#         A failed attempt counts only if it names how many attempts had ended before it.
# Rule 3: A job may have a million tasks, so no method here walks over all of them (job_tasks.py).
# Rule 4: Every method either raises and has changed nothing, or has done all of it.
# Rule 5: A durable request is a job with one task from the start. No worker gets a lease for it
#         (features/durable/service.py), so it is not among the `unfinished` jobs.
from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Set
from contextlib import contextmanager
from heapq import merge
from itertools import chain, count, islice
from typing import Final

import msgspec

from idunno.base.errors import Conflict, Exhausted, InvalidArgument, NotFound
from idunno.base.ids import check_label
from idunno.base.text import NOTE_CHARACTERS_MAX
from idunno.coordinator.state_machine.schema.commands import (
    CompleteTask,
    CutJob,
    FailAttempt,
    PlanJob,
    SubmitJob,
    SubmitRequest,
)
from idunno.coordinator.state_machine.schema.names import check_request, input_name
from idunno.coordinator.state_machine.schema.records import (
    RULES_CHARACTERS_MAX,
    Attempt,
    Cut,
    JobRecord,
    ModelRecord,
    Output,
    Record,
    TaskRecord,
    VersionRecord,
    not_after,
    versions_of,
)
from idunno.coordinator.state_machine.schema.results import Done, JobResult, TaskResult
from idunno.coordinator.state_machine.schema.snapshot_rows import Row
from idunno.coordinator.state_machine.state.attempts import are_used_up
from idunno.coordinator.state_machine.state.job_tasks import (
    FAILED,
    READY,
    SUCCESS,
    TASKS_MAX,
    VOID,
    JobEntry,
    JobState,
    Remainder,
    Totals,
    job_rows,
    task_count,
)
from idunno.jobs.error_limit import errors_allowed, excess
from idunno.jobs.pipeline import Pipeline

JOBS_MAX: Final = 100_000
"""The limit for all jobs. Finished jobs count until they are forgotten."""
REQUESTS_MAX: Final = JOBS_MAX // 2
"""The limit for durable requests, which leaves room for other jobs."""
CUTS_MAX: Final = 32  # repartitionings per job
QUERIES_MAX: Final = 10**12
KIND_CHARACTERS_MAX: Final = 64
ERROR_MAX: Final = 1_000  # characters kept of an attempt's error
KEPT_MS: Final = 30 * 86_400_000
"""How long a finished job is kept by default, from state machine version 5 on."""
REQUEST_KEPT_MS: Final = 86_400_000
PLANNING: Final = -1  # the task number that stands for counting a job's rows

FINISHED: Final = ("success", "failed", "cancelled")


class Counts(msgspec.Struct, frozen=True):
    """Tasks by state, and processed rows: `done` with an output, `errors` with a row error."""

    tasks: int = 0
    ready: int = 0
    success: int = 0
    failed: int = 0
    done: int = 0
    errors: int = 0


class LedgerState(Record, frozen=True):
    jobs: tuple[JobState, ...] = ()  # in the order in which they were submitted
    kept_ms: int = 0  # of new jobs; 0: KEPT_MS. Written from state machine version 7 on


class Ledger:
    def __init__(self, state: LedgerState | None = None) -> None:
        jobs = state.jobs if state is not None else ()
        self._jobs = {job.record.job: JobEntry(job) for job in jobs}
        # client -> jobs, in the order in which they were submitted
        self._by_client = self._index_clients()
        self._captures = 0
        self.kept_ms = (state is not None and state.kept_ms) or KEPT_MS
        self._unfinished: dict[str, None] = {}
        self._requests: dict[str, None] = {}  # all durable requests, in their order
        self._open_requests: dict[str, dict[str, None]] = {}  # by model or application
        for name, job in self._jobs.items():
            if job.record.digest:
                self._index_request(job.record)
            elif job.record.state not in FINISHED:
                self._unfinished[name] = None
        self._totals = Totals()
        # How many unfinished jobs each version of a model has.
        self._jobs_per_version: Counter[tuple[str, int]] = Counter()
        for name in self._unfinished:
            self._totals.add(self._jobs[name], 1)
            self._jobs_per_version.update(versions_of(self._jobs[name].record))

    def _index_clients(self) -> dict[str, dict[str, None]]:
        by_client: dict[str, dict[str, None]] = {}
        for name, job in self._jobs.items():
            by_client.setdefault(job.record.client, {})[name] = None
        return by_client

    def _settings(self) -> LedgerState:
        return LedgerState(kept_ms=0 if self.kept_ms == KEPT_MS else self.kept_ms)

    def capture(self) -> Iterator[Row]:
        """The current state as rows for a snapshot."""
        self._captures += 1
        return chain([("ledger", self._settings(), 1)], job_rows(list(self._jobs.values())))

    def _writable(self, job: str) -> JobEntry:
        """The job, copied first if a snapshot in progress refers to it."""
        entry = self._job(job)
        if entry.captures != self._captures:
            entry = self._jobs[job] = entry.copy(self._captures)
        return entry

    # -- reading -----------------------------------------------------------------------------------

    def find(self, job: str) -> JobRecord | None:
        entry = self._jobs.get(job)
        return entry.record if entry is not None else None

    def job(self, job: str) -> JobRecord:
        """Raises NotFound."""
        return self._job(job).record

    def jobs(self) -> Iterator[JobRecord]:
        """All jobs, in the order in which they were submitted. Do not hold the iterator across
        awaits."""
        return (job.record for job in self._jobs.values())

    def newest(self, limit: int, client: str | None = None) -> list[str]:
        """The newest jobs of all clients or of one, at most `limit`, the oldest of them first.
        O(limit)."""
        names = self._jobs if client is None else self._by_client.get(client, {})
        return list(islice(reversed(names), limit))[::-1]

    def listed(self, limit: int, client: str | None = None) -> list[str]:
        """As `newest`, but durable requests take at most half of the list: one day's requests would
        hide all other jobs."""
        names = self._jobs if client is None else self._by_client.get(client, {})
        requests = count()
        shown = (job for job in reversed(names) if job not in self._requests or next(requests) < limit // 2)
        return list(islice(shown, limit))[::-1]

    def unfinished(self) -> Iterator[JobRecord]:
        """The jobs in planning or running, in the order in which they were submitted. Do not hold
        the iterator across awaits."""
        return (self._jobs[job].record for job in self._unfinished)

    def open_requests(self, limit: int) -> Iterator[JobRecord]:
        """For each model and application the oldest durable requests without a response, at most
        `limit`. Do not hold the iterator across awaits."""
        return (self._jobs[job].record for jobs in self._open_requests.values() for job in islice(jobs, limit))

    def counts(self, job: str) -> Counts:
        entry = self._job(job)
        return Counts(entry.tasks, entry.ready, entry.success, entry.failed, entry.done, entry.errors)

    def unfinished_tasks(self) -> Counts:
        """The counts of all unfinished jobs together. O(1)."""
        t = self._totals
        return Counts(t.ready + t.success + t.failed, t.ready, t.success, t.failed)

    def pending_rows(self, model: str) -> int:
        """How many rows of the model's unfinished jobs are not processed yet. O(1)."""
        return self._totals.pending_rows.get(model, 0)

    def pending_models(self) -> Set[str]:
        """The models that have `pending_rows`. O(1)."""
        return self._totals.pending_rows.keys()

    def needs(self, model: str, version: int) -> bool:
        """Whether an unfinished job belongs to that version of the model. O(1)."""
        return (model, version) in self._jobs_per_version

    def task_queries(self, job: str) -> int:
        """The number of rows in each task of the plan (the last may have fewer); 0 while
        planning."""
        return self._job(job).task_queries

    def last_cut(self, job: str) -> Cut:
        """The plan, if the job was not repartitioned."""
        return self._job(job).cuts[-1]

    def rest(self, job: str, from_task: int) -> Remainder:
        """What a cut from that task on would replace. Scans one byte per task, in C."""
        return self._job(job).rest(from_task)

    def task_numbers(self, job: str) -> int:
        """How many task numbers are in use, including void tasks."""
        return len(self._job(job).states)

    def task_at(self, job: str, query: int) -> int:
        return self._job(job).task_at(query)

    def task(self, job: str, task: int) -> TaskRecord:
        """Raises NotFound."""
        entry = self._job(job)
        if not 0 <= task < len(entry.states):
            raise NotFound(f"job {job} has {len(entry.states)} tasks, but no task {task}")
        return entry.task(task)

    def tasks(self, job: str) -> Iterator[TaskRecord]:
        """All tasks in order. Do not hold the iterator across awaits."""
        entry = self._job(job)
        return (entry.task(number) for number, state in enumerate(entry.states) if state != VOID)

    def next_ready(self, job: str, after: int = -1) -> int:
        """The lowest ready task above `after`; -1: there is none. This searches one byte for each
        task, in C. Raises NotFound."""
        entry = self._job(job)
        return entry.states.find(READY, after + 1) if entry.record.state == "running" else -1

    def ended(self, job: str, first: int = 0) -> Iterator[TaskRecord]:
        """The tasks from number `first` on that succeeded or failed, in order. This searches one
        byte for each task twice, in C. Do not hold the iterator across awaits. Raises NotFound."""
        entry = self._job(job)
        numbers = merge(entry.positions(SUCCESS, first), entry.positions(FAILED, first))
        return map(entry.task, () if entry.record.discarded else numbers)

    def _job(self, job: str) -> JobEntry:
        entry = self._jobs.get(job)
        if entry is None:
            raise NotFound(f"there is no job {job[:80]!r}; see `idunno jobs`")
        return entry

    def set_time_back(self, to_ms: int) -> None:
        """State machine time is set back to `to_ms`."""
        for name, job in list(self._jobs.items()):
            if max(job.record.submitted_ms, job.record.finished_ms) > to_ms:
                entry = self._writable(name)
                entry.record = not_after(entry.record, to_ms)

    # -- life of a job -----------------------------------------------------------------------------

    def retried_submit(self, command: SubmitJob, client: str) -> JobResult | None:
        """The job that an earlier attempt of this submit created, if any. Raises Conflict if the id
        belongs to another job."""
        old = self.find(command.job)
        if old is None:
            return None
        name = old.application.name if old.application else old.model
        same = (old.client, name, old.input_name, old.input_version, old.options)
        if same != (client, command.model, command.input_name, command.input_version, command.options):
            raise Conflict(f"there is another job {command.job} already; a new job needs a new id")
        return JobResult(old.job, old.state, changed=False)

    def submit(
        self,
        command: SubmitJob,
        client: str,
        model: ModelRecord,
        source: VersionRecord,
        now_ms: int,
        kept_ms: int,
        application: Pipeline | None = None,
    ) -> JobResult:
        """Add a new job. Call `retried_submit` first. `kept_ms`: as in JobRecord."""
        check_label("job", command.job)
        if not 0 <= command.batch_size <= 1_000_000:
            raise InvalidArgument(
                f"the batch size is {command.batch_size}: it must be 1 to 1000000, or 0 to have it chosen"
            )
        if not 1 <= len(command.input_kind) <= KIND_CHARACTERS_MAX:
            raise InvalidArgument(f"{command.input_kind[:80]!r} is not a kind of input")
        errors_allowed(command.max_errors or 0, 0)
        record = JobRecord(
            job=command.job,
            client=client,
            model=model.model,
            application=application,
            model_version=model.version,
            input_name=command.input_name,
            input_version=command.input_version,
            input_size=source.size,
            input_kind=command.input_kind,
            input_blocks=source.blocks,
            input_small=source.small,
            batch_size=command.batch_size or model.batch_size,
            state="planning",
            submitted_ms=now_ms,
            kept_ms=kept_ms,
            drops_input=command.drops_input,
            max_errors=command.max_errors,
            options=command.options,
        )
        return self.add(record)

    def add(self, record: JobRecord) -> JobResult:
        """Add a job that is to be planned. Raises Exhausted."""
        self._check_capacity()
        self._jobs[record.job] = JobEntry(JobState(record), self._captures)
        self._unfinished[record.job] = None
        self._jobs_per_version.update(versions_of(record))
        self._by_client.setdefault(record.client, {})[record.job] = None
        return JobResult(record.job, "planning")

    @contextmanager
    def changing(self, job: str) -> Iterator[JobEntry]:
        """An unfinished job, for a change that cannot fail."""
        entry = self._writable(job)
        self._totals.add(entry, -1)
        yield entry
        self._totals.add(entry, 1)

    def update(self, job: str, **fields: object) -> None:
        """Set fields on which no index or total depends."""
        entry = self._writable(job)
        entry.record = msgspec.structs.replace(entry.record, **fields)

    def retried_request(self, command: SubmitRequest, client: str) -> JobResult | None:
        """As `retried_submit`, for a durable request."""
        old = self.find(command.job)
        if old is None:
            return None
        if (old.client, old.digest, old.options) != (client, command.digest, command.options):
            raise Conflict(f"this key was used for another request, job {command.job}: a new request needs a new key")
        return JobResult(old.job, old.state, changed=False)

    def submit_request(self, command: SubmitRequest, client: str, source: VersionRecord, now_ms: int) -> JobResult:
        """Add a durable request. Call `retried_request` first."""
        check_label("job", command.job)
        check_request("input", command.digest)
        if len(command.input_kind) > KIND_CHARACTERS_MAX:
            raise InvalidArgument(f"{command.input_kind[:80]!r} is not a kind of input")
        if len(self._requests) >= REQUESTS_MAX:
            raise Exhausted(
                f"there are {REQUESTS_MAX} durable requests, which is the limit: each is forgotten a day after its "
                "answer, or by `idunno forget JOB`"
            )
        self._check_capacity()
        last = next(reversed(self._requests), None)
        record = JobRecord(
            job=command.job,
            client=client,
            model=command.name,
            model_version=0,
            input_name=input_name(command.job),
            input_version=command.input_version,
            input_size=source.size,
            input_kind=command.input_kind,
            input_blocks=source.blocks,
            input_small=source.small,
            batch_size=1,
            state="running",
            submitted_ms=now_ms,
            queries=1,
            kept_ms=REQUEST_KEPT_MS,
            digest=command.digest,
            options=command.options,
            number=self.job(last).number + 1 if last is not None else 0,
        )
        entry = self._jobs[command.job] = JobEntry(JobState(record), self._captures)
        entry.plan(1)
        self._index_request(record)
        self._by_client.setdefault(client, {})[command.job] = None
        return JobResult(command.job, "running")

    def _index_request(self, record: JobRecord) -> None:
        self._requests[record.job] = None
        if record.state not in FINISHED:
            self._open_requests.setdefault(record.model, {})[record.job] = None

    def _check_capacity(self) -> None:
        if len(self._jobs) >= JOBS_MAX:
            raise Exhausted(
                f"there are {JOBS_MAX} jobs, which is the limit; `idunno forget JOB` removes a finished one"
            )

    def plan(self, command: PlanJob, now_ms: int) -> JobResult:
        """Cut the job into tasks. Only the first plan counts. A plan for a job that is planned,
        cancelled or gone changes nothing."""
        entry = self._jobs.get(command.job)
        if entry is None or entry.record.state != "planning":
            return JobResult(command.job, entry.record.state if entry is not None else "", changed=False)
        if not 0 <= command.queries <= QUERIES_MAX or not 1 <= command.task_queries <= QUERIES_MAX:
            raise InvalidArgument(f"{command.queries} queries cannot be planned in tasks of {command.task_queries}")
        tasks = task_count(command.queries, command.task_queries)
        if tasks > TASKS_MAX:
            least = -(-command.queries // TASKS_MAX)
            raise InvalidArgument(
                f"job {command.job} would have {tasks} tasks, at most {TASKS_MAX}: at least {least} queries a task"
            )
        entry = self._writable(command.job)
        entry.record = msgspec.structs.replace(
            entry.record,
            state="running",
            queries=command.queries,
            rules=command.rules[:RULES_CHARACTERS_MAX],
            note=command.note[:NOTE_CHARACTERS_MAX],
            call_us=max(0, command.call_us),
            plan=command.plan,
            whole=command.whole,
        )
        entry.plan(command.task_queries)
        self._totals.add(entry, 1)  # while the job was in planning, it had nothing to count
        self._finish_if_done(entry, now_ms)
        return JobResult(command.job, entry.record.state)

    def cut(self, command: CutJob) -> Done:
        """Repartition the rest of a running job. Nothing changes if it was cut meanwhile, or if
        nothing is left. Jobs in the form of release 0.1.0 cannot keep void tasks."""
        entry = self._jobs.get(command.job)
        if entry is None or entry.record.state != "running" or entry.record.digest or not entry.is_compact:
            return Done(changed=False)
        rest, size = entry.rest(command.from_task), command.task_queries
        if command.cuts != len(entry.record.cuts) or not rest.queries:
            return Done(changed=False)
        if not 1 <= size <= QUERIES_MAX or task_count(rest.queries, size) > rest.numbers or command.cuts >= CUTS_MAX:
            raise InvalidArgument(
                f"{rest.queries} queries of job {command.job} cannot be cut into tasks of {size}: a job has at most "
                f"{TASKS_MAX} tasks and {CUTS_MAX} cuts"
            )
        with self.changing(command.job) as entry:
            entry.cut(rest, size)
        return Done()

    def cancel(self, job: str, by: str, now_ms: int) -> JobResult:
        """Cancel the job. Idempotent; a job that has finished stays as it is."""
        entry = self._job(job)
        if entry.record.state in FINISHED:
            return JobResult(job, entry.record.state, changed=False)
        self.finish(self._writable(job), "cancelled", f"cancelled by {by}", now_ms)
        return JobResult(job, "cancelled")

    def transfer(self, finished: list[str], client: str) -> None:
        for entry in map(self._writable, finished):
            entry.record = msgspec.structs.replace(entry.record, client=client)
        self._by_client = self._index_clients()

    def forget(self, job: str) -> JobRecord:
        """Remove a finished job. The caller must remove its files. Raises NotFound, Conflict."""
        record = self.job(job)
        if record.state not in FINISHED:
            raise Conflict(f"job {job} is {record.state}; cancel it first: `idunno cancel {job}`")
        del self._jobs[job]
        self._requests.pop(job, None)
        of_client = self._by_client[record.client]
        del of_client[job]
        if not of_client:
            del self._by_client[record.client]
        return record

    # -- tasks -------------------------------------------------------------------------------------

    def late_result(self, job: str, task: int) -> TaskResult | None:
        """The result for a report on that task that comes too late; None if it is in time. Raises
        NotFound if there is no such task."""
        entry = self._jobs.get(job)
        if entry is None:
            return TaskResult(job, task, "", counted=False, why="the job was forgotten")
        if entry.record.state == "cancelled":
            return TaskResult(job, task, "", counted=False, why=f"the job was {entry.record.reason}")
        if entry.record.discarded or (entry.record.dataset is not None and entry.record.state == "failed"):
            return TaskResult(job, task, "", counted=False, why="the job has failed")
        if entry.record.state == "planning":
            return TaskResult(job, task, "", counted=False, why="the job is not planned yet")
        current = self.task(job, task)
        if current.state == "ready":
            return None
        return TaskResult(
            job,
            task,
            current.state,
            counted=False,
            duplicate=current.state == "success",
            why=f"the task is {current.state}",
        )

    def check_completion(self, command: CompleteTask) -> None:
        """Raises InvalidArgument unless the counts cover every row of the task."""
        task = self.task(command.job, command.task)
        queries = task.last - task.first
        if command.done < 0 or command.errors < 0 or command.done + command.errors != queries:
            raise InvalidArgument(
                f"task {command.task} of job {command.job} has {queries} queries; {command.done} "
                f"outputs and {command.errors} errors do not answer each query once"
            )
        if command.timing.count > queries:
            raise InvalidArgument(
                f"task {command.task} of job {command.job} times {command.timing.count} of {queries} queries"
            )

    def complete(self, command: CompleteTask, output: Output, now_ms: int) -> TaskResult:
        """Store the result of the task. Call `late_result` and `check_completion` first."""
        entry = self._writable(command.job)
        task = msgspec.structs.replace(
            entry.task(command.task),
            state="success",
            output=output,
            done=command.done,
            errors=command.errors,
            node=command.node,
        )
        self._put(entry, task, now_ms)
        return TaskResult(command.job, command.task, "success", counted=True)

    def fail_attempt(self, command: FailAttempt, now_ms: int) -> TaskResult:
        """An attempt ended without a result. If it was fatal or the last one allowed, the task (or
        the planning) fails."""
        if command.task == PLANNING:
            return self._fail_planning(command, now_ms)
        late = self.late_result(command.job, command.task)
        if late is not None:
            return late
        entry = self._writable(command.job)
        task = entry.task(command.task)
        if command.attempt != len(task.attempts):
            why = f"{len(task.attempts)} attempts have ended, but this was number {command.attempt}"
            return TaskResult(command.job, command.task, task.state, counted=False, why=why)
        if command.ends_job:
            entry.record = msgspec.structs.replace(entry.record, discarded=True)
            self.finish(entry, "failed", command.error[:ERROR_MAX], now_ms)
            return TaskResult(command.job, command.task, "failed", counted=True)
        attempts = (*task.attempts, _attempt(command))
        is_final = command.fatal or are_used_up(attempts, entry.record)
        self._put(
            entry, msgspec.structs.replace(task, attempts=attempts, state="failed" if is_final else "ready"), now_ms
        )
        return TaskResult(command.job, command.task, "failed" if is_final else "ready", counted=True)

    def _fail_planning(self, command: FailAttempt, now_ms: int) -> TaskResult:
        entry = self._jobs.get(command.job)
        if entry is None or entry.record.state != "planning":
            why = f"the job is {entry.record.state}" if entry is not None else "the job was forgotten"
            return TaskResult(command.job, PLANNING, "", counted=False, why=why)
        if command.attempt != len(entry.record.plan_attempts):
            why = f"{len(entry.record.plan_attempts)} attempts have ended, but this was number {command.attempt}"
            return TaskResult(command.job, PLANNING, "ready", counted=False, why=why)
        attempts = (*entry.record.plan_attempts, _attempt(command))
        entry = self._writable(command.job)
        entry.record = msgspec.structs.replace(entry.record, plan_attempts=attempts)
        if not command.fatal and not are_used_up(attempts, entry.record):
            return TaskResult(command.job, PLANNING, "ready", counted=True)
        what = "its input could not be read: " if entry.record.dataset is None else ""
        self.finish(entry, "failed", what + attempts[-1].error, now_ms)
        return TaskResult(command.job, PLANNING, "failed", counted=True)

    def _put(self, entry: JobEntry, task: TaskRecord, now_ms: int) -> None:
        self._totals.add(entry, -1)
        entry.put(task)
        self._totals.add(entry, 1)
        self._finish_if_done(entry, now_ms)

    def _finish_if_done(self, entry: JobEntry, now_ms: int) -> None:
        if entry.ready:
            return
        if entry.failed:
            first = entry.task(entry.states.find(FAILED))
            reason = f"{entry.failed} of {entry.tasks} tasks failed: {first.attempts[-1].error}"
        else:
            limit = entry.record.max_errors
            reason = limit and excess(limit, entry.errors, entry.record.queries)
        self.finish(entry, "failed" if reason else "success", reason, now_ms)

    def finish(self, entry: JobEntry, state: str, reason: str, now_ms: int) -> None:
        entry.record = msgspec.structs.replace(entry.record, state=state, reason=reason, finished_ms=now_ms, plan=b"")
        if entry.record.digest:
            del self._open_requests[entry.record.model][entry.record.job]
            if not self._open_requests[entry.record.model]:
                del self._open_requests[entry.record.model]
            return
        del self._unfinished[entry.record.job]
        for version in versions_of(entry.record):
            self._jobs_per_version[version] -= 1
            if not self._jobs_per_version[version]:
                del self._jobs_per_version[version]
        self._totals.add(entry, -1)


def _attempt(command: FailAttempt) -> Attempt:
    cause = command.cause and command.cause.shortened(ERROR_MAX)
    return Attempt(command.node, command.error[:ERROR_MAX] or "no reason given", cause)
