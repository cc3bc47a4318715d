"""The offset of a booster: an input column that is added to its raw score, before the link.

XGBoost calls it `base_margin`, LightGBM `init_score` and CatBoost `baseline`. None of them records
that a model was trained with one, so model.toml names it (decision 46).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from idunno.plugins.runtimes.interface import InvalidArgument, Parts, model_toml
from idunno.plugins.runtimes.tabular.boosters import LightGBM, as_in_lightgbm
from idunno.plugins.runtimes.tabular.columns import NUMBER, Offset
from idunno.plugins.runtimes.tabular.walk import Walk, split_last


def add_offset(walk: Walk, model: Any, settings: Parts) -> None:
    """Make the offset one of the walk's columns. Raises InvalidArgument."""
    if why := _why_not(walk, model):
        raise InvalidArgument(f"{model_toml.NAME}: offset cannot apply, because {why}: omit it, or write a model.py")
    name, features = settings.offset, list(walk.columns.values())
    if as_in_lightgbm(name) in walk.names and isinstance(walk.boosters.get(id(model)), LightGBM):
        name = as_in_lightgbm(name)
    given = [column for part in settings.inputs for column in part.columns]
    names = list(dict.fromkeys([*walk.names, name])) if walk.names else given
    if name not in names or len(names) - len(features) not in (0, 1):
        raise InvalidArgument(
            f"{model_toml.NAME}: the model names no columns, so offset needs the names of its {len(features)} features "
            "too, in their order: columns = [...]"
        )
    walk.offset = Offset(name, names.index(name), is_feature=len(names) == len(features))
    if not walk.offset.is_feature:
        is_float32 = not walk.names and all(one.is_float32 for one in features)  # an array has one type
        features.insert(walk.offset.position, replace(NUMBER, is_float32=is_float32))
    elif features[walk.offset.position].holds_text:
        raise InvalidArgument(f"{model_toml.NAME}: offset names {name}, which holds text: name a column of numbers")
    features[walk.offset.position] |= NUMBER  # a pipeline may drop it
    walk.names, walk.width = names if walk.names else [], len(names)
    walk.columns = dict(zip(walk.names or range(walk.width), features, strict=True))


def _why_not(walk: Walk, model: Any) -> str:
    _, last = split_last(model)
    booster = walk.boosters.get(id(last))
    if booster is None:
        return f"the model predicts with {type(last).__name__}, and not with XGBoost, LightGBM or CatBoost"
    if walk.width is None or walk.saved is not None:
        return "the model's first step does not show its columns"
    if isinstance(booster, LightGBM) and booster.is_forest:
        return "a random forest of LightGBM has none"
    return f"the model has {booster.scores} scores for each row" if booster.scores > 1 else ""


def offset_call(model: Any, walk: Walk, methods: Mapping[str, str]) -> Callable[[Any], Any]:
    """The function that takes a batch with its offset column, and returns the outputs of `methods`.
    Raises InvalidArgument."""
    for method in set(methods.values()) - {"predict", "predict_proba"}:
        raise InvalidArgument(f"{model_toml.NAME}: offset applies to predict and predict_proba, and not to {method}")
    steps, last = split_last(model)
    booster, offset = walk.boosters[id(last)], walk.offset
    assert offset is not None

    def predict(batch: Any) -> Any:
        table, offsets = offset.split(batch)
        for step in steps:
            table = step.transform(table)
        outputs = {name: booster.predict_from(offsets, table, method) for name, method in methods.items()}
        return outputs.get("", outputs)

    return predict
