# The rows that failed alone on a worker, until their
# tasks have a result (worker/tasks/poison_rows.py has the search).
#
# Rule 1: this is soft state of one leader. After a change of leader, one more attempt searches for
#         them again.
# Rule 2: an attempt that finds new ones has made progress. So such an attempt is never the task's
#         last, up to QUERIES_MAX rows of the task.
from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

QUERIES_MAX: Final = 256


class PoisonRows:
    def __init__(self) -> None:
        self._found: defaultdict[str, dict[int, frozenset[int]]] = defaultdict(dict)

    def of(self, job: str, task: int) -> list[int]:
        return sorted(self._found[job].get(task, ())) if job in self._found else []

    def add(self, job: str, task: int, queries: Iterable[int]) -> bool:
        """Returns whether any row is new, so that the task deserves another attempt."""
        known = frozenset(self.of(job, task))
        found = known.union(queries)
        if found == known or len(found) > QUERIES_MAX:
            return False
        self._found[job][task] = found
        return True

    def drop(self, job: str, task: int | None = None) -> None:
        """Forget the poison rows of one task, or of the whole job."""
        if task is None:
            self._found.pop(job, None)
        elif job in self._found:
            self._found[job].pop(task, None)
