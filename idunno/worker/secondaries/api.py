"""What a holder asks of the nodes that could be its secondary. From state machine version 12 on."""

from __future__ import annotations

from typing import Final

import msgspec

from idunno.wire.calls import Empty, Method, Role


class AskToPair(msgspec.Struct, frozen=True):
    model: str
    id: int
    epoch: int
    pairing: int
    size: int  # of the volume, in bytes
    marks: list[str]  # those of its folder that a next holder needs too


class Invitation(msgspec.Struct, frozen=True):
    token: bytes  # admits one connection at the node's port
    key: bytes  # of the stream on it


PAIR: Final = Method("secondary.pair", AskToPair, Invitation, Role.NODE, provisional=True)
"""Raises Conflict, DiskFailed and ModelFailed with the reason why this node cannot."""
ECHO: Final = Method("secondary.echo", Empty, Empty, Role.NODE, provisional=True)
