# The scheduler's settings and limits.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.base.errors import InvalidArgument

SCHEDULER_WORKS: Final = ("auto", "always", "never")


class SchedulerConfig(msgspec.Struct, frozen=True, kw_only=True):
    scheduler_works: str = "auto"
    """Whether the scheduler holds models too: auto (if fewer than five nodes are present), always,
    never."""
    poll_max_s: float = 10.0
    """The longest long poll: a third of the time after which a silent worker counts as lost."""
    tick_s: float = 0.5
    """How often leases, presence and deployments are checked even if no event arrived: one
    protocol period of membership."""
    propose_s: float = 5.0
    """How long one of the scheduler's own commands may take. After a failure the next tick decides
    again."""
    waiters_max: int = 1_000
    """How many long polls about models and jobs may wait at once. Further ones return without
    waiting."""

    def __post_init__(self) -> None:
        if self.scheduler_works not in SCHEDULER_WORKS:
            raise InvalidArgument(f"scheduler_works={self.scheduler_works!r}: use one of {', '.join(SCHEDULER_WORKS)}")
