"""How often a task is tried."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from idunno.coordinator.state_machine.schema.records import Attempt, JobRecord

ATTEMPTS_ALLOWED: Final = 3
LOSSES_FORGIVEN: Final = 3
"""A dataset job survives any three machines, also if one task goes to each of them in turn. Further
losses count, because the task may be what kills them."""


def are_used_up(attempts: Sequence[Attempt], job: JobRecord) -> bool:
    forgiven = 0 if job.dataset is None else min(LOSSES_FORGIVEN, sum(one.was_lost for one in attempts))
    return len(attempts) - forgiven >= ATTEMPTS_ALLOWED
