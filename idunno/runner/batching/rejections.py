# Finds the rows for which a model rejects a whole batch, so that the others get their outputs.
#
# Rule 1: a rejected batch is bisected until the model accepts the parts. A row that it rejects
#         alone gets a row error. If the model names the rows, they are left out at once.
# Rule 2: an error is a row error only if the model succeeds on other rows. So a task whose rows are
#         all rejected fails (runner/jobs/tally.py), and a large batch of which ALONE_MAX rows are
#         rejected alone is not searched further.
# Rule 3: running out of memory may be the machine's fault. Such a row is reported to the agent, and
#         gets its error only if another process runs out of memory too.
# Rule 4: bad rows often share a cell, such as a missing value or an unknown category. Taking
#         them out first spares their bisection (docs/internals/decisions/0024-calls.md).
from __future__ import annotations

import math
from functools import cached_property, partial
from typing import Any, Final

import numpy as np

from idunno.base.causes.cause import Why
from idunno.base.text import one_line
from idunno.inputs.common.rows import Array
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import Reason
from idunno.runner.batching import one_call
from idunno.runner.batching.joining import Part, join
from idunno.runner.interface.model import BatchRejected, CallContext, Model, OutputRejected, Rejected, Results

ALONE_MAX: Final = 256
"""If one row in a hundred is valid, a sample of this size misses them once in ten batches."""
WIDTH_MAX: Final = 512
"""A wider array is a signal or an embedding, whose cells are not compared."""
OOM_MESSAGES: Final = ("Failed to allocate memory", "bad_alloc", "out of memory", "java.lang.OutOfMemoryError")
"""The out-of-memory messages of onnxruntime and others."""


