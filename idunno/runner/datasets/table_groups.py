"""Counts and scores a split of several small tables, which gives one part.

Rule 1: each table is opened and run like a split of its own. So its rows, notes and errors
        do not depend on its neighbours, and no call of the model has rows of two.
Rule 2: a table's results are held back until it has passed all checks. So it fails alone.
Rule 3: requests number the rows of the tables that could be opened and are not `left_out`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed, RowsInteract
from idunno.base.latency import TimingTotal
from idunno.inputs.common.rows import RowId
from idunno.inputs.formats import as_file
from idunno.ipc.control import RowCount, Run, Skipped, TaskResult
from idunno.jobs.datasets.notes import Notes
from idunno.jobs.datasets.pieces import Piece, Scoring, options_of
from idunno.models import options, plans, results
from idunno.models.plans import Plan, Verdict
from idunno.models.results import column_labels
from idunno.models.signature import Signature, rules_of
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.batching.rejections import is_oom
from idunno.runner.datasets.input_types import hold_to
from idunno.runner.datasets.interaction import needs_one_call
from idunno.runner.datasets.parts import PartRows, PartWriter
from idunno.runner.datasets.reading import SplitReader, notes_of
from idunno.runner.encoders.blocks import BlockEncoder
from idunno.runner.interface.model import BatchRejected, Observer, Results
from idunno.runner.jobs.task_output import OUTPUT_BYTES_MAX, TaskOutput
from idunno.runner.jobs.tasks import Task, Tasks


class Member(NamedTuple):
    """A table that could be opened."""

    position: int  # among the piece's files
    reader: SplitReader
    rows: range  # among those of the group


class TableGroup:
    """The open tables of a local copy."""

    def __init__(self, path: str, scoring: Scoring, signature: Signature) -> None:
        """Raises OSError."""
        self._readers: dict[int, SplitReader] = {}
        self._errors: dict[int, str] = {}
        offset = 0
        with open(path, "rb", buffering=0) as copy:
            for at, (name, size) in enumerate(scoring.piece.files):
                if at not in scoring.piece.left_out:
                    copy.seek(offset)
                    try:
                        self._readers[at] = _open(name, copy.read(size), scoring, signature)
                    except InvalidArgument as error:
                        self._errors[at] = str(error)
                offset += size

    def rows(self, piece: Piece) -> int:
        return sum(len(member.rows) for member in self._members(piece))

    def count(self, model: BatchedModel, scoring: Scoring) -> RowCount:
        """Raises RowsInteract."""
        policy = model.policy_for(scoring.types.verdict)
        if needs_one_call(model, policy):
            raise RowsInteract
        plan, rows = plans.encode(Plan(Verdict.of(policy))), self.rows(scoring.piece)
        return RowCount(rows, rules_of(model.signature), plan=plan, file_rows=self._file_rows(scoring.piece))

    def run(
        self, tasks: Tasks, model: BatchedModel, request: Run, scoring: Scoring, observer: Observer | None
    ) -> TaskResult:
        """Raises RowsInteract, and ModelFailed for what no single table is to blame for."""
        file_rows, members = self._file_rows(scoring.piece), self._members(scoring.piece)
        is_suspect = request.last - request.first == 1 < self.rows(scoring.piece)  # see poison_rows.py
        with TaskOutput(request.out_path, request.inline) as out:
            run = _GroupRun(tasks, model, request, scoring, observer, out)
            for member in members:
                try:
                    run.score(member)
                except (InvalidArgument, ModelFailed) as error:
                    lacks_memory = isinstance(error, BatchRejected) and is_oom(error.reason)
                    if isinstance(error, RowsInteract) or lacks_memory or is_suspect:
                        raise
                    file_rows[member.position] = str(error)
                else:
                    run.write()
            return replace(run.finish(), file_rows=file_rows)

    def _members(self, piece: Piece) -> list[Member]:
        members, first = [], 0
        for at, reader in self._readers.items():
            if at not in piece.left_out:
                members.append(Member(at, reader, range(first, first := first + reader.count())))
        return members

    def _file_rows(self, piece: Piece) -> list[int | str]:
        errors = self._errors | piece.left_out
        return [errors[at] if at in errors else self._readers[at].count() for at in range(len(piece.files))]

    def close(self) -> None:
        while self._readers:
            self._readers.popitem()[1].close()


def _open(name: str, content: bytes, scoring: Scoring, signature: Signature) -> SplitReader:
    """Raises InvalidArgument."""
    piece = replace(scoring.piece, files=[(name, len(content))], left_out={}, file_rows=[])
    with as_file(content) as path, ExitStack() as on_error:
        reader = SplitReader(path, piece, signature, options_of(scoring.spec))
        on_error.callback(reader.close)
        hold_to(reader, scoring.types, signature, scoring.spec.schema)
        on_error.pop_all()
    return reader


class _HeldTables:
    """An Encoder that keeps one file's rows of the part."""

    def __init__(self, rows: PartRows, writer: PartWriter) -> None:
        self.rows, self._writer = rows, writer
        self._tables: list[Any] = []

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any) -> Iterable[bytes]:
        self._tables.append(self.rows.table(ids, found, kept))
        self._writer.check(self._tables[-1])
        return ()

    def finish(self) -> Iterable[bytes]:
        return ()

    def release(self) -> Iterator[bytes]:
        for table in self._tables:
            yield from self._writer.add(table)


