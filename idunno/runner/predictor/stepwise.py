# Runs the rows of a stepwise model, each of which may take hours: a recording to transcribe, or a
# prompt to answer.
#
# Rule 1: the rows of a request, or of a job's chunk, are one call (interface/calls.py). Between its
#         steps the process serves other requests, and the rows can be cancelled.
# Rule 2: a row that the model refuses is invalid, and no failure of the model. A model that is
#         unavailable fails a job's task, which is tried again.
from __future__ import annotations

import traceback
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any, Final

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.base.text import one_line
from idunno.inputs.common.rows import Bad
from idunno.models.kinds.interface import Predictor
from idunno.models.openai import WAIT, ApiError, Call, Handler, Reply, Steps, Wait, status_of
from idunno.models.signature import Signature
from idunno.runner.interface.calls import Calls
from idunno.runner.interface.model import Rejected, RowOutput

UNAVAILABLE: Final = (429, 502, 503, 504)
ROUNDS: Final = 8
"""A task has this many rows for each that runs at once, since slots idle at its end."""


def task_rows(signature: Signature) -> int:
    """The size of a job's tasks, since the time of one row says nothing about the next. 0: the
    model is not stepwise."""
    return ROUNDS * signature.concurrency if signature.concurrency > 1 else int(signature.stepwise)


@dataclass(frozen=True, slots=True)
class Rows:
    """With their caller's parameters."""

    predictor: Predictor
    rows: Sequence[Any]
    params: Mapping[str, Any]

    def stream(self, call: Call) -> Steps:
        """The chunks of the only row."""
        handler: Any = self.predictor.stream
        return self._begin(handler, 0, call)

    def replies(
        self, call: Call, fail: Callable[[int, IdunnoError], None]
    ) -> Generator[Wait | None, None, dict[int, Reply]]:
        """By row. `fail` gets the other rows, and may raise to end all."""
        waiting, running, replies = iter(range(len(self.rows))), dict[int, Steps](), dict[int, Reply]()
        # A job has more rows ready, because its steps wait for live requests.
        most = self.predictor.concurrency * (1 if call.is_live else 2)
        try:
            while True:
                for row in islice(waiting, most - len(running)):
                    running[row] = self._begin(self.predictor.predict, row, call)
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

    def run(self, between: Callable[[], None]) -> list[RowOutput | Bad]:
        """As part of a job. `between` is called between the steps, and raises to end the rows.
        Raises ModelFailed."""
        calls, results = Calls(), dict[int, RowOutput | Bad]()

        def fail(row: int, error: IdunnoError) -> None:
            text, status = one_line(str(error)), status_of(error)
            if status in UNAVAILABLE:
                raise error
            results[row] = Bad(text) if status < 500 else Rejected(text, text)

        def handler(call: Call) -> Steps:
            replies = yield from self.replies(call, fail)
            results.update({row: RowOutput(reply.body) for row, reply in replies.items()})
            return Reply()

        call = calls.open(0, handler, {}, is_live=False)
        try:
            while call.ending is None:
                between()
                calls.advance([call])
        finally:
            calls.close(0)
        if call.ending.failure is not None:
            raise ModelFailed(call.ending.failure.message)
        return [results[row] for row in range(len(self.rows))]

    def _begin(self, handler: Handler, row: int, call: Call) -> Steps:
        item, body = self.rows[row], {name: value for name, value in self.params.items() if value is not None}
        try:
            return (yield from handler(replace(call, body=body, file=item if type(item) is bytes else b"", row=item)))
        except IdunnoError:
            raise
        except Exception as error:  # an engine's error must fail only this row
            traceback.print_exception(error)
            raise ApiError(f"the model failed: {type(error).__name__}: {error}", 500) from error
