"""Runs that end after any of their tasks, against a simple model of the rows that must exist."""

from __future__ import annotations

import random
from itertools import count
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets import outcome
from idunno.jobs.datasets.guard import Guard
from idunno.jobs.datasets.inputs import Inputs, folder_of
from idunno.jobs.datasets.manifest import Manifest
from idunno.jobs.datasets.pieces import Layout, Types
from idunno.jobs.datasets.planning import Planner
from idunno.jobs.datasets.reuse import Earlier
from idunno.jobs.datasets.selection import Selection
from idunno.jobs.datasets.sizing import RowCost, RunCapacity
from idunno.jobs.datasets.spec import DatasetSpec, Receipt
from idunno.jobs.datasets.unfinished import rolled_back
from idunno.jobs.store import Entry
from idunno.worker.datasets.delta_output import wanted_parts
from tests.support.seeds import seeds

A, B, C, E = NAMES = ("d=1/a", "d=1/b", "d=1/c", "d=2/e")
FORMATS = ["parquet", "delta"]


class Row(NamedTuple):
    file: Entry
    number: int
    model: int


class Lake:
    """Tables of four rows, or texts, and their output. Each run checks what it has left."""

    def __init__(self, kind, format, names=NAMES):
        self.kind, self.format, self.clock, self.model = kind, format, count(), 1
        self.files, self.output, self.rows, self.last = {}, {}, {}, None
        self.table = set() if format == "delta" else None
        self.owed = set()  # rows that a successful run has left, and that have had no reason to go
        for name in names:
            self.put(name)

    def put(self, name):
        self.files[name] = Entry(name, 4 if self.kind == "csv" else 1, str(next(self.clock)))

    def visible(self):
        return [row for name in (self.output if self.table is None else self.table) for row in self.rows[name]]

    def run(self, only=None, *, has_receipts=True, **options):
        """`only`: the tasks that finish before the run is cancelled."""
        spec = DatasetSpec(
            model="m", input="sdfs:in/", output="sdfs:out/", format=self.format, **{"batch_size": 4} | options
        )
        if not any(map((selection := Selection(spec)).takes, self.files)):
            return
        plan = self._plan(spec)
        finished = {task: split for task, split in enumerate(plan.splits) if only is None or task in only}
        receipts = {task: self._write(split) for task, split in finished.items()}
        self.last = manifests.with_outcomes(plan.manifest, receipts if has_receipts else {})
        if only is None:
            self._commit(spec, selection)
        scored = {file.name for split in finished.values() for file in split.inputs}
        waiting = set() if only is None else self.files.keys() - scored
        leaving = {row.file for row in self.owed if self._may_go(row, spec)}  # a file is replaced whole
        self.owed -= {row for row in self.owed if row.file in leaving and row.file.name not in waiting}
        assert self.owed <= set(self.visible())
        if only is None:
            self._check_success(spec, selection)

    def _plan(self, spec):
        files = [file for name, file in sorted(self.files.items()) if Selection(spec).takes(name)]
        partitions = {folder_of(file.name): {"d": int(file.name[2])} for file in files}
        inputs = Inputs("sdfs:in/", self.kind, files, partitions, listed=set(self.files))
        draft = Manifest(
            job="j",
            input="sdfs:in",
            plan=f"{next(self.clock):016x}",
            model=str(self.model),
            options=manifests.options_of_parts(spec, self.kind, ["d: int"]),
            types=Types(),
            cost=RowCost(1e-3, 1, 1, 1),
        )
        last, earlier = (
            rolled_back(self.last or draft, spec, self.output, self.table),
            Earlier(self.output),
        )
        planner = Planner(spec, inputs, manifests.continuing(draft, last), earlier, RunCapacity(1))
        plan = planner.plan({file.name: Layout([1] * 4, [1] * 4) for file in planner.to_divide})
        Guard(spec, inputs, last, draft.model).check_losses(plan.manifest, earlier)
        return plan

    def _write(self, split):
        if split.is_copy:
            rows = [row for first, last in split.carry.ranges for row in self.rows[split.carry.part][first:last]]
        else:
            numbers = range(split.span.first, split.span.last) if split.span else range(split.inputs[0].size)
            rows = [Row(file, number, self.model) for file in split.inputs for number in numbers]
        self.rows[split.part], self.output[split.part] = rows, Entry(split.part, 9, str(next(self.clock)))
        return Receipt(self.output[split.part].version, rows=len(rows))

    def _commit(self, spec, selection):
        assert not outcome.failed_files(outcome.verified(self.last, self.output))
        obsolete = outcome.obsolete_parts(self.last, selection, delete=spec.delete)
        if self.table is None:
            for part in obsolete:
                self.output.pop(part.name, None)
        else:
            staying = replace(self.last, parts=[part for part in self.last.parts if part not in obsolete])
            self.table = set(wanted_parts(selection, self.table, staying))
        self.last = outcome.without(self.last, obsolete)

    def _may_go(self, row, spec):
        if not Selection(spec).takes(row.file.name):
            return False
        if row.file.name not in self.files:
            return spec.delete
        return spec.all or self.files[row.file.name] != row.file or not (spec.keep_history or row.model == self.model)

    def _check_success(self, spec, selection):
        covered = [row for row in self.visible() if selection.takes(row.file.name)]
        current = [row for row in covered if spec.delete or row.file.name in self.files]
        files = [file for file in self.files.values() if selection.takes(file.name)]
        wanted = [(file.name, file.version, number) for file in files for number in range(file.size)]
        assert sorted((row.file.name, row.file.version, row.number) for row in current) == sorted(wanted)
        assert spec.keep_history or all(row.model == self.model for row in current)
        self.owed.update(current)


