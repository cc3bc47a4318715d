# Reads the cause from the text of a record that was written below state machine version 12.
#
# Rule 1: the state machine replays old logs with these patterns, so they never change.
# Rule 2: our messages keep these words as long as a cluster can run below that version.
from __future__ import annotations

import re
from typing import Final

from idunno.base.causes.cause import NO_CAUSE, Cause, Why

CAUSES_SINCE: Final = 12


def cause_to_store(cause: Cause | None, machine_version: int) -> Cause | None:
    """None below the version from which all nodes read a record's cause."""
    return (cause or NO_CAUSE) if machine_version >= CAUSES_SINCE else None


def cause_of_attempt(error: str) -> Cause:
    return Cause(Why.WORKER_LOST) if error.startswith("worker ") else NO_CAUSE


def cause_of_setup(error: str) -> Cause:
    if "strict refuses it" in error:
        return Cause(Why.STRICT_REPLAY)
    found = re.search(r": it (.*?), so it does not take over", error)
    return Cause(Why.UNANSWERED_REPLAY, reason=found[1]) if found else NO_CAUSE
