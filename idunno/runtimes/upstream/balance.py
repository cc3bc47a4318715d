# Chooses the server for a request.
#
# Rule 1: the server with the fewest open requests of this process goes first; among equals, the one
#         that was chosen longest ago.
# Rule 2: a server that has failed is paused. Then one request tries it, and the pause doubles if
#         that fails too.
# Rule 3: a paused server is still tried last, because one client's input may make all fail.
# Rule 4: a conversation goes to the first server in its own order that is not overloaded, since
#         that one has its prompt cached.
from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from idunno.ipc.prompts import draw

PAUSE_S: Final = 1.0
PAUSE_MAX_S: Final = 15.0
OVERLOAD_FACTOR: Final = 1.25
OVERLOAD_REQUESTS: Final = 2
"""A server is overloaded at this factor of the idlest one's open requests, plus this number."""


@dataclass(slots=True)
class _Load:
    open: int = 0
    chosen_s: float = 0.0
    pause_s: float = 0.0  # 0: it works
    paused_until_s: float = 0.0


class Balance:
    """Servers are numbered from 0."""

    def __init__(self, count: int) -> None:
        self._loads = [_Load() for _ in range(count)]

    def working(self) -> int:
        return sum(not load.pause_s for load in self._loads)

    def begin(self, among: Collection[int], now_s: float, conversation: bytes = b"") -> int:
        """`conversation`: its hash. The caller must `end` the request."""
        loads = [self._loads[server] for server in among]
        fewest = min((load.open for load in loads if now_s >= load.paused_until_s), default=0)

        def rank(server: int) -> tuple[bool, int, float]:
            load = self._loads[server]
            is_paused = now_s < load.paused_until_s
            if conversation:
                is_overloaded = load.open >= OVERLOAD_FACTOR * fewest + OVERLOAD_REQUESTS
                return is_paused, is_overloaded, draw(conversation, str(server))
            return is_paused, load.open, load.chosen_s

        load = self._loads[server := min(among, key=rank)]
        load.open, load.chosen_s = load.open + 1, now_s
        if load.pause_s and now_s >= load.paused_until_s:
            load.pause_s = min(2 * load.pause_s, PAUSE_MAX_S)
            load.paused_until_s = now_s + load.pause_s
        return server

    def end(self, server: int) -> None:
        self._loads[server].open -= 1

    def on_response(self, server: int) -> None:
        self._loads[server].pause_s = self._loads[server].paused_until_s = 0.0

    def on_failure(self, server: int, now_s: float) -> None:
        load = self._loads[server]
        load.pause_s = load.pause_s or PAUSE_S
        load.paused_until_s = now_s + load.pause_s
