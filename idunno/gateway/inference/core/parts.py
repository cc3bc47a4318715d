# Splits a request of many rows into parts, so that other requests are served in between.
from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from idunno.base.errors import Conflict, IdunnoError, ModelFailed, TooLarge
from idunno.base.text import join_notes
from idunno.gateway.inference.core.request import RESPONSE_BYTES_MAX, InferenceRequest, Outputs, PackedRows, Tensor

TOO_LARGE_HINT: Final = "send fewer rows, or run a batch job with `idunno infer`"


class RequestPart(InferenceRequest):
    """Some rows of a larger request."""

    __slots__ = ("_first_row", "_index", "_rows", "_split")

    def __init__(self, split: SplitRequest, index: int, first: int, content: PackedRows) -> None:
        """`index`: its position among the parts. `first`: the number of its first row."""
        parent = split.request
        super().__init__(parent.model, content, client=parent.client, deadline=parent.deadline)
        self.version, self.values, self.has_own_deadline = parent.version, parent.values, parent.has_own_deadline
        self._split, self._index, self._first_row, self._rows = split, index, first, content.rows

    @property
    def parent(self) -> InferenceRequest:
        return self._split.request

    @property
    def can_read_logs(self) -> bool:  # type: ignore[override]
        return self.parent.can_read_logs

    @property
    def is_wanted(self) -> bool:
        return not self.parent.finished

    def on_postponed(self, since: float, until: float) -> None:
        self.parent.postpone(since, until)

    def done(self, outputs: Outputs) -> None:
        self.parent.trip = self.trip
        self._split.on_part_done(self._index, outputs)

    def failed(self, error: IdunnoError) -> None:
        self.parent.trip, self.parent.failed_attempts = self.trip, self.failed_attempts
        if isinstance(error, ModelFailed) and (error.bad_row or self._rows == 1):
            row, reason = error.bad_row or (0, str(error))
            # The client counts the rows of its whole request.
            error = error.of_row(self._first_row + row, reason, error.cause.kind)
        self._split.fail(error)


class SplitRequest:
    """A request whose parts are in flight."""

    def __init__(self, request: InferenceRequest, content: PackedRows, rows: int) -> None:
        self.request = request
        self.parts = [RequestPart(self, i, i * rows, part) for i, part in enumerate(_split_rows(content, rows))]
        self._results: list[Outputs | None] = [None] * len(self.parts)
        self._size = 0

    def on_part_done(self, index: int, outputs: Outputs) -> None:
        self._size += outputs.size
        if self._size > RESPONSE_BYTES_MAX:
            self._results = []
            self.fail(TooLarge(f"the response is larger than {RESPONSE_BYTES_MAX >> 20} MiB: {TOO_LARGE_HINT}"))
        if self.request.finished:
            return
        self._results[index] = outputs
        results = [one for one in self._results if one is not None]
        if len({one.version for one in results}) > 1:
            self.fail(Conflict("the model was replaced by a new version between two rows: send the request again"))
        elif len(results) == len(self._results) and not self.request.finished:
            self.request.finished = True
            self.request.done(_merge_outputs(results))

    def fail(self, error: IdunnoError) -> None:
        """One failed part fails the request, and cancels the other parts."""
        for part in self.parts:
            part.finished = True
        if not self.request.finished:
            self.request.finished = True
            self.request.failed(error)


def _split_rows(content: PackedRows, rows: int) -> Iterator[PackedRows]:
    sizes = [len(data) // content.rows for data in content.inputs]
    for first in range(0, content.rows, rows):
        last = min(first + rows, content.rows)
        parts = tuple(data[first * size : last * size] for data, size in zip(content.inputs, sizes, strict=True))
        yield PackedRows(parts, last - first, content.digest, content.options)


def _merge_outputs(results: Sequence[Outputs]) -> Outputs:
    values = tuple(value for outputs in results for value in outputs.values)
    tensors = tuple(map(_concatenate, zip(*(outputs.tensors for outputs in results), strict=True)))
    note = join_notes(*(outputs.note for outputs in results))
    blocks = b"".join(map(Outputs.as_blocks, results)) if any(outputs.blocks for outputs in results) else b""
    return Outputs(results[0].version, values, tensors, note, blocks=blocks)


def _concatenate(parts: Sequence[Tensor]) -> Tensor:
    """An output for the rows of all parts."""
    first = parts[0]
    if first.type in ("text", "json"):
        data = b"[" + b",".join(filter(None, (part.data[1:-1] for part in parts))) + b"]"
    else:
        data = b"".join(part.data for part in parts)
    return Tensor(first.name, first.type, (sum(part.shape[0] for part in parts), *first.shape[1:]), data)