def isolate(model: Model, rows: Group, error: BatchRejected, context: CallContext) -> Results | None:
    """The outputs and row errors of rows that the model has rejected together. None: no row seems
    good, and the caller does not want the error of each."""
    search, count = _Search(model, rows, context), rows.count
    may_give_up = count > ALONE_MAX and not (error.rows or context.row_errors)
    if may_give_up and all(search.rejection(rows.take([i * count // ALONE_MAX])) for i in range(ALONE_MAX)):
        return None
    return search.run(error)


def blame(model: Model, rows: Group, error: BatchRejected, context: CallContext) -> Results | None:
    """The first row that fails alone, of a request whose only call has failed; None if there is
    none. The other rows get no outputs, since those might depend on it."""
    if rows.count > 1 and (context.policy.rows_interact or context.policy.reason is Reason.UNCHECKED):
        return None
    errors = _Search(model, rows, context).run(error, finds_all=False).errors
    return Results({"": [None] * (rows.count - len(errors))}, errors) if errors else None


class _Search:
    """The bisection of one rejected batch."""

    def __init__(self, model: Model, rows: Group, context: CallContext) -> None:
        self._call, self._rows = partial(one_call.call, model, context=context), rows
        # Jobs run every bad row, so that their stored errors never depend on the size of a chunk.
        self._may_infer = model.checks_cells and context.row_errors
        self._todo: list[Array] = []  # positions; the next part is last
        self._parts: list[Part] = []
        self._errors: dict[int, Rejected] = {}
        self._is_open, self._is_good = np.ones(rows.count, bool), np.zeros(rows.count, bool)

    def run(self, error: BatchRejected, *, finds_all: bool = True) -> Results:
        """Search the rows, for which the model has raised `error`."""
        self._on_rejected(np.arange(self._rows.count), error)
        while self._todo and (finds_all or not self._errors):
            part = self._todo.pop()
            part = part[self._is_open[part]]
            if len(part) and not self._try(part) and len(part) == 1 and finds_all:
                self._try_suspects(int(part[0]))
        return join(self._parts, errors=dict(sorted(self._errors.items())))

    def rejection(self, rows: Group) -> BatchRejected | None:
        """What the model raises for these rows, which need not be of the batch."""
        try:
            self._call(rows)
        except BatchRejected as error:
            return error
        return None

    def _try(self, part: Array) -> bool:
        """Call the model with these rows, and return whether it takes them."""
        try:
            self._parts.append((part.tolist(), Results(self._call(self._rows.take(part.tolist())))))
        except BatchRejected as error:
            self._on_rejected(part, error)
            return False
        self._is_open[part], self._is_good[part] = False, True
        return True

    def _on_rejected(self, part: Array, error: BatchRejected) -> None:
        """Record the errors of the rows that are known to be bad, and queue the others."""
        if len(part) == 1:
            self._reject(part, _row_error(error))
        elif named := [at for at in error.rows if at in range(len(part))]:
            for at in named:
                self._reject(part[at : at + 1], _rejected(error, error.rows[at]))
            self._todo.append(part)
        else:
            self._todo += [part[len(part) // 2 :], part[: len(part) // 2]]

    def _reject(self, part: Array, error: Rejected) -> None:
        self._errors |= dict.fromkeys(part.tolist(), error)
        self._is_open[part] = False

    def _try_suspects(self, row: int) -> None:
        """Rule 4: where this bad row has a cell that no good row has, run the other rows with such
        cells alone, until one succeeds."""
        for place in np.flatnonzero(self._codes[:, row]).tolist() if self._parts else ():
            codes = self._codes[place]
            is_suspect = (codes > 0) & ~np.isin(codes, codes[self._is_good])
            while is_suspect[row] and len(suspects := np.flatnonzero(is_suspect & self._is_open)):
                if self._try(suspects[:1]):
                    break
                alike = suspects[codes[suspects] == codes[suspects[0]]]
                if self._may_infer and len(alike) > 2 and self._is_cause(alike[0], place):
                    self._reject(alike, self._errors[alike[0]])

    def _is_cause(self, row: int, place: int) -> bool:
        """Whether a good row gets the error of this bad one when it is given its cell."""
        pair = self._rows.take([int(self._is_good.argmax()), row])
        column = _columns(pair)[place]
        column[0] = column[1]
        error = self.rejection(pair.slice(0, 1))
        return error is not None and error.reason == self._errors[row].reason

    @cached_property
    def _codes(self) -> Array:
        """By column and row, a number for each distinct string, NaN or infinity; 0 for the rest."""
        columns = _columns(self._rows)
        codes = np.zeros((len(columns), self._rows.count), np.int32)
        for found, cells in zip(codes, map(np.asarray, columns), strict=True):
            if cells.dtype.kind == "f":
                found[:] = np.select([np.isnan(cells), cells == np.inf, cells == -np.inf], [1, 2, 3])
            elif cells.dtype == object:
                words: dict[str, int] = {}
                for row, cell in enumerate(cells):
                    if cell is None or isinstance(cell, str) or (isinstance(cell, float) and not math.isfinite(cell)):
                        found[row] = words.setdefault(repr(cell), len(words) + 1)
        return codes


def _columns(rows: Group) -> list[Any]:
    """Views of the columns of those inputs that are tables."""
    found: list[Any] = []
    for array in rows.rows.values():
        if isinstance(array, Frame):
            found += array.columns.values()
        elif array.ndim <= 2 and array[:1].size <= WIDTH_MAX:
            found += list(np.atleast_2d(array.T))
    return found


def is_oom(reason: str) -> bool:
    return any(word in reason for word in OOM_MESSAGES)


def _row_error(error: BatchRejected) -> Rejected:
    if isinstance(error, OutputRejected):
        return Rejected(one_line(error.reason), error.reason, for_output=True)
    return _rejected(error, error.reason, not error.rows and is_oom(error.reason))


def _rejected(batch: BatchRejected, reason: str, lacks_memory: bool = False) -> Rejected:
    kind = "" if batch.cause.kind == Why.BATCH_REJECTED else batch.cause.kind
    return Rejected(one_line(f"the model rejects this row: {reason}"), reason, lacks_memory, kind=kind)
