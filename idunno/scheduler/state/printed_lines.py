# Who sees the last lines of a model's process in an error.
#
# Rule 1: only the model's owner and admins do. A process serves many users, so what it has printed
#         may hold the data of others.
from __future__ import annotations

from typing import Final

from idunno.wire.calls import Actor, Role

LAST_LINES: Final = "; last lines: "
"""They follow this, to the end of the error."""


def without_lines(error: str) -> str:
    return error.partition(LAST_LINES)[0]


def as_told_to(actor: Actor, owner: str, error: str) -> str:
    """`owner`: that of the model."""
    return error if actor.name == owner or actor.may(Role.ADMIN) else without_lines(error)


def as_told_over_http(model: str, death: str) -> str:
    """How a process ended, and where to find its last lines."""
    if LAST_LINES not in death:
        return death
    way = f"the model's owner sees what it printed by sending the same input with `idunno predict {model}`"
    return f"{without_lines(death)}; {way}"
