"""Whether a version may have several processes (decision 78).

A version records its *replication*, which says what holds while its worker counts leave that open.
So a later change of the counts takes effect without a deploy.
"""

from __future__ import annotations

from typing import Final, NamedTuple

REPLICATION_SINCE: Final = 9

FREE: Final = ""
"""Of models, of apps that promise to work with replicas, and of all versions before 0.6.0."""
SINGLE: Final = "single"
"""One process in the cluster, unless the counts ask for several workers."""
INHERITED: Final = "inherited"
"""Replicas like the version before, unless the counts allow only one worker."""
REPLICATIONS: Final = (FREE, SINGLE, INHERITED)


class WorkerCounts(NamedTuple):
    """The values of `--workers`, `--min-workers` and `--max-workers`; 0: not given."""

    wanted: int = 0
    minimum: int = 0
    maximum: int = 0

    def before(self, others: WorkerCounts) -> WorkerCounts:
        """These counts if any is given, and else the others."""
        return self if any(self) else others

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
