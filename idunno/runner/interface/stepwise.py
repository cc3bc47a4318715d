# Runs the rows of a stepwise model, each of which may take hours: a recording to transcribe, or a
# prompt to answer.
#
# Rule 1: the rows of a request, or of a job's chunk, are one call (calls.py). Between its
#         steps the process serves other requests, and the rows can be cancelled.
# Rule 2: a row that the model refuses is invalid, and no failure of the model. A model that is
#         unavailable fails a job's task, which is tried again.
from __future__ import annotations

import traceback
from collections.abc import Callable, Generator, Iterable
from contextlib import closing
from dataclasses import replace
from itertools import islice
from typing import Final

from idunno.base.causes.cause import NO_CAUSE
from idunno.base.errors import IdunnoError, ModelFailed, from_code, kind_of
from idunno.base.text import one_line
from idunno.inputs.common.rows import Bad
from idunno.inputs.tensors.feeds import Group
from idunno.models.openai import PREDICT, STREAM, WAIT, ApiError, Call, Reply, Steps, Wait, status_of
from idunno.models.signature import Signature
from idunno.runner.interface.calls import SLICE_S, Calls
from idunno.runner.interface.model import CallContext, Model, Rejected, Results

UNAVAILABLE: Final = (429, 502, 503, 504)
ROUNDS: Final = 8
"""A task has this many rows for each that runs at once, since slots idle at its end."""


def task_rows(signature: Signature) -> int:
    """The size of a job's tasks, since the time of one row says nothing about the next. 0: the
    model is not stepwise."""
    return ROUNDS * signature.concurrency if signature.concurrency > 1 else int(signature.stepwise)


class Rows:
    """The rows of these groups, one after another."""

    def __init__(self, model: Model, groups: Iterable[Group], context: CallContext) -> None:
        self._model, self._context = model, context
        self.rows = [group.slice(row, row + 1) for group in groups for row in range(group.count)]
        self.begun = 0

    def stream(self, call: Call) -> Steps:
        """The chunks of the only row."""
        return self._begin(STREAM, 0, call)

    def replies(
        self, call: Call, fail: Callable[[int, IdunnoError], None]
    ) -> Generator[Wait | None, None, dict[int, Reply]]:
        """By row. `fail` gets the other rows, and may raise to end all."""
        waiting, running, replies = iter(range(len(self.rows))), dict[int, Steps](), dict[int, Reply]()
        # A job has more rows ready, because its steps wait for live requests.
        most = self._context.signature.concurrency * (1 if call.is_live else 2)
        try:
            while True:
                for row in islice(waiting, most - len(running)):
                    running[row], self.begun = self._begin(PREDICT, row, call), row + 1
                if not running:
                    return replies
                stepped, waits = list(running.items()), 0
                for row, steps in stepped:
                    try:
                        waits += next(steps) is WAIT
                    except StopIteration as stop:
                        replies[row] = stop.value
                        del running[row]
                    except IdunnoError as error:
                        del running[row]
                        fail(row, error)
                yield WAIT if waits == len(stepped) else None
        finally:
            for steps in running.values():
                steps.close()

    def run(self, between: Callable[[], None]) -> Results:
        """As part of a job. `between` is called between the steps, and raises to end the rows.
        Raises ModelFailed."""
        with closing(JobRows(self)) as rows:
            while not rows.is_done:
                between()
                rows.advance()
            return rows.results()

    def _begin(self, endpoint: str, row: int, call: Call) -> Steps:
        try:
            return (yield from self._model.open(replace(call, endpoint=endpoint, row=self.rows[row]), self._context))
        except IdunnoError:
            raise
        except Exception as error:  # an engine's error must fail only this row
            traceback.print_exception(error)
            raise ApiError(f"the model failed: {type(error).__name__}: {error}", 500) from error


class JobRows:
    """Rows that run as part of a job, in the steps that `advance` takes. Close it."""

    def __init__(self, rows: Rows) -> None:
        self._rows, self._calls = rows, Calls()
        self._errors, self._outputs = dict[int, Bad](), list[object]()
        self._call = self._calls.open(0, self._steps, {}, is_live=False)

    @property
    def has_begun_all(self) -> bool:
        return self._rows.begun == len(self._rows.rows)

    @property
    def is_done(self) -> bool:
        return self._call.ending is not None

    def advance(self, wait_s: float = SLICE_S) -> None:
        self._calls.advance([self._call], wait_s)

    def results(self) -> Results:
        """Once it is done. Raises ModelFailed."""
        if (ending := self._call.ending) is not None and ending.failure is not None:
            raise from_code(ModelFailed.code, ending.failure.message, ending.failure.cause or NO_CAUSE)
        return Results({"": self._outputs}, self._errors)

    def close(self) -> None:
        self._calls.close(0)

    def _steps(self, call: Call) -> Steps:
        replies = yield from self._rows.replies(call, self._fail)
        self._outputs = [replies[row].body for row in sorted(replies)]
        return Reply()

    def _fail(self, row: int, error: IdunnoError) -> None:
        text, status = one_line(str(error)), status_of(error)
        if status in UNAVAILABLE:
            raise error
        self._errors[row] = Bad(text) if status < 500 else Rejected(text, text, kind=kind_of(error))
