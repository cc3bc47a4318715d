# One job of the ledger with its tasks.
#
# Rule 1: A job may have a million tasks. A task costs one byte until something happens to it, and
#         no method here walks over all tasks.
# Rule 2: In jobs that were submitted under state machine version 5 or later, a task that succeeded
#         at once costs no more than that byte: the namespace has its output under a name that
#         follows from its number. Older jobs keep a record of each task that ended, as release
#         0.1.0 does.
# Rule 3: A task number never gets other rows. When a job is repartitioned, the old tasks become
#         void, and the new ones get the numbers after them.
from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from idunno.coordinator.state_machine.schema.records import Cut, JobRecord, Record, TaskRecord
from idunno.coordinator.state_machine.schema.snapshot_rows import Row, runs

TASKS_MAX: Final = 1_000_000
"""The limit of tasks per job, including void tasks."""
PART_TASKS: Final = 1_024
"""Tasks that have a record are held in parts of this many task numbers. The first change of a part
after a capture copies the part, in 10 us."""

_STATES_WEIGHT: Final = 1_000  # this many task states weigh as much as one snapshot record

READY, SUCCESS, FAILED, VOID = 0, 1, 2, 3
_STATE: Final = {READY: "ready", SUCCESS: "success", FAILED: "failed", VOID: "void"}
_CODE: Final = {name: code for code, name in _STATE.items()}


class JobState(Record, frozen=True):
    record: JobRecord
    task_queries: int = 0  # rows per task in the initial plan; 0 while planning
    tasks: tuple[TaskRecord, ...] = ()  # the tasks that have a record, in order
    # The state of each task up to the last one that ended; only of jobs that keep no record of a
    # task that succeeded at once. If the job has several rows, the first one has them.
    states: bytes = b""


class Remainder(NamedTuple):
    """The end of a job that may be repartitioned."""

    task: int  # the first task that would be replaced
    queries: int
    numbers: int  # how many task numbers are left


