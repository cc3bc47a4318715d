# How many worlds the tests search: a tenth, always the same ones, and all with IDUNNO_LONG=1.
from __future__ import annotations

import math
import os
from collections.abc import Sequence
from typing import Final

SHARE: Final = 1.0 if os.environ.get("IDUNNO_LONG") else 0.1


def seeds(count: int) -> range:
    return range(math.ceil(count * SHARE))


def share(amount: int) -> int:
    """Of a time for which nothing may go wrong: a fifth."""
    return amount if SHARE == 1 else round(amount / 5)


def examples(count: int) -> int:
    """For Hypothesis: a third, but at least ten."""
    return count if SHARE == 1 else min(count, max(10, count // 3))


def cases[T](usual: Sequence[T], long: Sequence[T]) -> list[T]:
    """`long` are more of the same kind, which only the long search tries."""
    return [*usual, *long] if SHARE == 1 else [*usual]
