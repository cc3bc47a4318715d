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

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from idunno.base.text import one_line
from idunno.inputs.common.rows import Bad
from idunno.runner.interface.model import BatchRejected, OutputRejected, Rejected, RowOutput

ALONE_MAX: Final = 256
"""If one row in a hundred is valid, a sample of this size misses them once in ten batches."""
OOM_MESSAGES: Final = ("Failed to allocate memory", "bad_alloc", "out of memory", "java.lang.OutOfMemoryError")
"""The out-of-memory messages of onnxruntime and others."""


def predict_rows(
    predict: Callable[[int, int], Sequence[object]],
    first: int,
    last: int,
    predict_only: Callable[[list[int]], Sequence[object]] | None = None,
) -> tuple[list[RowOutput | Bad], bool]:
    """The outputs or row errors of the rows [first, last), and whether they were rejected together
    although there was memory for them.

    `predict` runs a part of them as one batch, and `predict_only` any of them. Raises
    BatchRejected if no row seems good.
    """
    try:
        return list(map(RowOutput, predict(first, last))), False
    except BatchRejected as error:
        count, has_memory = last - first, not is_oom(error.reason)
        if count == 1:
            return [_row_error(error)], False
        if error.rows and predict_only and (found := _without_named(predict_only, list(range(first, last)), error)):
            return found, False
        if count > ALONE_MAX and all(_is_rejected(predict, first + i * count // ALONE_MAX) for i in range(ALONE_MAX)):
            raise
    return list(_bisect(predict, first, last)), has_memory


def blame(
    predict: Callable[[int, int], Sequence[object]], count: int, error: BatchRejected, *, search: bool
) -> list[RowOutput | Bad]:
    """Errors for a request whose only call has failed. The first one names a row that fails alone,
    if there is one. Raises `error` otherwise."""
    if count == 1:
        return [_row_error(error)]
    for row, result in enumerate(_bisect(predict, 0, count) if search else ()):
        if isinstance(result, Bad):
            return [*[RowOutput(None)] * row, *[result] * (count - row)]
    raise error


def _without_named(
    predict_only: Callable[[list[int]], Sequence[object]], rows: list[int], error: BatchRejected
) -> list[RowOutput | Bad]:
    """[]: the model has also rejected rows that it does not name."""
    found: dict[int, RowOutput | Bad] = {}
    while named := {row: _rejected(error.rows[at]) for at, row in enumerate(rows) if at in error.rows}:
        found |= named
        rows = [row for row in rows if row not in named]
        try:
            found |= zip(rows, map(RowOutput, predict_only(rows) if rows else ()), strict=True)
            return [found[row] for row in sorted(found)]
        except BatchRejected as again:
            error = again
    return []


def _bisect(predict: Callable[[int, int], Sequence[object]], first: int, last: int) -> Iterator[RowOutput | Bad]:
    parts = [(first, last)]  # the next one is last
    while parts:
        first, last = parts.pop()
        try:
            yield from map(RowOutput, predict(first, last))
        except BatchRejected as error:
            if last - first == 1:
                yield _row_error(error)
            else:
                middle = (first + last) // 2
                parts += [(middle, last), (first, middle)]


def _is_rejected(predict: Callable[[int, int], Sequence[object]], i: int) -> bool:
    try:
        predict(i, i + 1)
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