class _HeldBlocks:
    """An Encoder that keeps one file's blocks for an application's director."""

    def __init__(self, first: int, *, typed: bool) -> None:
        self._first, self._encoder = first, BlockEncoder(columnar=True, typed=typed)
        self._blocks: list[bytes] = []

    def add(self, first: int, ids: Sequence[RowId], found: Results, kept: Any) -> Iterable[bytes]:
        self._blocks += self._encoder.add(self._first + first, ids, found, kept)
        return ()

    def finish(self) -> Iterable[bytes]:
        self._blocks += self._encoder.finish()
        return ()

    def release(self) -> Iterator[bytes]:
        return iter(self._blocks)


class _GroupRun:
    """One request, with the sums over the tables that have succeeded so far."""

    def __init__(
        self,
        tasks: Tasks,
        model: BatchedModel,
        request: Run,
        scoring: Scoring,
        observer: Observer | None,
        out: TaskOutput,
    ) -> None:
        self._tasks, self._model, self._request, self._observer, self._out = tasks, model, request, observer, out
        self._verdict, self._typed = plans.decode(request.plan).verdict, options.decode(request.options).typed
        self._skipped = np.unpackbits(np.frombuffer(request.skipped.bits if request.skipped else b"", np.uint8))
        self._part: tuple[PartRows, PartWriter] | None = None
        if request.skipped is None:
            rows = PartRows(scoring, column_labels(model.signature))
            self._part = rows, PartWriter(scoring, rows)
        else:
            out.write(results.MAGIC)
        self._held: Iterable[bytes] = ()
        self._notes, self._timing = Notes(), TimingTotal()
        self._done = self._errors = 0
        self._short: list[int] = []
        self._signature: Signature | None = None

    def score(self, member: Member) -> None:
        """Run the table's rows that the request has. If it raises, they leave no trace."""
        reader, request = member.reader, self._request_for(member)
        if request.first >= request.last and member.rows:  # poison rows are being searched elsewhere
            return
        held = self._encoder_for(member)
        task = Task(self._tasks, self._model, request, reader, self._observer)
        ran = task.run(held)
        for sentence in notes_of(reader):
            task.notes.add(sentence)
        if isinstance(held, _HeldTables):
            task.notes.extend(held.rows.notes.counted())
            held.rows.check_some_fit(reader.count())
        self._held = held.release()
        self._notes.extend(task.notes.counted())
        self._timing.add(ran.timing)
        self._done, self._errors = self._done + ran.done, self._errors + ran.errors
        self._short += (member.rows.start + row for row in ran.short)
        if ran.signature is not None:  # the next tables need not find that out again
            self._signature, self._verdict = ran.signature, Verdict.of(ran.signature.batching)

    def write(self) -> None:
        """Add the rows of the last table that was scored to the output."""
        for content in self._held:
            self._out.write(content)

    def finish(self) -> TaskResult:
        out = self._out
        for content in self._part[1].finish(self._notes) if self._part else ():
            out.write(content)
        timing = self._timing.record()
        ran = TaskResult(self._done, self._errors, out.size, timing, self._signature, self._short, out.content)
        return replace(ran, notes=self._notes.counted())

    def _encoder_for(self, member: Member) -> _HeldTables | _HeldBlocks:
        if self._part is None:
            return _HeldBlocks(member.rows.start, typed=self._typed)
        rows, writer = self._part
        return _HeldTables(rows.of_file(member.reader.piece.files[0][0]), writer)

    def _request_for(self, member: Member) -> Run:
        """The request in the table's own row numbers. Its task writes no file."""
        request, rows, skipped = self._request, member.rows, self._request.skipped
        if skipped is not None:  # its bits begin at the group's first row
            bits = self._skipped[rows.start : rows.stop]
            skipped = Skipped(0, np.packbits(bits).tobytes() if bits.any() else b"")
        return replace(
            request,
            first=min(max(request.first - rows.start, 0), len(rows)),
            last=max(min(request.last - rows.start, len(rows)), 0),
            bad={row - rows.start: error for row, error in request.bad.items() if row in rows},
            inline=OUTPUT_BYTES_MAX,
            plan=plans.encode(replace(member.reader.plan(), verdict=self._verdict)),
            skipped=skipped,
        )
