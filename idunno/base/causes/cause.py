# Why something has failed, as data beside the message.
#
# Rule 1: a cause is set where the error arises. Every message and record that carries the error's
#         text for code to act on carries its cause too.
# Rule 2: None in such a field means that its writer knew no causes. Only then are the words read:
#         by previous_release.py for a message, and by stored_records.py for a record.
# Rule 3: causes cross the wire and are stored. So their values never change, and a reader may meet
#         one that it does not know.
from __future__ import annotations

import re
from enum import StrEnum
from typing import Final, NamedTuple


class Why(StrEnum):
    """The kinds of cause. An error has one only if some code acts on it."""

    BATCH_REJECTED = "batch rejected"
    ENVIRONMENT = "environment"  # a model's code has raised an exception that a row rarely causes
    KILLED_AT_TIMEOUT = "killed at timeout"
    NO_ROOM_TO_START = "no room to start"  # on the disk, so the model's code has not run
    QUORUM_LOST = "quorum lost"  # not merely too little time to ask the voters
    RELEASE_REPLACED = "release replaced"  # another release was installed under a running node
    REQUEST_TIMED_OUT = "request timed out"  # it has waited for its model until its deadline
    STRICT_REPLAY = "strict replay"
    UNANSWERED_REPLAY = "unanswered replay"  # of a version with `must_answer`; `reason` says how it did
    WORKER_LOST = "worker lost"  # the attempt has not failed at its task


class Cause(NamedTuple):
    kind: str = ""  # a Why
    row: int = -1  # the position of the row that is to blame, if one is
    reason: str = ""  # only to be shown: what is wrong with that row
    response: str = ""  # the status and error code with which MLflow's own code has responded, as in "400 BAD_REQUEST"

    def shortened(self, characters_max: int = 4_096) -> Cause:
        """Bounded, and without lone surrogates, which no encoder takes."""
        reason = self.reason[:characters_max].encode(errors="replace").decode()
        return Cause(self.kind[:64], min(self.row, 10**9), reason, self.response[:64])


NO_CAUSE: Final = Cause()

_EXCEPTION: Final = r"\b(?:\w*(?:Error|Exception|Timeout)|gaierror|out of memory)\b"
_OF_ENVIRONMENT: Final = (
    r"(?:OS|Import|ModuleNotFound|Name|FileNotFound|Permission|BrokenPipe|SSL|URL|Operational|Interface)Error"
    r"|\w*(?:Connect|Timeout|OutOfMemory)\w*|gaierror|out of memory"
    r"|RuntimeError(?!.*(?i:shape|size|dim|expected|type|tensor))"  # PyTorch rejects inputs so
    r"|AttributeError: (?:module |'(?!NoneType|DataFrame|Series|Timestamp)[A-Z])"  # a library has changed
)


def is_of_environment(exception: str) -> bool:
    """`exception`: a library's or a user's, as in "ImportError: ...". Only the first name counts,
    since the rest may quote a row."""
    name = re.search(_EXCEPTION, exception[:200])
    return name is not None and re.match(_OF_ENVIRONMENT, exception[name.start() : 400]) is not None
