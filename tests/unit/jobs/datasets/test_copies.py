"""Plans in which a part takes rows of an earlier one, and runs that end before it has."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument
from idunno.jobs.datasets import manifest as manifests
from idunno.jobs.datasets.guard import Guard
from idunno.jobs.datasets.inputs import Inputs
from idunno.jobs.datasets.manifest import Manifest, Part
from idunno.jobs.datasets.pieces import Types
from idunno.jobs.datasets.planning import Planner
from idunno.jobs.datasets.reuse import Earlier
from idunno.jobs.datasets.sizing import RowCost, RunCapacity
from idunno.jobs.datasets.spec import DatasetSpec, Receipt
from idunno.jobs.store import Entry

FILES = [Entry(f"{name}.csv", 9, "1") for name in "abc"]
GROUP = Part("a.csv.group.00000.csv", "done", FILES, "old", "", version="1", rows=6, row_errors=1, file_rows=[1, 2, 3])
LAST = Manifest(
    job="j", input="sdfs:in", plan="", model="new", options={}, types=Types(), cost=RowCost(1, 1, 1, 1), parts=[GROUP]
)
OUTPUT = {GROUP.name: Entry(GROUP.name, 9, "1")}


def planned(last, files, output=OUTPUT, *, can_copy=True, **options):
    spec = DatasetSpec(model="m", input="sdfs:in/", output="sdfs:out/", format="csv", keep_history=True, **options)
    inputs, earlier = Inputs("sdfs:in/", "csv", files, {"": {}}), Earlier(output, can_copy=can_copy)
    last = replace(manifests.without_unfinished_copies(last, output), options={"input_format": "csv"})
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


def test_history_is_not_scored_again_while_old_nodes_cannot_copy_it():
    with pytest.raises(InvalidArgument, match="idunno upgrade"):
        planned(LAST, FILES, can_copy=False, retry_errors=True)
