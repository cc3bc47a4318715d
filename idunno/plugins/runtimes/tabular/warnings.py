"""Refuses, or warns of, a new booster that may have to be called in a way that no file records.

Neither changes how a model is called, because both rest on signs, not on proof (decision 46).
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import EXPECT, ModelFailed, Parts
from idunno.plugins.runtimes.tabular.boosters import XGBoost
from idunno.plugins.runtimes.tabular.estimators import has_only_raw_scores
from idunno.plugins.runtimes.tabular.walk import Walk, split_last, steps_of

_WHERE: Final = "the .toml file beside the saved model (`idunno docs table-models`)"
ROUNDS_READ: Final = 30
SPARSE_SPLITS_MIN: Final = 0.02
"""A share of all splits, by their rows. Chance seldom gives a dense table with gaps so many."""
_WITH_EXPOSURE: Final = ("poisson", "tweedie", "gamma")
_BESIDE_ONE: Final = np.array([2.00001, 2.000001, -0.00001, -0.000001])
"""Where XGBoost's tree methods split a column that has only ones and missing values."""


def refuse_sparse(model: Any, walk: Walk) -> None:
    """For a model whose model.toml has no number as `missing`. Raises ModelFailed."""
    saved, has_named_steps = walk.saved, walk.names and id(steps_of(model)[0]) not in walk.boosters
    if walk.has_sparse or has_named_steps or (saved is not None and (saved.container == "scipy" or saved.has_gaps)):
        return  # it gets a sparse matrix, or was not trained on one
    if any(_looks_sparse(one) for one in walk.boosters.values() if isinstance(one, XGBoost)):
        how = f"Add the line `missing = 0` to {_WHERE}, or `missing = nan` if it was trained on a dense table"
        if saved is not None:
            how = "Give `example=scipy.sparse.csr_matrix(X)`, or if it was trained on a dense table, rows with NaN"
        raise ModelFailed(f"its trees show that XGBoost was trained on a sparse matrix, where 0 is missing. {how}")


def warnings_of(model: Any, walk: Walk, settings: Parts) -> Iterator[str]:
    """`walk` has the settings applied."""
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
    """Whether a column has had only ones, or positive columns were mostly missing."""
    if model.booster.feature_types or not np.isnan(model.missing):  # only a DataFrame gives it types
        return False
    sparse = total = 0
    for splits in _splits_by_column(model.booster):
        thresholds, is_left, rows, shares = map(np.array, zip(*splits, strict=True))
        share = np.average(shares, weights=rows)
        if np.isin(thresholds.round(6), _BESIDE_ONE).all() and share > 1 / 3:
            return True
        # A split that isolates missing values is just below 0, just above twice the largest count,
        # or above all splits that send them left.
        excess = np.where(thresholds > 2, thresholds % 2, -thresholds)
        isolates = ((excess > 0) & (excess < 2e-5)) | (thresholds > max(thresholds[is_left], default=np.inf))
        if share > 0.5 and thresholds.min() > -2e-5:
            sparse += rows[isolates & (shares > 0.5)].sum()
        total += rows.sum()
    return sparse > total * SPARSE_SPLITS_MIN


def _splits_by_column(booster: Any) -> list[list[tuple[float, bool, float, float]]]:
    """For each split of the first trees: its threshold, whether missing values go left, the weight
    of its training rows, and the share of that on the side of missing values."""
    try:
        first = booster[: min(ROUNDS_READ, booster.num_boosted_rounds())]
        nodes = list(map(json.loads, first.get_dump(with_stats=True, dump_format="json")))
    except (ValueError, IndexError, TypeError, AttributeError):
        return []  # it has no trees, or its release does not show them
    found = defaultdict(list)
    for node in nodes:  # grows during the loop
        if node.get("cover") and isinstance(threshold := node.get("split_condition"), int | float):
            nodes += node["children"]
            is_left, rows = node["missing"] == node["yes"], node["cover"]
            found[node["split"]].append((threshold, is_left, rows, node["children"][not is_left]["cover"] / rows))
    return list(found.values())
