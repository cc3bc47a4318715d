# This node's own health score, and the time that a suspect gets to refute a suspicion.
#
# Rule 1: (LHA-Probe) whatever speaks against this node raises its score: a probe to which not even
#         a helper replied, a suspicion of this node that it had to refute, or an own timer that
#         fired late. A response lowers the score.
# Rule 2: the score stretches this node's own probes, never the others'. An ill node accuses slowly,
#         and healthy nodes still accuse a dead one quickly.
# Rule 3: (LHA-Suspicion) the more members accuse a suspect independently, the shorter its time.
#
# Source: Lifeguard (arXiv 1707.00788), sections III.A and III.B. Unlike in the paper, a failed
# probe by itself does not raise the score, nor does a single missing nack. Otherwise three members
# that die together would slow down the nodes that must notice it.
from __future__ import annotations

from math import log
from typing import Final

SCORE_MAX: Final = 8
"""S in the paper. A probe then takes nine times as long."""


class LocalHealth:
    def __init__(self) -> None:
        self.score = 0

    @property
    def stretch(self) -> int:
        """The factor for a probe's times."""
        return self.score + 1

    def worse(self) -> None:
        self.score = min(SCORE_MAX, self.score + 1)

    def better(self) -> None:
        self.score = max(0, self.score - 1)


def suspicion_ms(min_ms: int, max_ms: int, confirmations: int, wanted: int) -> int:
    """How long a suspect may defend itself when `confirmations` members accuse it besides the
    first.

    max(Min, Max - (Max - Min) * log(C + 1) / log(K + 1)), K = `wanted` confirmations for the
    shortest time.
    """
    return max(min_ms, round(max_ms - (max_ms - min_ms) * log(confirmations + 1) / log(wanted + 1)))
