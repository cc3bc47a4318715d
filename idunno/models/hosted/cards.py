"""A container's reservation of GPUs, as its worker and its users see it (decision 107)."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from idunno.models.hosted.devices import Gpu

RESERVATIONS_SINCE: Final = 10
"""The state machine version that records them."""
CARDS_MAX: Final = 64
"""For one replica; the largest machines have 16."""
WHOLE: Final = 1 << 60
"""In place of the bytes of a whole card: more than any has, whatever size its node reports."""


class Slot(msgspec.Struct, frozen=True):
    """One replica of a version on a worker, which runs exactly one container for it."""

    number: int  # unique among the replicas of its deployment
    cards: tuple[str, ...]  # as in Device.id
    may_restart: bool = False  # it is its turn to stop, and start with new settings


class Cards(NamedTuple):
    """The GPUs of one container. This never leaves the node."""

    gpus: tuple[Gpu, ...] = ()
    is_shared: bool = False  # it has a share of each, so other containers may run on them


NO_CARDS: Final = Cards()


class CardHolder(msgspec.Struct, frozen=True):
    """A version that has reserved a card, or a share of it."""

    model: str
    version: int
    memory_bytes: int  # reserved
