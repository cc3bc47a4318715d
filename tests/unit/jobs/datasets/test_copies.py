"""Plans in which a part takes rows of an earlier one, and runs that end before it has."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets.guard import Guard
from idunno.jobs.datasets.inputs import Inputs
from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.datasets.pieces import Span, Types
from idunno.jobs.datasets.planning import Planner
from idunno.jobs.datasets.reuse import Earlier
from idunno.jobs.datasets.sizing import RowCost, RunCapacity
from idunno.jobs.datasets.spec import DatasetSpec, Receipt
from idunno.jobs.datasets.unfinished import rolled_back
from idunno.jobs.store import Entry

FILES = [Entry(f"{name}.csv", 9, "1") for name in "abc"]
GROUP = Part("a.csv.group.00000.csv", "done", FILES, "old", "", version="1", rows=6, row_errors=1, file_rows=[1, 2, 3])
LAST = Manifest(
    job="j", input="sdfs:in", plan="", model="new", options={}, types=Types(), cost=RowCost(1, 1, 1, 1), parts=[GROUP]
)
OUTPUT = {GROUP.name: Entry(GROUP.name, 9, "1")}


def planned(last, files, output=OUTPUT, **options):
    spec = DatasetSpec(
        model="m", input="sdfs:in/", output="sdfs:out/", format="csv", **{"keep_history": True} | options
    )
    inputs, earlier = Inputs("sdfs:in/", "csv", files, {"": {}}), Earlier(output)
    last = replace(rolled_back(last, spec, output), options={"input_format": "csv"})
    plan = Planner(spec, inputs, last, earlier, RunCapacity(1)).plan({})
    Guard(spec, inputs, last, "new").check_losses(plan.manifest, earlier)
    return plan


def ended(plan, outcomes):
    return manifests.decode(manifests.encode(manifests.with_outcomes(plan.manifest, outcomes)), "sdfs:out/")


@pytest.mark.parametrize("outcomes", [{}, {0: "the store is down"}], ids=["cancelled", "failed"])
def test_an_unfinished_copy_is_made_again(outcomes):
    files = [FILES[0], FILES[2]]
    plan = planned(ended(planned(LAST, files), outcomes), files)
    (split,) = plan.splits
    assert (split.is_copy, split.carry.part, split.carry.ranges) == (True, GROUP.name, [(0, 1), (3, 6)])
    (copy,) = (part for part in ended(plan, {0: Receipt("2")}).parts if part.state == "done")
    assert (copy.model, copy.inputs, copy.rows_by_input(), copy.row_errors) == ("old", files, [1, 3], 0)


def test_a_retry_whose_receipt_was_lost_is_not_taken_for_an_altered_part():
    interrupted = ended(planned(LAST, FILES, retry_errors=True), {})
    assert not planned(interrupted, FILES, {GROUP.name: Entry(GROUP.name, 9, "2")}).splits


def test_the_record_of_a_file_that_fails_every_night_does_not_grow():
    spans = [Span(at, at + 1) for at in range(3)]
    parts = [Part(f"a.csv.0000{one.first}.csv", "pending", FILES[:1], "new", "", one, row_errors=2) for one in spans]
    last, output = replace(LAST, parts=parts), {part.name: Entry(part.name, 9, "1") for part in parts}
    for _ in range(3):
        last = ended(planned(last, FILES[:1], output), {})
    assert [part.row_errors for part in last.parts] == [2, 2, 2]


def test_a_file_whose_parts_have_several_models_is_scored_whole():
    last = replace(LAST, options={"input_format": "csv"})
    parts = [
        Part(f"a.csv.0000{at}.csv", "done", FILES[:1], model, last.options_hash, Span(at, at + 1), "1", rows=1)
        for at, model in enumerate(("new", "old"))
    ]
    output = {part.name: Entry(part.name, 9, "1") for part in parts}
    (split,) = planned(replace(last, parts=parts), FILES[:1], output, keep_history=False).splits
    assert split.span is None
