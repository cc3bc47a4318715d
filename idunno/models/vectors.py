# Whether two versions of an embedding model give vectors that can be mixed in one index.
from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

PROBES: Final = ("The cat sleeps on the sofa.", "Quarterly revenue rose by 4 percent, and the shares followed.")
"""A signature stores the vectors of these texts, so they never change."""
SAME_COSINE: Final = 0.9999
CLOSE_COSINE: Final = 0.97
"""The same model in int8 stays above this. Models that were trained apart are far below."""
LENGTH_TOLERANCE: Final = 0.1

Vectors = Sequence[Sequence[float]]


def comparison(old: Vectors, new: Vectors) -> tuple[bool, str]:
    """Whether the vectors of PROBES fit each other, and how they differ; "": they do not differ."""
    if len(old) != len(new):
        return False, "they could not be compared"
    if len(old[0]) != len(new[0]):
        return False, f"they have {len(new[0])} dimensions instead of {len(old[0])}"
    cosine, ratio = 1.0, 1.0
    for one, other in zip(old, new, strict=True):
        before, after = math.hypot(*one) or 1.0, math.hypot(*other) or 1.0
        cosine = min(cosine, sum(x * y for x, y in zip(one, other, strict=False)) / before / after)
        ratio = max(ratio, after / before, key=lambda x: abs(math.log(x)))
    if cosine >= CLOSE_COSINE and abs(ratio - 1) > LENGTH_TOLERANCE:
        return False, f"they are {ratio:.2g} times as long"
    return (
        cosine >= CLOSE_COSINE,
        "" if cosine >= SAME_COSINE else f"the same text has a cosine similarity of {cosine:.3f}",
    )
