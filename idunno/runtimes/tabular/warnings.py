"""Warnings at deploy about boosters that may have to be called in a way that no file records.

They rest on guesses, so they never change how a model is called (decision 74).
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from idunno.models.kinds.usage import EXPECT
from idunno.models.parts import Parts
from idunno.runtimes.common.tables import has_only_raw_scores
from idunno.runtimes.tabular.boosters import XGBoost
from idunno.runtimes.tabular.walk import Walk, split_last
from idunno.runtimes.trees.ensemble import UnusableTrees
from idunno.runtimes.trees.xgboost import groups_of

_WHERE: Final = "the .toml file beside the saved model (`idunno docs table-models`)"
ROUNDS_READ: Final = 30
_WITH_EXPOSURE: Final = ("poisson", "tweedie", "gamma")
_BESIDE_ONE: Final = np.array([2.00001, 2.000001, -0.00001, -0.000001])
"""Where XGBoost's tree methods split a column that has only ones and missing values."""


def warnings_of(model: Any, walk: Walk, settings: Parts) -> Iterator[str]:
    """`walk` has the settings applied."""
    gets_sparse = walk.has_sparse or (walk.saved is not None and walk.saved.container == "scipy")
    xgboosts = [one for one in walk.boosters.values() if isinstance(one, XGBoost)]
    if settings.missing_number is None and not gets_sparse and any(map(_looks_sparse, xgboosts)):
        yield (
            "the trees suggest that XGBoost was trained on a sparse matrix, where 0 is a missing value. If so, its "
            f"outputs are wrong without missing = 0 in {_WHERE}; if not, set missing = nan; {EXPECT}"
        )
    last = split_last(model)[1]
    objective = walk.boosters[id(last)].objective if id(last) in walk.boosters else ""
    if not settings.offset and any(word in objective.lower() for word in _WITH_EXPOSURE):
        yield (
            f"the objective {objective} is often trained with an offset, such as log(exposure), which a model does not "
            f'record. If this one was, its outputs are wrong without offset = "COLUMN" in {_WHERE}; {EXPECT}'
        )
    if has_only_raw_scores(model) or (objective == "binary:logitraw" and hasattr(last, "predict_proba")):
        yield (
            f"with its objective, this {type(last).__name__} returns raw scores in place of probabilities: a model.py "
            f"can convert them; {EXPECT}"
        )


def _looks_sparse(model: XGBoost) -> bool:
    """Whether a column has had only ones, or most splits are on columns with missing values.
    Without such values, all splits send them to the same side."""
    if model.booster.feature_types or not np.isnan(model.missing):  # only a DataFrame gives it types
        return False
    with_missing = total = 0
    for splits in _splits_by_column(model):
        thresholds, sides = np.array(splits).T
        if (np.abs(thresholds[:, None] - _BESIDE_ONE).min(axis=1) < 2e-7).all():
            return True
        excess = thresholds % 2  # a split that isolates missing values is just above twice the largest count
        is_beyond_counts = ((excess > 0) & (excess < 2e-5)).any()
        with_missing += len(splits) if is_beyond_counts or len(set(sides)) > 1 else 0
        total += len(splits)
    return 2 * with_missing > total


def _splits_by_column(model: XGBoost) -> list[list[tuple[float, bool]]]:
    """The thresholds of the first trees, each with the side of a missing value."""
    try:
        first = model.booster[: min(ROUNDS_READ, model.booster.num_boosted_rounds())]
        groups = groups_of(first.save_raw("json"))
    except (UnusableTrees, ValueError, IndexError, TypeError, AttributeError):
        return []  # it has no trees, or a release before 1.6 runs it, which does not show them
    found = defaultdict(list)
    for tree in (tree for group in groups for tree in group):
        for node in np.flatnonzero(tree.left >= 0):
            found[tree.feature[node]].append((tree.threshold[node], tree.missing_left[node]))
    return list(found.values())
