"""A canary gains nothing by returning null, or failing, on the hard rows: from its outputs and
their labels to the verdict."""

from __future__ import annotations

import random

import msgspec
import pytest
from msgspec.structs import replace

from idunno.features.accuracy.api import Accuracy, Tracking
from idunno.features.accuracy.client.matching import RequestMatches
from idunno.features.accuracy.core import sheets
from idunno.features.accuracy.core.segments import Segment
from idunno.features.accuracy.service.service import _days
from idunno.features.canary.core import evidence
from idunno.features.canary.core.rules import parse
from idunno.features.canary.core.verdict import verdict

SEGMENT, ROWS = Segment(1_000, "0000000a", 16), 3_000


def accuracy_of(task, stable, canary, label):
    """`stable` and `canary`: the outputs of one request to each, as JSON."""
    requests = {16: "0000000a10", 17: "0000000a11"}
    ids = [
        f"{request}:{row}"
        for request, rows in zip(requests.values(), (stable, canary), strict=True)
        for row in range(len(rows))
    ]
    matches = RequestMatches(ids, None, [label] * len(ids), Tracking(task))
    matches.classes = {1: (), 2: ()}
    matches.add_entries(SEGMENT, requests, [(16, 1, False, stable, []), (17, 2, False, canary, [])])
    sheet = b""
    for _, score in matches.scores("m", "", new_classes=True) * 2:  # labels may be sent again
        sheet = sheets.with_errors(sheet, score.errors, SEGMENT.at_ms, score.unanswered)
    return Accuracy("m", task, online=_days(msgspec.msgpack.decode(sheet, type=sheets.SheetSums).sums))


def result(accuracy, rule, canary_failed=0):
    rule = parse(rule)
    known = replace(
        evidence.decode(b"", rule),
        requests=ROWS,
        pairs=ROWS,
        canary_failed=canary_failed,
        losses=evidence.losses_of(accuracy, 2, 1),
        unanswered=evidence.unanswered_of(accuracy, 2, 1),
    )
    checks = verdict(rule, evidence.decode(evidence.encode(known), rule), "deployed", 0).checks
    return next(check.result for check in checks if check.name == "accuracy")


@pytest.mark.parametrize("null", [b"null", b"[null, null]", b'{"label": null}'])
def test_a_missing_class_is_a_wrong_class(null):
    stable = [b"1"] * (ROWS * 9 // 10) + [b"0"] * (ROWS // 10)
    accuracy = accuracy_of("classification", stable, [b"1"] * (ROWS * 6 // 10) + [null] * (ROWS * 4 // 10), 1)
    assert [(day.version, day.accuracy) for day in accuracy.online] == [(2, 0.6), (1, 0.9)]
    assert result(accuracy, "accuracy=2%") == "failed"


def numbers(factor=1.0, nulls=0.0):
    """Errors with a long tail, of which the largest are null."""
    rng = random.Random(1)
    errors = sorted(factor * rng.lognormvariate(0, 1) for _ in range(ROWS))
    kept = round(ROWS * (1 - nulls))
    return [b"%f" % error for error in errors[:kept]] + [b"null"] * (ROWS - kept)


@pytest.mark.parametrize(
    ("stable", "canary", "errors", "expected"),
    [
        ({}, {"factor": 0.8}, "1%", "passed"),
        ({}, {"nulls": 0.3}, "1%", "failed"),
        ({}, {"nulls": 1.0}, "1%", "failed"),
        ({}, {"factor": 1.3, "nulls": 0.2}, "30%", "open"),  # worse, although its MAE is far lower
        ({"nulls": 0.2}, {"factor": 0.8, "nulls": 0.2}, "1%", "passed"),
    ],
)
@pytest.mark.sampled
def test_a_regression_does_not_pass_on_its_easy_rows(stable, canary, errors, expected):
    accuracy = accuracy_of("regression", numbers(**stable), numbers(**canary), 0.0)
    assert accuracy.online[0].unanswered == ROWS * canary.get("nulls", 0)
    assert result(accuracy, f"errors={errors},accuracy=10%") == expected


def test_failed_requests_do_not_flatter_either():
    stable = [b"1"] * (ROWS * 9 // 10) + [b"0"] * (ROWS // 10)
    accuracy = accuracy_of("classification", stable, [b"1"] * (ROWS * 8 // 10), 1)
    assert result(accuracy, "errors=30%,accuracy=2%") == "passed"
    assert result(accuracy, "errors=30%,accuracy=2%", canary_failed=ROWS // 5) == "open"


def test_a_row_is_either_unanswered_or_has_an_error():
    sheet = sheets.with_errors(b"", {1: {0: 2.0}}, 0, {1: [1]})
    sheet = sheets.with_errors(sheet, {1: {1: 3.0}}, 0, {1: [0]})
    (sums,) = msgspec.msgpack.decode(sheet, type=sheets.SheetSums).sums
    assert (sums.rows, sums.absolute, sums.unanswered) == (1, 3.0, 1)
