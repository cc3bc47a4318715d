"""Whether a version may have several processes (decision 78), or none while it is idle.

A version records its *replication*, which says what holds while its worker counts leave that open.
So a later change of the counts takes effect without a deploy.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from idunno.base.errors import Conflict

FREE: Final = ""
"""Of models, of apps that promise to work with replicas, and of all versions before 0.6.0."""
SINGLE: Final = "single"
"""One process in the cluster, unless the counts ask for several workers."""
INHERITED: Final = "inherited"
"""Replicas unless the counts allow only one worker. Releases up to 0.8.0 have recorded it."""
REPLICATIONS: Final = (FREE, SINGLE, INHERITED)


class WorkerCounts(NamedTuple):
    """The values of `--workers`, `--min-workers` and `--max-workers`; 0: not given."""

    wanted: int = 0
    minimum: int = 0
    maximum: int = 0

    def before(self, others: WorkerCounts) -> WorkerCounts:
        """These counts if any is given, and else the others."""
        return self if any(self) else others

    def over(self, old: WorkerCounts) -> WorkerCounts:
        """These counts, and of the old ones those that they leave open and do not contradict."""
        most = self.maximum or self.wanted
        wanted = self.wanted or (old.wanted if self.minimum <= old.wanted <= (most or old.wanted) else 0)
        minimum = self.minimum or (old.minimum if old.minimum <= (most or old.minimum) else 0)
        return WorkerCounts(wanted, minimum, self.maximum or (old.maximum if old.maximum >= max(self) else 0))

    @property
    def allow_only_one(self) -> bool:
        return self.maximum == 1 or (self.wanted == 1 and self.minimum <= 1)

    @property
    def ask_for_several(self) -> bool:
        return max(self) > 1 and not self.allow_only_one


def is_one_process(replication: str, counts: WorkerCounts) -> bool:
    if replication == INHERITED:
        return counts.allow_only_one
    return replication == SINGLE and not counts.ask_for_several


def flag_against_sleep(gpus: int, min_workers: int) -> str:
    """The flag with which a version always has a process; "" if it may sleep."""
    if gpus:
        return "--gpus"
    return "--min-workers" if min_workers else ""


def check_may_sleep(model: str, version: str, gpus: int, min_workers: int) -> None:
    """For a name with `--sleep-after`. `version` is its subject in the message. Raises Conflict."""
    if flag := flag_against_sleep(gpus, min_workers):
        raise Conflict(
            f"{model} sleeps when it is idle, but {version} has `{flag}`, which keeps it loaded: "
            f"do without that, or first run `idunno config {model} --unset sleep-after`"
        )
