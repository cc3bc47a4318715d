# Reads the cause from the text of a message that has none, because a peer of 0.8.0 has sent it.
#
# Rule 1: 0.8.0 reads these words in our messages too, so they stay as long as it may be a peer.
# Rule 2: nothing stored needs this file. It goes, with its callers' fallbacks, when 0.8.0 does.
from __future__ import annotations

import re
from typing import Final

from idunno.base.causes.cause import Cause, Why, is_of_environment

_SIGNS: Final = {
    "": (Why.KILLED_AT_TIMEOUT, "^it did not answer a request within"),
    "deadline-exceeded": (Why.REQUEST_TIMED_OUT, "^the request timed out"),
    "internal": (Why.RELEASE_REPLACED, "another release of idunno was installed while it ran"),
    "model-failed": (Why.BATCH_REJECTED, r"the model rejected a batch of \d+: ."),
    "no-quorum": (Why.QUORUM_LOST, "if too many voters are lost for good, see `idunno recover`"),
}


def cause_in(code: str, text: str) -> Cause:
    """`code`: the error's; "" for the report of a process's death."""
    kind = ""
    if code == "model-failed" and is_of_environment(text):
        kind = Why.ENVIRONMENT
    elif code in _SIGNS and re.search(_SIGNS[code][1], text):
        kind = _SIGNS[code][0]
    if responded := re.match(r"MLflow responds (\d{3} ?[A-Z_]*): ", text):
        return Cause(kind, response=responded[1])
    named = re.match(r"row (\d{1,9}): (.*)", text, re.DOTALL)
    return Cause(kind, int(named[1]), named[2]) if named else Cause(kind)
