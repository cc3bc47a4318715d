# Answers a request of many rows in parts, so that others are answered
# in between.
from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Final

from idunno.base.errors import Conflict, IdunnoError, ModelFailed, TooLarge
from idunno.gateway.inference.core.request import ANSWER_BYTES_MAX, InferenceRequest, Outputs, PackedRows, Tensor

FEWER: Final = "send fewer rows, or use `idunno infer`, which is made for many"
_row: Final = re.compile(r"row (\d+): ").match
"""How a process names a row of a request that has several (runner/requests.py)."""


class Part(InferenceRequest):
    """Some rows of another prediction."""

    __slots__ = ("_first", "_place", "_rows", "_whole")

    def __init__(self, whole: Whole, place: int, first: int, content: PackedRows) -> None:
        """`place`: among the parts. `first`: the number of its first row."""
        of = whole.prediction
        super().__init__(
            of.model, content, client=of.client, deadline=of.deadline, version=of.version, values=of.values
        )
        self._whole, self._place, self._first, self._rows = whole, place, first, content.rows

    @property
    def of(self) -> InferenceRequest:
        return self._whole.prediction

    @property
    def sees_output(self) -> bool:  # type: ignore[override]
        return self.of.sees_output

    @property
    def is_wanted(self) -> bool:
        return not self.of.over

    def done(self, answer: Outputs) -> None:
        self.of.trip = self.trip
        self._whole.answered(self._place, answer)

    def failed(self, error: IdunnoError) -> None:
        self.of.trip = self.trip
        if isinstance(error, ModelFailed):  # the client counts the rows of its whole request
            text = str(error)
            if found := _row(text):
                error = ModelFailed(f"row {self._first + int(found[1])}: {text[found.end() :]}")
            elif self._rows == 1:
                error = ModelFailed(f"row {self._first}: {text}")
        self._whole.fail(error)


class Whole:
    """A prediction whose parts are on their way."""

    def __init__(self, prediction: InferenceRequest, content: PackedRows, rows: int) -> None:
        self.prediction = prediction
        self.parts = [Part(self, at, at * rows, part) for at, part in enumerate(_cut(content, rows))]
        self._answers: list[Outputs | None] = [None] * len(self.parts)
        self._size = 0

    def answered(self, place: int, answer: Outputs) -> None:
        self._size += sum(map(len, answer.values)) + sum(len(tensor.data) for tensor in answer.tensors)
        if self._size > ANSWER_BYTES_MAX:
            self._answers = []
            self.fail(TooLarge(f"the answer is larger than {ANSWER_BYTES_MAX >> 20} MiB: {FEWER}"))
        if self.prediction.over:
            return
        self._answers[place] = answer
        answers = [one for one in self._answers if one is not None]
        if len({one.version for one in answers}) > 1:
            self.fail(Conflict("the model was replaced by a new version between two rows: send the request again"))
        elif len(answers) == len(self._answers) and not self.prediction.over:
            self.prediction.over = True
            self.prediction.done(_joined(answers))

    def fail(self, error: IdunnoError) -> None:
        """One part without an answer is enough: the others are not asked any more."""
        for part in self.parts:
            part.over = True
        if not self.prediction.over:
            self.prediction.over = True
            self.prediction.failed(error)


def _cut(content: PackedRows, rows: int) -> Iterator[PackedRows]:
    sizes = [len(data) // content.rows for data in content.inputs]
    for first in range(0, content.rows, rows):
        last = min(first + rows, content.rows)
        parts = tuple(data[first * size : last * size] for data, size in zip(content.inputs, sizes, strict=True))
        yield PackedRows(parts, last - first, content.digest)


def _joined(answers: Sequence[Outputs]) -> Outputs:
    values = tuple(value for answer in answers for value in answer.values)
    tensors = tuple(map(_one, zip(*(answer.tensors for answer in answers), strict=True)))
    note = next((answer.note for answer in answers if answer.note), "")
    return Outputs(answers[0].version, values, tensors, note)


def _one(parts: Sequence[Tensor]) -> Tensor:
    """An output for the rows of all parts."""
    first = parts[0]
    if first.type in ("text", "json"):
        data = b"[" + b",".join(filter(None, (part.data[1:-1] for part in parts))) + b"]"
    else:
        data = b"".join(part.data for part in parts)
    return Tensor(first.name, first.type, (sum(part.shape[0] for part in parts), *first.shape[1:]), data)
