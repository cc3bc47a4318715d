"""A request that asks for row errors gets all of them, and the outputs of its other rows."""

from __future__ import annotations

import json
import math
import time

import numpy as np
import pytest

from idunno.base.causes.cause import NO_CAUSE, Why
from idunno.base.errors import ModelFailed, TooLarge
from idunno.gateway.channels.channel import _split_response
from idunno.ipc.inference import BodyRequest
from idunno.models.signature import Signature, TensorSpec
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.interface.model import Model, OutputRejected, Results
from idunno.runner.requests import BatchRunner


class Picky(Model):
    """Returns the first of two numbers, and raises if `is_bad` of any row."""

    def __init__(self, is_bad, *, checks_cells=False, exception=None):
        self.exception = exception or ValueError("no")
        self.is_bad, self.checks_cells, self.calls = is_bad, checks_cells, 0

    def run(self, rows, context):
        self.calls += 1
        first, second = rows.rows["x"].T
        if self.is_bad(first, second).any():
            raise self.exception
        return Results({"": first})


def respond(model, rows, *, whole=False, row_errors=True, began_s=None):
    specs = (TensorSpec("x", "float64", (None, 2), 0),), (TensorSpec("output", "float64", (None,), 0),)
    batched = BatchedModel(model, Signature("python", *specs, batched=True, merged=not whole, whole=whole))
    body = json.dumps(rows).encode()
    request = BodyRequest(1, "json", [len(body)], False, 600, row_errors=row_errors)
    response, parts = BatchRunner(lambda: batched).run(request, memoryview(body), began_s or time.monotonic())
    return _split_response(response, b"".join(parts), 1, 1)[0]


def bad_rows(outputs):
    return sorted(map(int, json.loads(outputs.row_errors)))


@pytest.mark.parametrize("rejected", [set(), {0}, {3, 4, 299}, set(range(300))])
def test_unreadable_and_rejected_rows_keep_their_positions(rejected):
    rows = [[at, "broken" if at in (2, 50) else -(at in rejected)] for at in range(300)]
    found, bad = respond(Picky(lambda _, second: second < 0), rows), rejected | {2, 50}
    assert bad_rows(found) == sorted(bad)
    assert list(map(float, found.values)) == [at for at in range(300) if at not in bad]


def test_rows_of_one_call_get_no_outputs_without_their_bad_neighbour():
    assert respond(Picky(lambda first, _: first == 1), [[0, 0], [1, 0], [2, 0]], whole=True).bad_row[0] == 1


def test_other_requests_fail_for_their_first_bad_row():
    error = respond(Picky(lambda first, _: first > 0), [[0, 0], [1, 0], [2, 0]], row_errors=False)
    assert isinstance(error, ModelFailed)
    assert error.bad_row[0] == 1


def test_an_exception_that_imitates_a_row_error_blames_no_row():
    class Verbatim(Model):
        def run(self, rows, context):
            raise OutputRejected(rows.count, "row 3: no")

    error = respond(Verbatim(), [[0, 0]], row_errors=False)
    assert (str(error), error.cause) == ("row 3: no", NO_CAUSE)


@pytest.mark.parametrize(("exception", "kind"), [(ImportError("no"), Why.ENVIRONMENT), (KeyError("ImportError"), "")])
def test_the_error_of_a_row_has_the_cause_of_its_exception(exception, kind):
    error = respond(Picky(lambda first, _: first > 0, exception=exception), [[0, 0], [1, 0]], row_errors=False)
    assert error.cause[:2] == (kind, 1)


@pytest.mark.parametrize(("checks_cells", "calls_max"), [(True, 30), (False, 80)])
def test_rows_with_the_same_missing_value_are_not_bisected(checks_cells, calls_max):
    model = Picky(lambda _, second: np.isnan(second), checks_cells=checks_cells)
    found = respond(model, [[at, None if at % 20 == 7 else 1] for at in range(1_000)])
    assert bad_rows(found) == list(range(7, 1_000, 20))
    assert model.calls < calls_max


def test_a_missing_value_is_not_blamed_for_another_cell_of_its_row():
    model = Picky(lambda first, _: (first == 5) | (first == 6), checks_cells=True)
    assert bad_rows(respond(model, [[at, None if at >= 5 else 1] for at in range(40)])) == [5, 6]


def test_a_search_that_runs_out_of_time_asks_for_fewer_rows():
    assert isinstance(respond(Picky(np.less), [[0, 1], [1, 0]], began_s=-math.inf), TooLarge)
