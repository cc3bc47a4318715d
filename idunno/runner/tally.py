# Counts the outputs and errors of a task.
#
# Rule 1: an error is a row error only if the model succeeds on other rows. So a task fails as a
#         whole if the model rejects all its rows.
from __future__ import annotations

from collections.abc import Sequence

from idunno.inputs.common.rows import Bad
from idunno.runner.interface.model import BatchRejected, Rejected, RowOutput


def has_no_errors(results: Sequence[RowOutput | Bad]) -> bool:
    """Whether no row has an error. The loop runs in C, because there are millions of rows."""
    return set(map(type, results)) <= {RowOutput}


class Tally:
    def __init__(self) -> None:
        self.done = self.errors = 0
        self.out_of_memory: list[int] = []  # row numbers
        self._rejected, self._first_reason = 0, ""

    def add(self, first: int, results: Sequence[RowOutput | Bad]) -> None:
        """`first`: the number of the first row."""
        if has_no_errors(results):
            self.done += len(results)
            return
        bad = [(row, result) for row, result in enumerate(results, first) if isinstance(result, Bad)]
        self.done, self.errors = self.done + len(results) - len(bad), self.errors + len(bad)
        for row, result in bad:
            if isinstance(result, Rejected):
                self._rejected, self._first_reason = self._rejected + 1, self._first_reason or result.reason
                if result.lacks_memory:
                    self.out_of_memory.append(row)

    def check(self) -> None:
        """Raises BatchRejected if the model rejected rows, and succeeded on none."""
        if self._rejected and not self.done:
            raise BatchRejected(self._rejected, self._first_reason)