@pytest.mark.parametrize("format", FORMATS)
@pytest.mark.parametrize("kind", ["csv", "documents"])
@pytest.mark.sampled
def test_no_row_vanishes_or_has_two_results(kind, format):
    for seed in seeds(500):
        rng, lake = random.Random(seed), Lake(kind, format)
        for _ in range(8):
            for name in NAMES:
                if (chance := rng.random()) < 0.1:
                    lake.files.pop(name, None)
                elif chance < 0.25:
                    lake.put(name)
            lake.model += rng.random() < 0.35
            lake.run(
                rng.choice([None, rng.sample(range(8), 4)]),
                batch_size=rng.choice([2, 4]),
                keep_history=rng.random() < 0.5,
                delete=rng.random() < 0.6,
                all=rng.random() < 0.1,
                where=rng.choice([(), (), (), (), ("d=1",), ("d=2",)]),
                exclude=rng.choice([(), (), (), ("a",), ("b", "c")]),
            )


@pytest.mark.parametrize("keep_history", [False, True])
def test_the_first_part_of_a_file_is_not_taken_for_all_of_it(keep_history):
    lake = Lake("csv", "parquet", [A])
    lake.run([0], batch_size=2)
    lake.run([], all=True)
    lake.model += keep_history
    lake.run(keep_history=keep_history)


@pytest.mark.parametrize("format", FORMATS)
def test_a_cancelled_cut_of_a_group_does_not_block_later_runs(format):
    lake = Lake("documents", format)
    lake.run()
    del lake.files[A]
    lake.model += 1
    lake.run([], delete=False)
    lake.run(delete=False)


def test_two_groups_of_one_name_do_not_get_the_same_successor():
    lake = Lake("documents", "delta", [A, B])
    lake.run()
    lake.put(B)
    lake.model += 1
    lake.run([0])
    lake.run(keep_history=True, all=True)


def test_a_cut_of_a_group_outside_where_is_not_published_alone():
    lake = Lake("documents", "delta")
    lake.run()
    lake.put(A)
    lake.model += 1
    lake.run([0], keep_history=True)
    lake.run(keep_history=True, where=("d=2",))


def test_history_stays_through_two_unfinished_cuts():
    lake = Lake("documents", "delta", [A, B, C])
    lake.run()
    lake.put(B)
    lake.model += 1
    lake.run([0], keep_history=True)
    del lake.files[C]
    lake.run([1], keep_history=True)
    lake.run(keep_history=True)


def test_only_one_of_two_earlier_parts_comes_back():
    lake = Lake("documents", "parquet", [A, B])
    lake.run()
    lake.put(B)
    lake.model += 1
    lake.run([0, 1], keep_history=True)
    lake.run([])
    lake.run(keep_history=True)


def test_a_part_whose_receipt_was_lost_is_not_blamed_on_another_program():
    lake = Lake("csv", "parquet", [A])
    lake.run()
    lake.run([0], has_receipts=False, all=True)
    lake.model += 1
    lake.run(keep_history=True)


def test_a_replaced_part_does_not_outlive_its_file_beside_its_successor():
    lake = Lake("csv", "parquet", [A, B])
    lake.run(batch_size=2)
    lake.model += 1
    lake.run([0])
    del lake.files[A]
    lake.run(delete=False)
    assert len(lake.visible()) == 8
