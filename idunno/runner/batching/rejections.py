# Finds the rows for which a model rejects a whole batch, so that the others get their outputs.
#
# Rule 1: a rejected batch is bisected until the model accepts the parts. A row that it rejects
#         alone gets a row error. If the model names the rows, they are left out at once.
# Rule 2: an error is a row error only if the model succeeds on other rows. So a task whose rows are
#         all rejected fails (runner/jobs/tally.py), and a large batch of which ALONE_MAX rows are
#         rejected alone is not searched further.
# Rule 3: running out of memory may be the machine's fault. Such a row is reported to the agent, and
#         gets its error only if another process runs out of memory too.
from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

from idunno.base.text import one_line
from idunno.inputs.common.rows import Bad
from idunno.inputs.tensors.feeds import Group
from idunno.runner.batching.joining import Part, join
from idunno.runner.interface.model import BatchRejected, OutputRejected, Rejected, Results
from idunno.runner.interface.outputs import Columns

ALONE_MAX: Final = 256
"""If one row in a hundred is valid, a sample of this size misses them once in ten batches."""
OOM_MESSAGES: Final = ("Failed to allocate memory", "bad_alloc", "out of memory", "java.lang.OutOfMemoryError")
"""The out-of-memory messages of onnxruntime and others."""

Call: TypeAlias = Callable[[Group], Columns]
"""One call of the model. Raises BatchRejected."""


def isolate(call: Call, rows: Group, error: BatchRejected) -> Results | None:
    """The outputs and row errors of rows that the model has rejected together. None: no row seems
    good."""
    count = rows.count
    if count == 1:
        return Results({}, {0: _row_error(error)})
    if error.rows and (found := _without_named(call, rows, error)) is not None:
        return found
    if count > ALONE_MAX and all(_is_rejected(call, rows.take([i * count // ALONE_MAX])) for i in range(ALONE_MAX)):
        return None
    return join(list(_bisect(call, rows)))


def blame(call: Call, rows: Group, error: BatchRejected, *, search: bool) -> Results | None:
    """For a request whose only call has failed: the error of the first row that fails alone. The
    other rows have None as their output. None: there is no such row."""
    if rows.count == 1:
        return isolate(call, rows, error)
    for positions, results in _bisect(call, rows) if search else ():
        if results.errors:
            return Results({"": [None] * (rows.count - 1)}, {positions[0]: results.errors[0]})
    return None


def _without_named(call: Call, rows: Group, error: BatchRejected) -> Results | None:
    """None: the model has also rejected rows that it does not name."""
    errors: dict[int, Bad] = {}
    left = list(range(rows.count))
    while named := {row: _rejected(error.rows[at]) for at, row in enumerate(left) if at in error.rows}:
        errors |= named
        left = [row for row in left if row not in named]
        try:
            columns = call(rows.take(left)) if left else {}
        except BatchRejected as again:
            error = again
        else:
            return join([(range(rows.count), Results(columns, errors))])
    return None


def _bisect(call: Call, rows: Group) -> Iterator[Part]:
    parts = [range(rows.count)]  # the next one is last
    while parts:
        part = parts.pop()
        try:
            yield part, Results(call(rows.slice(part.start, part.stop)))
        except BatchRejected as error:
            if len(part) == 1:
                yield part, Results({}, {0: _row_error(error)})
            else:
                parts += [part[len(part) // 2 :], part[: len(part) // 2]]


def _is_rejected(call: Call, rows: Group) -> bool:
    try:
        call(rows)
    except BatchRejected:
        return True
    return False


def is_oom(reason: str) -> bool:
    return any(word in reason for word in OOM_MESSAGES)


def _row_error(error: BatchRejected) -> Rejected:
    if isinstance(error, OutputRejected):
        return Rejected(one_line(error.reason), error.reason, for_output=True)
    return _rejected(error.reason, not error.rows and is_oom(error.reason))


def _rejected(reason: str, lacks_memory: bool = False) -> Rejected:
    return Rejected(one_line(f"the model rejects this row: {reason}"), reason, lacks_memory)
