"""Each feature's contribution to a score, as further outputs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import numpy as np

from idunno.models.parameters import BASE_VALUE, CONTRIBUTION_OUTPUTS, CONTRIBUTIONS
from idunno.models.results import WIDTH_MAX
from idunno.models.signature import Signature
from idunno.runner.interface.outputs import Columns

VALUES_AT_ONCE: Final = 500_000
"""Limits the rows of a chunk. Each value becomes a Python object."""
VALUES_MAX: Final = 10_000_000
"""For a model that gets all rows of a request or job in one call."""


class Contributions(NamedTuple):
    values: np.ndarray[Any, Any]
    """By row, score and feature. After the features comes the base value."""
    features: Sequence[str]
    classes: Sequence[str]


class Explainer(NamedTuple):
    """What a Predictor needs to add contributions."""

    of_batch: Callable[..., Contributions] | None = None
    """It takes what `predict` takes. The keyword `names` has the input's columns, or is empty."""
    size: int = 1
    """The number of values for a row."""
    rows_min: int = 1
    """A call with fewer rows is hardly quicker."""
    why_not: str = ""

    def chunk_rows(self, wanted: int) -> int:
        """`wanted`: the rows that take the time of a chunk."""
        return max(1, min(max(wanted, self.rows_min), VALUES_AT_ONCE // self.size))


NO_EXPLAINER: Final = Explainer(why_not="it runs code of another kind")


def as_tensors(found: Contributions) -> Columns:
    values = found.values[:, 0] if found.values.shape[1] == 1 else found.values
    names = np.broadcast_to(np.array(found.features, object), (len(values), len(found.features)))
    return dict(zip(CONTRIBUTION_OUTPUTS, (values[..., :-1], values[..., -1], names), strict=True))


def as_objects(found: Contributions, signature: Signature) -> Columns:
    """By feature; for a model with several scores, first by class."""
    values, scores = found.values, found.values.shape[1]
    by_score = [_by_feature(values[:, score, :-1], found.features) for score in range(scores)]
    if scores == 1:
        return {CONTRIBUTIONS: by_score[0], BASE_VALUE: values[:, 0, -1].copy()}
    named = (names for names in (signature.labels, found.classes) if len(names) == len(set(names)) == scores)
    classes = next(named, list(map(str, range(scores))))
    return {
        CONTRIBUTIONS: [dict(zip(classes, row, strict=True)) for row in zip(*by_score, strict=True)],
        BASE_VALUE: [dict(zip(classes, row, strict=True)) for row in values[:, :, -1].tolist()],
    }


def _by_feature(values: np.ndarray[Any, Any], features: Sequence[str]) -> list[dict[str, float]]:
    if len(features) <= WIDTH_MAX:
        return [dict(zip(features, row, strict=True)) for row in values.tolist()]
    # These are words of a vocabulary, or the like: nearly all are 0.
    return [{features[at]: row[at].item() for at in np.flatnonzero(row).tolist()} for row in values]
