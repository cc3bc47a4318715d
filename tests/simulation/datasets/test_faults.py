"""Each fault at one step of a run, and with IDUNNO_LONG=1 at all of them."""

from __future__ import annotations

import random

import pytest

from tests.simulation.datasets.trials import FAULTS, Case, all_cases, cases_of, try_case
from tests.support.seeds import SHARE

USUAL = [("s3", "texts"), ("folder", "second"), ("sdfs", "first")]


@pytest.mark.parametrize("fault", FAULTS)
def test_after_at_most_one_more_run_the_output_is_right(fault):
    usual = random.Random(fault).choice([case for kind in USUAL for case in cases_of(fault, *kind)])
    for case in all_cases([fault]) if SHARE == 1 else [usual]:
        try_case(case)


@pytest.mark.parametrize(
    "case",
    [
        Case("s3", "first", "three_in_turn", "before stage out/same.jsonl.00000.jsonl 1"),
    ],
    ids=lambda case: case.fault,
)
def test_cases_that_have_found_a_bug(case):
    try_case(case)
