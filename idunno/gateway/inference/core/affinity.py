"""Finds the process that has a conversation's prompt cached, or else the one with the most room.

Rule 1: the gateway that has the request offers it to one node at a time. That node takes it if it
        is no worse than the next best, and otherwise replies with its cost.
Rule 2: only an idle slot attracts a request. So none waits for a cache while another worker has
        room, and equal requests that come together spread.
Rule 3: equally busy processes take new conversations in turn.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from idunno.ipc.inference import Cost, Offer
from idunno.ipc.prompts import TURNS_MAX, Prefixes, draw, turns_behind
from idunno.models.openai import SlotReport

ASKED_MAX: Final = 8
"""How many nodes are asked for a conversation. Further ones are asked only if these are full."""
OFFERS_MAX: Final = 24
"""In a burst, costs rise while a request goes round. After half of these any idle slot will do,
and the last offer has no limit."""
REPORT_S: Final = 5.0
"""Open calls are polled all the time. Those in an older report have lost their gateway."""
_FULL: Final = Cost(TURNS_MAX, 1.0, -math.inf)


class Search:
    """The offers of one request. A node that fails instead of declining gets no second one."""

    def __init__(self, prefixes: Prefixes, nodes: Iterable[str]) -> None:
        self._turns = list(prefixes.turns)
        ranked = sorted(nodes, key=partial(draw, prefixes.key))
        self._costs = {node: Cost() if rank < ASKED_MAX else _FULL for rank, node in enumerate(ranked)}
        self._offers = 0

    def next_offer(self) -> tuple[str, Offer] | None:
        """None: no node is left."""
        if not self._costs or self._offers >= OFFERS_MAX:
            return None
        self._offers += 1
        node = min(self._costs, key=self._costs.__getitem__)
        del self._costs[node]
        limit = min(self._costs.values(), default=None) if self._offers < OFFERS_MAX else None
        if limit is not None and self._offers > OFFERS_MAX // 2:
            limit = max(limit, _FULL)
        return node, Offer(self._turns, limit)

    def on_declined(self, node: str, cost: Cost) -> None:
        self._costs[node] = cost


class ProcessSlots:
    """What a gateway knows of the slots of a process on its own node."""

    def __init__(self) -> None:
        self._report = SlotReport()
        self._reported_at = self._last_new_at = -math.inf

    def on_report(self, report: SlotReport, now: float) -> None:
        self._report, self._reported_at = report, now

    def cost(self, offer: Offer, pending: Sequence[Offer], slots: int, now: float) -> Cost:
        """`pending`: the offers that were taken, and are not in the report yet."""
        busy = len(pending) + (self._report.busy if now - self._reported_at < REPORT_S else 0)
        if busy < slots:
            idle = list(self._report.idle)
            for taken in pending:
                own = min(idle, key=partial(turns_behind, taken.turns), default=[])
                if turns_behind(taken.turns, own) < TURNS_MAX:
                    idle.remove(own)
            behind = min((turns_behind(offer.turns, kept) for kept in idle), default=TURNS_MAX)
            if behind < TURNS_MAX:
                return Cost(max(0, behind - 1))  # the latest turn is new everywhere
        return Cost(TURNS_MAX, busy / slots, self._last_new_at - now)

    def take(self, offer: Offer, cost: Cost, now: float) -> bool:
        """Returns whether the process takes the offer."""
        if offer.limit is not None and cost > offer.limit:
            return False
        if cost.turns_behind == TURNS_MAX:
            self._last_new_at = now
        return True
