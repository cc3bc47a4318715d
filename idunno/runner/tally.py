# Counts the answers of a task.
#
# Rule 1: an error is a query's own only if the model answers others. So a task whose queries the
#         model rejects all fails as a whole.
from __future__ import annotations

from collections.abc import Sequence

from idunno.inputs.common.rows import Bad
from idunno.runner.interface.model import BatchRejected, Rejected, RowOutput


def are_good(answers: Sequence[RowOutput | Bad]) -> bool:
    """Whether no query has an error. This looks at the types in C, because there are millions."""
    return set(map(type, answers)) <= {RowOutput}


class Tally:
    def __init__(self) -> None:
        self.done = self.errors = 0
        self.short: list[int] = []  # queries for which there was no memory
        self._rejected, self._reason = 0, ""

    def add(self, first: int, answers: Sequence[RowOutput | Bad]) -> None:
        """`first`: the number of the first query."""
        if are_good(answers):
            self.done += len(answers)
            return
        bad = [(at, answer) for at, answer in enumerate(answers, first) if isinstance(answer, Bad)]
        self.done, self.errors = self.done + len(answers) - len(bad), self.errors + len(bad)
        for at, answer in bad:
            if isinstance(answer, Rejected):
                self._rejected, self._reason = self._rejected + 1, self._reason or answer.reason
                if answer.lacks_memory:
                    self.short.append(at)

    def check(self) -> None:
        """Raises BatchRejected if the model rejected queries, and answered none."""
        if self._rejected and not self.done:
            raise BatchRejected(self._rejected, self._reason)
