"""What earlier releases have fixed: the wording of some errors.

Their messages and the log's records have no field for these causes, so nodes and clients of all
releases recognise them by their words, which must not change.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from idunno.base.version import REPLACED

if TYPE_CHECKING:
    from idunno.base.errors import IdunnoError

BAD_ROW: Final = "row {}: {}"
BATCH_REJECTED: Final = "the model rejected a batch of {}: {}"
WHEN_GONE: Final = "if too many voters are lost for good, see `idunno recover`"
STRICT_REFUSAL: Final = "strict refuses it"
ANSWERS_NONE: Final = ", so it does not take over"
TIMED_OUT: Final = "it did not answer a request within"


def with_bad_row(error: IdunnoError) -> IdunnoError:
    """An error from another process, with the row that its message names."""
    named = re.match(BAD_ROW.format(r"(\d{1,9})", "(.*)"), str(error), re.DOTALL)
    return error if named is None else error.of_row(int(named[1]), named[2])


def batch_rejection_in(error: str) -> str:
    """The model's reason if it has rejected a whole batch; "" for other errors."""
    found = re.search(BATCH_REJECTED.format(r"\d+", "(.*)"), error, re.DOTALL)
    return found[1] if found else ""


def is_quorum_lost(error: IdunnoError) -> bool:
    """Whether a node's NoQuorum means more than that the caller had too little time."""
    return WHEN_GONE in str(error)


def is_release_replaced(error: IdunnoError) -> bool:
    """Whether a node has failed because another release was installed under it."""
    return REPLACED in str(error)


def is_worker_lost(error: str) -> bool:
    """Whether an attempt has ended because its worker was lost, and not because it failed at the
    task. Only the scheduler's own errors begin with this word."""
    return error.startswith("worker ")


def is_strict_refusal(error: str) -> bool:
    """Whether a worker refuses a version because it has failed a strict replay."""
    return STRICT_REFUSAL in error


def unanswered_replay_in(error: IdunnoError) -> str:
    """Why a version with `must_answer` is refused; "" if its deploy has failed otherwise."""
    found = re.search(rf": it (.*?){ANSWERS_NONE}", str(error))
    return f"the new version {found[1]}" if found else ""
