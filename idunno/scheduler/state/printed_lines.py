# Who sees the last lines of a model's process in an error.
#
# Rule 1: only the model's owner and admins do. A process serves many users, so what it has printed
#         may hold the data of others.
from __future__ import annotations

from typing import Final

LAST_LINES: Final = "; last lines: "
"""In an error message, everything after this marker is what the process printed."""


def without_lines(error: str) -> str:
    return error.partition(LAST_LINES)[0]


def redact_with_hint(model: str, reason: str) -> str:
    """Replace the last lines in a crash reason with a hint on how the owner can see them."""
    if LAST_LINES not in reason:
        return reason
    hint = f"the model's owner sees what it printed by sending the same input with `idunno predict {model}`"
    return f"{without_lines(reason)}; {hint}"
