# The rows of the online requests that a process got in one message.
from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import accumulate, pairwise
from typing import Final

import msgspec

from idunno.base.errors import IdunnoError
from idunno.base.text import join_notes
from idunno.inputs.common.rows import Bad
from idunno.ipc.inference import BatchResponse, Output, Refusal
from idunno.runner.batching.merging import Groups

SIZE_HINT: Final = "send fewer rows, or run a batch job with `idunno infer`"


class Batch(msgspec.Struct, frozen=True):
    """The rows of a batch, numbered through all its requests."""

    rows: list[int]  # the row count of each request
    groups: Groups
    errors: dict[int, IdunnoError]  # by request
    notes: dict[int, str] = {}  # by request
    blocks: dict[int, bytes] = {}  # by request: its typed outputs
    row_errors: dict[int, Bad] = {}  # by position, if the only request asks for them

    def request_of(self, index: int) -> int:
        for request, rows in enumerate(self.rows):
            if index < rows:
                return request
            index -= rows
        raise AssertionError("a row of no request")

    def fail_request(self, index: int, cls: type[IdunnoError], error: str, kind: str = "") -> None:
        """Fail the request that has this row, unless it already has an error."""
        request = self.request_of(index)
        row = index - sum(self.rows[:request])
        error = join_notes(error, self.notes.get(request, ""))  # how its input was read may explain it
        self.errors.setdefault(request, row_error(cls, error, row, self.rows[request], kind))

    def fail_all(self, error: IdunnoError) -> None:
        """Fail the requests that have no error yet."""
        for request in range(len(self.rows)):
            self.errors.setdefault(request, error)

    def response(
        self, number: int, began_s: float, outputs: list[Output] | None = None, *, apart: bool = False
    ) -> BatchResponse:
        rows, refusals = self.rows, []
        if self.errors:
            refusals = [Refusal.of(request, error) for request, error in self.errors.items()]
            rows = [0 if i in self.errors else count for i, count in enumerate(rows)]
        took_s = time.monotonic() - began_s
        sizes = {request: len(block) for request, block in self.blocks.items()} if self.blocks else {}
        return BatchResponse(number, rows, took_s, refusals, outputs or [], self.notes, apart=apart, blocks=sizes)

    def add_note(self, request: int, note: str) -> None:
        if note and note not in self.notes.get(request, ""):
            self.notes[request] = "; ".join(filter(None, (self.notes.get(request), note)))

    def spans(self) -> Iterator[tuple[int, int]]:
        """Where each request without an error begins and ends among `good_rows`."""
        return pairwise(accumulate((rows for i, rows in enumerate(self.rows) if i not in self.errors), initial=0))

    def good_rows(self) -> list[int]:
        """The rows of the requests without an error."""
        spans = enumerate(pairwise(accumulate(self.rows, initial=0)))
        return [row for request, span in spans if request not in self.errors for row in range(*span)]


def row_error(cls: type[IdunnoError], error: str, row: int, rows: int, kind: str = "") -> IdunnoError:
    """The error of a request that fails for a row. The only row of a request gets no number."""
    if rows > 1:
        return cls.of_row(row, error, kind)
    return cls(f"the row {error}" if error.startswith(("has ", "is ", "holds ", "begins ")) else error).because(kind)
