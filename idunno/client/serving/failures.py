# The reasons why queries of a finished job failed, with counts.
#
# Rule 1: the reason of the first failed query comes first. The others follow, sorted by how many
#         queries they concern.
# Rule 2: reasons that differ only in numbers are one kind. The first of them stands for all.
from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from idunno.base.errors import Conflict, Corrupt
from idunno.base.structs import AsDataclass
from idunno.client.serving.models import shortened
from idunno.scheduler.api.calls import JobInfo

REASONS_SHOWN: Final = 4
"""The most reasons in one line. If there are more, the last place tells how many others there
are."""
_NUMBER: Final = re.compile(r"\b\d+(\.\d+)?\b")


class Failure(msgspec.Struct, AsDataclass, frozen=True):
    """Queries that failed for the same reason."""

    queries: int
    error: str


class FinishedJob(JobInfo, frozen=True, dict=True):
    """A finished job, with the reasons why queries failed.

    Of a large job, only the first failed queries are counted.
    """

    failures: list[Failure] = msgspec.field(default_factory=list)

    @property
    def succeeded(self) -> int:
        """The number of queries with an output."""
        return self.done - self.errors

    def results(self) -> Any:
        """Give each query's result, as `results` of the Job does.

        A copy that was saved or sent elsewhere has no connection: there use `cluster.results(job)`.
        """
        if "_results" not in self.__dict__:
            raise Conflict(f"this copy of job {self.job} has no connection: use cluster.results({self.job!r})")
        return self.__dict__["_results"]()

    def with_results(self, results: Callable[[], object]) -> FinishedJob:
        """This job, whose `results` are those that `results` gives."""
        self.__dict__["_results"] = results
        return self

    @property
    def failed(self) -> int:
        """The number of queries that have an error, belong to a failed task, or never ran."""
        return self.queries - self.succeeded


class _Row(msgspec.Struct):
    error: str | None = None


_ROWS: Final = msgspec.json.Decoder(_Row)


def errors_in(lines: Iterable[bytes]) -> Iterator[str]:
    """The errors among results as JSON lines. Raises Corrupt."""
    for line in lines:
        if b'"error"' not in line:
            continue
        try:
            error = _ROWS.decode(line).error
        except msgspec.MsgspecError as reason:
            raise Corrupt(f"a line of the results is not valid: {reason}") from reason
        if error is not None:
            yield error


def by_reason(errors: Counter[str]) -> list[Failure]:
    """The failures by kind, sorted as in rule 1. `errors` counts queries, in the order in which the
    reasons came up."""
    kinds: dict[str, Failure] = {}
    for error, count in errors.items():
        kind = _NUMBER.sub("#", error)
        known = kinds.get(kind)
        kinds[kind] = Failure(count + known.queries, known.error) if known is not None else Failure(count, error)
    first, *others = kinds.values()
    return [first, *sorted(others, key=lambda failure: -failure.queries)]


def failure_text(job: FinishedJob) -> str:
    """`3 of 5 queries failed: 2x has shape [65], ...; 1x is no image ...`."""
    text = f"{job.failed} of {job.queries} queries failed"
    if not job.failures:
        return text
    counted = sum(failure.queries for failure in job.failures)
    if counted < job.failed:
        text += f", of the first {counted} of them"
    reasons = [f"{failure.queries}x {shortened(failure.error)}" for failure in job.failures]
    if len(reasons) > REASONS_SHOWN:
        others = len(reasons) - REASONS_SHOWN + 1
        reasons[-others:] = [f"{others} other reasons"]
    return f"{text}: {'; '.join(reasons)}"
