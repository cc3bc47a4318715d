# The node's RPCs that only routes of the gateway call.
from __future__ import annotations

from typing import Final

import msgspec

from idunno.wire.calls import Empty, Method, Role


class Items(msgspec.Struct, frozen=True):
    items: list[bytes]


class Dealt(msgspec.Struct, frozen=True):
    acknowledged: dict[str, int]  # the number of items, by worker
    silent: list[str]


DEAL_ITEMS: Final = Method("workers.deal", Items, Dealt, Role.READER, provisional=True)
STOP_NODE: Final = Method("node.stop", Empty, Empty, Role.ADMIN)
