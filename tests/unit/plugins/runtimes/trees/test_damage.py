"""A damaged model is refused, or scores rows without leaving its arrays. These also run under the
sanitizers, which would see it."""

from __future__ import annotations

import json
import re
from collections import Counter
from dataclasses import fields, replace

import numpy as np
import pytest

from idunno.plugins.runtimes.trees import catboost, lightgbm, xgboost
from idunno.plugins.runtimes.trees.ensemble import Ensemble, UnusableTrees
from idunno.plugins.runtimes.trees.layout import lay_out
from tests.support.seeds import seeds
from tests.unit.plugins.runtimes.trees.generated import (
    ODD,
    assert_same_bits,
    expected_scores,
    grown,
    kernels,
    symmetric,
)

ROUNDS = len(seeds(2000))
NUMBERS = [0, 1, 2, 3, 5, 9, -1, -2, -7, 255, 256, 65_536, 2**31 - 1, 2**31, 2**32, -(2**31), 2**63, 10**30, 0.5, 1e308]
ROWS = np.random.default_rng(0).choice([*ODD, *range(6), 0.3, -1.2], (40, 4))
pytestmark = pytest.mark.filterwarnings("ignore::RuntimeWarning")


def try_all(makers):
    """Each maker returns a damaged Ensemble. Some must be refused and some accepted."""
    outcomes = Counter()
    for make in makers:
        try:
            ensemble = make()
            layout = lay_out(ensemble)
        except UnusableTrees:
            outcomes["refused"] += 1
            continue
        if ensemble.width == ROWS.shape[1]:
            outcomes["accepted"] += 1
            expected = expected_scores(ensemble, ROWS)
            for name, score in kernels(layout).items():
                assert_same_bits(score(ROWS), expected, name)
    assert min(outcomes["refused"], outcomes["accepted"]) > ROUNDS // 20, outcomes


def small(random, make=grown):
    trees = [make(random, size, random.normal(size=(4, 5)), 1, float) for size in (3, 0, 4)]
    return Ensemble([trees], np.zeros(1), 4)


def damaged_array(random, array):
    if random.random() < 0.15 or not array.size:
        return [array[1:], np.concatenate((array, array)), array[None], array[:0]][random.integers(4)].copy()
    array = array.copy()
    cells = array if array.dtype.names is None else array[random.choice(array.dtype.names)]
    value = random.choice([*ODD] if cells.dtype.kind == "f" else [*NUMBERS[:16], *range(16)])
    cells[tuple(random.integers(cells.shape))] = np.array(value).astype(cells.dtype)
    return array


@pytest.mark.slow
def test_damaged_trees():
    def make():
        ensemble = small(random)
        trees, at = ensemble.groups[0], random.integers(3)
        part = random.choice(
            ["left", "left", "right", "right", "feature", "threshold", "missing_left", "value", "edges"]
        )
        if part == "edges":
            changed = {int(random.integers(-2, 10)): random.choice(ODD, random.integers(4))}
        else:
            changed = damaged_array(random, getattr(trees[at], part))
        trees[at] = replace(trees[at], **{part: changed})
        return ensemble

    random = np.random.default_rng(0)
    try_all([make] * ROUNDS)


@pytest.mark.slow
def test_a_damaged_layout_cannot_be_made_or_is_safe_to_run():
    random, outcomes = np.random.default_rng(1), Counter()
    layouts = [lay_out(small(random, make)) for make in (grown, grown, symmetric)]
    parts = [part.name for part in fields(layouts[0]) if isinstance(getattr(layouts[0], part.name), np.ndarray)]
    for _ in range(3 * ROUNDS):
        layout, part = layouts[random.integers(3)], random.choice([*parts, *["nodes", "splits"] * 3])
        try:
            layout = replace(layout, **{part: damaged_array(random, getattr(layout, part))})
        except UnusableTrees:
            outcomes["refused"] += 1
            continue
        outcomes["accepted"] += 1
        for score in kernels(layout).values():
            assert score(ROWS).shape == (len(ROWS), 1)
    assert min(outcomes["refused"], outcomes["accepted"]) > ROUNDS // 2, outcomes


