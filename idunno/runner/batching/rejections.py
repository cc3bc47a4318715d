# Finds the queries for which a model rejects a whole batch,
# so that the others get their answers.
#
# Rule 1: a rejected batch is halved until the model takes the parts. What it rejects alone gets an
#         error of its own.
# Rule 2: an error is a query's own only if the model answers others. So a task whose queries are
#         all rejected fails (runner/tally.py), and a large batch of which ALONE_MAX queries are
#         rejected alone is not searched further.
# Rule 3: a lack of memory may be the machine's fault. Such a query is named to the agent, and gets
#         its error only if another process lacks the memory too.
from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from idunno.base.text import one_line
from idunno.inputs.common.rows import Bad
from idunno.runner.interface.model import BatchRejected, Rejected, RowOutput

ALONE_MAX: Final = 256
"""If fewer than one query in a hundred is good, these miss it once in ten batches."""
MEMORY: Final = ("Failed to allocate memory", "bad_alloc", "out of memory")
"""What onnxruntime and others say when there is no memory left."""


def each(answer: Callable[[int, int], Sequence[object]], first: int, last: int) -> list[RowOutput | Bad]:
    """The answers to the queries [first, last), whatever the model makes of some of them.

    `answer` runs a part of them as one batch. Raises BatchRejected if no query seems good.
    """
    try:
        return list(map(RowOutput, answer(first, last)))
    except BatchRejected as error:
        count = last - first
        if count == 1:
            return [_alone(error)]
        if count > ALONE_MAX and all(_is_rejected(answer, first + at * count // ALONE_MAX) for at in range(ALONE_MAX)):
            raise
    return _halves(answer, first, last)


def _halves(answer: Callable[[int, int], Sequence[object]], first: int, last: int) -> list[RowOutput | Bad]:
    found: list[RowOutput | Bad] = []
    parts = [(first, last)]  # the next one is last
    while parts:
        first, last = parts.pop()
        try:
            found += map(RowOutput, answer(first, last))
        except BatchRejected as error:
            if last - first == 1:
                found.append(_alone(error))
            else:
                middle = (first + last) // 2
                parts += [(middle, last), (first, middle)]
    return found


def _is_rejected(answer: Callable[[int, int], Sequence[object]], at: int) -> bool:
    try:
        answer(at, at + 1)
    except BatchRejected:
        return True
    return False


def lacks_memory(reason: str) -> bool:
    return any(word in reason for word in MEMORY)


def _alone(error: BatchRejected) -> Rejected:
    return Rejected(one_line(f"the model rejects this query: {error.reason}"), error.reason, lacks_memory(error.reason))
