# The reasons why rows of a finished job failed, with counts.
#
# Rule 1: the reason of the first failed row comes first. The others follow, sorted by how many rows
#         they affect.
# Rule 2: reasons that differ only in numbers are one kind. The first of them stands for all.
from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import IO, Any, Final

import msgspec

from idunno.base.errors import Conflict, Corrupt, ModelFailed, NotReady
from idunno.base.structs import AsDataclass
from idunno.models import results
from idunno.scheduler.api.calls import JobInfo, ModelInfo

REASON_CHARS: Final = 240
"""The most characters of a reason in an error, so that the error is readable as one line."""
REASONS_SHOWN: Final = 4
"""The most reasons in one line. If there are more, the last entry counts the rest."""
_NUMBER: Final = re.compile(r"\b\d+(\.\d+)?\b")


class Failure(msgspec.Struct, AsDataclass, frozen=True):
    """Rows that failed for the same reason; `queries` is their number."""

    queries: int
    error: str


class FinishedJob(JobInfo, frozen=True, dict=True):
    """A finished job, with the reasons why rows failed.

    Of a large job, only the first failed rows are counted.
    """

    failures: list[Failure] = msgspec.field(default_factory=list)

    @property
    def succeeded(self) -> int:
        """The number of rows with an output."""
        return self.done - self.errors

    def results(self) -> Any:
        """Iterate over the result of each row, like `Job.results` with `check=False`.

        A copy that was saved or sent elsewhere has no connection: there use `cluster.results(job)`.
        """
        if "_results" not in self.__dict__:
            raise Conflict(f"this copy of job {self.job} has no connection: use cluster.results({self.job!r})")
        return self.__dict__["_results"]()

    def with_results(self, results: Callable[[], object]) -> FinishedJob:
        """Set the function behind `results`, and return this job."""
        self.__dict__["_results"] = results
        return self

    @property
    def failed(self) -> int:
        """The number of rows that have an error, belong to a failed task, or never ran."""
        return self.queries - self.succeeded


class _Row(msgspec.Struct):
    error: str | None = None


_ROWS: Final = msgspec.json.Decoder(_Row)


def check_deployed(info: ModelInfo) -> None:
    """Raises NotReady, with the reason."""
    if info.stopped:
        raise NotReady(f"model {info.model} is stopped: run `idunno start {info.model}`")
    if info.state != "deployed":
        why = f" ({shortened(info.reason)})" if info.reason else ""
        state = "has failed" if info.state == "failed" else "is loading" if info.loading else f"is {info.state}"
        raise NotReady(f"model {info.model} {state}{why}: see `idunno explain {info.model}`")


def errors_in(file: IO[bytes]) -> Iterator[str]:
    """The errors among a task's results. Raises Corrupt."""
    if results.is_columnar(file):
        yield from (error for block in results.blocks(file) for _, error in sorted(block.errors.items()))
        return
    for line in file:
        if b'"error"' not in line:
            continue
        try:
            error = _ROWS.decode(line).error
        except msgspec.MsgspecError as reason:
            raise Corrupt(f"a line of the results is not valid: {reason}") from reason
        if error is not None:
            yield error


def by_reason(errors: Counter[str]) -> list[Failure]:
    """The failures by kind, sorted as in rule 1. `errors` counts rows, in the order in which the
    reasons came up."""
    kinds: dict[str, Failure] = {}
    for error, count in errors.items():
        kind = _NUMBER.sub("#", error)
        known = kinds.get(kind)
        kinds[kind] = Failure(count + known.queries, known.error) if known is not None else Failure(count, error)
    first, *others = kinds.values()
    return [first, *sorted(others, key=lambda failure: -failure.queries)]


def check_succeeded(job: FinishedJob, advice: str = "") -> None:
    """Raises ModelFailed."""
    if job.state == "success":
        return
    why, progress = job.reason or "no reason was given", ""
    if job.queries and job.dataset is None:
        is_partial = job.done < job.queries
        progress = f" ({job.done} of {job.queries} rows processed)" if is_partial else ""
        why += ("" if is_partial else _reasons(job)) + advice
    raise ModelFailed(f"job {job.job} {job.state}{progress}: {why}")


def failure_text(job: FinishedJob) -> str:
    """`3 of 5 rows failed: 2x has shape [65], ...; 1x is not an image ...`."""
    text = f"{job.failed} of {job.queries} rows failed"
    return text + _reasons(job)


def _reasons(job: FinishedJob) -> str:
    """What follows a text about the failed rows."""
    if not job.failures:
        return ""
    reasons = [f"{failure.queries}x {shortened(failure.error)}" for failure in job.failures]
    if len(reasons) > REASONS_SHOWN:
        others = len(reasons) - REASONS_SHOWN + 1
        reasons[-others:] = [f"{others} other reasons"]
    counted = sum(failure.queries for failure in job.failures)
    return (f", of the first {counted} of them: " if counted < job.failed else ": ") + "; ".join(reasons)


def shortened(reason: str, most: int = REASON_CHARS) -> str:
    """A reason cut to fit one line. `idunno explain` shows all of it."""
    line = " ".join(reason.split())
    return line if len(line) <= most else line[:most].rstrip() + " ..."
