"""Decides whose split computes next on a worker, and for how long (decision 100).

Rule 1: the model with the smallest lead goes first. Its lead is this worker's part of what the
        scheduler has counted, plus the rows that the scheduler did not know of then.
Rule 2: a model with cheaper rows gets shorter turns, so that no turn is a large lead.
Rule 3: a split is not held back for a model that cannot keep up: one whose rows cost COST_RATIO_MAX
        times as much, or that has had all turns for PATIENCE_S. Then only leases limit the lead.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

import msgspec

from idunno.scheduler.core.common.messages import Share
from idunno.scheduler.core.dispatch.late_models import COST_RATIO_MAX

ALONE_TURN_S: Final = 1.0
"""Without a rival, a turn ends only to report progress and to let a new task in."""
TURN_S: Final = 0.25
"""One chunk of the usual length."""
TURN_MIN_S: Final = 0.05
"""In a shorter one, the fixed cost of a call would count."""
PATIENCE_S: Final = 15.0
EVEN: Final = Share(lead=0.0, weight=1.0)


class HeldSplit(msgspec.Struct, eq=False):
    """A split on this worker."""

    model: str  # whose share its rows count in
    row_s: float  # by the sample
    served_s: float = 0.0  # when it arrived, or its model last had a turn
    is_overdue: bool = False  # it runs to its end, whatever its model's lead


class SplitShares:
    """The leads of the models whose splits have a slot or wait for one."""

    def __init__(self) -> None:
        self.splits: list[HeldSplit] = []
        self._shares: Mapping[str, Share] = {}
        self._unknown = Counter[str]()  # rows that are not in `_shares`
        self._polled = Counter[str]()  # those of them that the open poll has reported

    def on_poll(self) -> None:
        self._polled = self._unknown.copy()

    def on_response(self, shares: Mapping[str, Share]) -> None:
        self._shares = shares
        self._unknown -= self._polled
        self._polled.clear()

    def on_turn(self, model: str, rows: int, now_s: float) -> None:
        """A split of the model has scored so many more rows."""
        self._unknown[model] += rows
        for split in self.splits:
            if split.model == model:
                split.served_s = now_s

    def begin_turn(self, split: HeldSplit, now_s: float) -> None:
        split.is_overdue = self._is_overdue(split, now_s)

    def rank(self, split: HeldSplit, now_s: float) -> tuple[bool, float]:
        """The split with the lowest goes first."""
        share = self._shares.get(split.model, EVEN)
        is_paced = not (self._is_overdue(split, now_s) or self._is_too_cheap(split))
        return is_paced, share.lead + self._unknown[split.model] / share.weight

    def turn_s(self, split: HeldSplit) -> float:
        rival_s = self._rival_row_s(split)
        if not rival_s:
            return TURN_S if self._shares else ALONE_TURN_S
        if split.is_overdue or self._is_too_cheap(split):
            return TURN_S
        return max(TURN_MIN_S, TURN_S * min(1.0, 2 * split.row_s / rival_s))

    def _is_overdue(self, split: HeldSplit, now_s: float) -> bool:
        return split.is_overdue or now_s - split.served_s > PATIENCE_S

    def _is_too_cheap(self, split: HeldSplit) -> bool:
        return COST_RATIO_MAX * split.row_s < self._rival_row_s(split)

    def _rival_row_s(self, split: HeldSplit) -> float:
        """The highest cost of another model's row; 0: there is none."""
        return max((other.row_s for other in self.splits if other.model != split.model), default=0.0)