class JobEntry:
    __slots__ = ("captures", "cuts", "done", "errors", "failed", "parts", "record", "states", "success", "unshared")

    def __init__(self, state: JobState, captures: int = 0) -> None:
        # The capture count at creation. Any later capture refers to this object.
        self.captures = captures
        self.record = state.record
        self.plan(state.task_queries)
        self.success = self.failed = self.done = self.errors = 0
        for task in state.tasks:
            self._put_record(task)
        if state.states:
            self._put_states(state.states)

    @property
    def is_compact(self) -> bool:
        """Whether tasks that succeeded at once have no record."""
        return self.record.kept_ms > 0

    @property
    def task_queries(self) -> int:
        """As in JobState."""
        return self.cuts[0].task_queries

    @property
    def tasks(self) -> int:
        """The number of tasks, excluding void tasks."""
        if not self.record.cuts:
            return len(self.states)
        return len(self.states) - sum(cut.task - cut.void_from for cut in self.record.cuts)

    @property
    def ready(self) -> int:
        return self.tasks - self.success - self.failed

    @property
    def pending_rows(self) -> int:
        """The rows of a failed task are not pending. The last task may be smaller."""
        if (run := self.record.dataset) is not None:
            return max(0, self.ready - 1) * run.split_rows
        size = max(cut.task_queries for cut in self.cuts) if self.record.cuts else self.task_queries
        return min(self.record.queries - self.done - self.errors, self.ready * size)

    def plan(self, task_queries: int) -> None:
        """Make the tasks for the rows and cuts of the record."""
        self.cuts = (Cut(0, 0, 0, task_queries), *self.record.cuts)
        self.states = bytearray()
        # The records of tasks, by number // PART_TASKS. `unshared` has a bit for each part that is
        # not shared with a copy of this job.
        self.parts: list[dict[int, TaskRecord]] = []
        self.unshared = 0
        for cut in self.cuts:
            self._add_tasks(cut)

    def rest(self, from_task: int) -> Remainder:
        """The untouched tasks at the end of the job, from `from_task` at the earliest."""
        last_record = next((max(part) for part in reversed(self.parts) if part), -1)
        task = max(from_task, last_record + 1, len(self.states.rstrip(b"\0")), self.cuts[-1].task)
        queries = self.record.queries - self.task(task).first if task < len(self.states) else 0
        return Remainder(task, queries, TASKS_MAX - len(self.states))

    def cut(self, rest: Remainder, task_queries: int) -> None:
        cut = Cut(rest.task, len(self.states), self.record.queries - rest.queries, task_queries)
        self.record, self.cuts = msgspec.structs.replace(self.record, cuts=(*self.record.cuts, cut)), (*self.cuts, cut)
        self._add_tasks(cut)

    def task_at(self, query: int) -> int:
        """The number of the task that has this row. It is out of range if the row is."""
        cut = next(cut for cut in reversed(self.cuts) if cut.first <= query)
        return cut.task + (query - cut.first) // max(1, cut.task_queries)

    def copy(self, captures: int) -> JobEntry:
        """A copy that can be changed while a capture holds this object. The parts are shared until
        they are changed."""
        new = object.__new__(JobEntry)
        for name in self.__slots__:
            setattr(new, name, getattr(self, name))
        new.states, new.parts, new.unshared, new.captures = self.states.copy(), self.parts.copy(), 0, captures
        return new

    def task(self, number: int) -> TaskRecord:
        record = self.parts[number // PART_TASKS].get(number)
        if record is not None:
            return record
        cut = self.cuts[-1]
        if number < cut.task:
            cut = next(cut for cut in reversed(self.cuts) if cut.task <= number)
        first = cut.first + (number - cut.task) * cut.task_queries
        last = min(first + cut.task_queries, self.record.queries)
        state = self.states[number]
        return TaskRecord(number, first, last, _STATE[state], done=last - first if state == SUCCESS else 0)

    def put(self, task: TaskRecord) -> None:
        """Store the new record of a task that was ready."""
        if not self.is_compact:
            self._put_record(task)
            return
        if task.state == "success" and not task.errors and not task.attempts and task.receipt is None:
            self.states[task.task] = SUCCESS
            self.success += 1
            self.done += task.done
        else:
            self._put_record(msgspec.structs.replace(task, output=None))

    def drop_receipts(self) -> None:
        self.parts = [{number: task for number, task in part.items() if task.receipt is None} for part in self.parts]

    def task_records(self) -> Iterator[TaskRecord]:
        """The tasks that have a record, in order. Each part is sorted separately, so that no step
        takes long, even with a million tasks."""
        for part in self.parts:
            for number in sorted(part):
                yield part[number]

    def positions(self, state: int, at: int) -> Iterator[int]:
        """The numbers of the tasks in `state`, from `at` on."""
        while (at := self.states.find(state, at)) >= 0:
            yield at
            at += 1

    def compact_states(self) -> bytes:
        """As in JobState."""
        return bytes(self.states).rstrip(b"\0") if self.is_compact else b""

    def _add_tasks(self, cut: Cut) -> None:
        self.states[cut.void_from :] = bytes([VOID]) * (cut.task - cut.void_from)
        self.states += bytes(task_count(self.record.queries - cut.first, cut.task_queries))
        self.parts += [{}] * (-(-len(self.states) // PART_TASKS) - len(self.parts))

    def _put_record(self, task: TaskRecord) -> None:
        part = task.task // PART_TASKS
        if not self.unshared >> part & 1:
            self.unshared |= 1 << part
            self.parts[part] = self.parts[part].copy()
        self.parts[part][task.task] = task
        self.states[task.task] = _CODE[task.state]
        self.success += task.state == "success"
        self.failed += task.state == "failed"
        self.done += task.done
        self.errors += task.errors

    def _put_states(self, states: bytes) -> None:
        self.states[: len(states)] = states
        self.success = states.count(SUCCESS)
        ends, last = [*(cut.task for cut in self.cuts[1:]), len(states)], self.cuts[-1]
        queries = sum(
            states.count(SUCCESS, cut.task, end) * cut.task_queries for cut, end in zip(self.cuts, ends, strict=True)
        )
        if self.states[-1] == SUCCESS:  # the last task may have fewer rows than the others
            queries -= (last.first - self.record.queries) % last.task_queries
        self.done = queries - self.errors


class Totals:
    """Running totals of the unfinished jobs, so that no caller iterates over 100,000 jobs."""

    __slots__ = ("failed", "pending_rows", "ready", "success")

    def __init__(self) -> None:
        self.ready = self.success = self.failed = 0  # tasks
        self.pending_rows: dict[str, int] = {}  # model -> rows; models with 0 rows are left out

    def add(self, entry: JobEntry, sign: int) -> None:
        """Add the job to the totals (1), or take it out (-1). Each change of a job has to be made
        between the two: take it out, change it, add it again."""
        if entry.record.digest:
            return
        self.ready += sign * entry.ready
        self.success += sign * entry.success
        self.failed += sign * entry.failed
        model = entry.record.model
        left = self.pending_rows.pop(model, 0) + sign * entry.pending_rows
        if left:
            self.pending_rows[model] = left


def job_rows(jobs: list[JobEntry]) -> Iterator[Row]:
    """The jobs as rows of a snapshot."""
    for job in jobs:
        states = job.compact_states()
        for tasks, weight in runs(job.task_records(), _snapshot_weight):
            weight += len(job.record.input_blocks) + len(states) // _STATES_WEIGHT
            yield "job", JobState(job.record, job.task_queries, tasks, states), weight
            states = b""


def _snapshot_weight(task: TaskRecord) -> int:
    return 1 + len(task.attempts) + (len(task.output.blocks) if task.output is not None else 0)


def task_count(queries: int, task_queries: int) -> int:
    return -(-queries // task_queries) if task_queries else 0