def test_the_arrays_of_a_layout_cannot_change_after_their_validation():
    with pytest.raises(ValueError, match="read-only"):
        lay_out(small(np.random.default_rng(0))).nodes["child"][0] = 99


def damaged_text(random, text):
    """A number changes or disappears, or a piece of the text does."""
    if random.random() < 0.2:
        first = random.integers(len(text))
        return text[:first] + text[first + random.choice([1, 9, 200, len(text)]) :]
    number = random.choice(list(re.finditer(r"-?\d[\d.]*([eE][-+]?\d+)?,? ?", text)))
    ending = number[0][len(number[0].rstrip(", ")) :]
    new = [*(f"{value}{ending}" for value in NUMBERS), "", number[0] * 2, f"nan{ending}", f"null{ending}"]
    return text[: number.start()] + new[random.integers(len(new))] + text[number.end() :]


def training():
    random = np.random.default_rng(0)
    rows = np.column_stack((random.integers(6, size=200), random.normal(size=(200, 3))))
    return rows, (np.isin(rows[:, 0], (0, 3, 4)) * 1 + (rows[:, 1] > 0))


@pytest.mark.parametrize(
    "settings",
    [
        {"booster": "dart", "feature_types": list("cqqq"), "enable_categorical": True},
        {"multi_strategy": "multi_output_tree"},
    ],
    ids=["dart", "vector leaves"],
)
@pytest.mark.sampled
def test_damaged_xgboost_models(settings):
    from xgboost import XGBClassifier

    model = XGBClassifier(n_estimators=2, max_depth=2, n_jobs=1, **settings)
    text, start = model.fit(*training()).get_booster().save_raw("json").decode(), np.zeros(3, np.float32)
    random = np.random.default_rng(2)
    try_all([lambda: Ensemble(xgboost.groups_of(damaged_text(random, text).encode(), start), start, 4, True)] * ROUNDS)


def test_a_lightgbm_bitset_is_not_expanded_for_several_splits():
    def model(sets):
        tree = (
            f"split_feature=0 0\nthreshold={sets}\ndecision_type=1 1\nleft_child=-1 -2\nright_child=1 -3\n"
            "leaf_value=1 2 3\ncat_boundaries=0 2 3\ncat_threshold=5 5 2"
        )
        return f"num_tree_per_iteration=1\nmax_feature_idx=0\nTree=0\n{tree}"

    assert len(lightgbm.read(model("0 1"))[1].groups[0][0].edges) == 2
    with pytest.raises(UnusableTrees):
        lightgbm.read(model("0 0"))


@pytest.mark.slow
def test_damaged_lightgbm_models():
    from lightgbm import LGBMRegressor

    model = LGBMRegressor(
        n_estimators=3, num_leaves=5, min_data_per_group=2, zero_as_missing=True, verbose=-1, n_jobs=1
    )
    text = model.fit(*training(), categorical_feature=[0]).booster_.model_to_string().partition("end of trees")[0]
    assert "cat_threshold" in text
    random = np.random.default_rng(3)
    try_all([lambda: lightgbm.read(damaged_text(random, text))[1]] * ROUNDS)


@pytest.mark.parametrize("policy", ["SymmetricTree", "Depthwise"])
@pytest.mark.sampled
def test_damaged_catboost_models(tmp_path, policy):
    from catboost import CatBoostClassifier

    model = CatBoostClassifier(2, depth=2, grow_policy=policy, verbose=0, allow_writing_files=False, thread_count=1)
    model.fit(*training()).save_model(str(tmp_path / "m.json"), format="json")
    text = json.dumps(json.loads((tmp_path / "m.json").read_bytes()) | {"model_info": None})
    random = np.random.default_rng(4)
    try_all([lambda: catboost.read(damaged_text(random, text).encode(), 4)[0]] * ROUNDS)
