"""The ways in which generated programs change a fitted model. Trees are never edited in place."""

from __future__ import annotations

import operator
from functools import partial

import numpy as np

from tests.unit.plugins.runtimes.in_place.observations import note_user_call

PARAMETERS = {
    "handle_unknown": "error",
    "missing": 1.0,
    "func": np.square,
    "k": 1,
    "norm": "l1",
    "ngram_range": (2, 2),
    "dtype": np.float32,
    "feature_range": (0.2, 0.6),
    "separator": ":",
    "transformer_weights": {"numbers": 2, "one": 2},
}


def library_of(value) -> str:
    return type(value).__module__.partition(".")[0]


def parts_of(value) -> list:
    """The estimators and boosters at any depth."""
    if isinstance(value, np.ndarray) and value.dtype == object:
        value = value.tolist()
    if isinstance(value, list | tuple):
        return [part for item in value for part in parts_of(item)]
    if not isinstance(value, type) and (hasattr(value, "fit") or type(value).__name__ == "Booster"):
        # Histogram boosting reads out of bounds if its private preprocessor is changed.
        attributes = vars(value) | {"_preprocessor": None}
        return [value, *parts_of([item for name, item in attributes.items() if f"{name}_" not in attributes])]
    return []


def _swap(items, first, second):
    items[first], items[second] = items[second], items[first]


def _override(part, method):
    def own(X, *args, **kwargs):
        note_user_call(X)
        return getattr(type(part), method)(part, X, *args, **kwargs)

    setattr(part, method, own)


def _of_attributes(part):
    for name, value in vars(part).items():
        if name.startswith("_"):
            continue
        if name in PARAMETERS:
            yield f"set_params({name})", partial(part.set_params, **{name: PARAMETERS[name]})
        elif isinstance(value, bool) and name not in ("verbose", "warm_start", "sparse_output_"):
            yield f"negate {name}", partial(setattr, part, name, not value)
        elif isinstance(value, float) and (name.endswith("_") or name in ("learning_rate", "threshold")):
            yield f"update {name}", partial(vars(part).update, {name: value / 2})
        elif isinstance(value, np.ndarray) and value.dtype.kind == "f":
            yield f"assign {name}", partial(setattr, part, name, value + 1)
            yield f"narrow {name}", partial(setattr, part, name, value.astype(np.float32))
            yield f"scale {name}", partial(operator.imul, value, 1.5)
            yield f"edit {name}", partial(operator.setitem, value.flat, -1, 0.25)
        elif name in ("classes_", "feature_names_in_", "support_"):
            yield f"swap {name}", partial(_swap, value, 0, -1)
        elif name in ("categories_", "encodings_"):
            yield f"swap {name}", partial(_swap, value[0], 0, -1)
        elif name == "vocabulary_":
            yield f"swap {name}", partial(_swap, value, min(value), max(value))
        elif name in ("estimators_", "transformers_", "calibrated_classifiers_", "steps") and len(value) > 1:
            yield f"slice {name}", partial(setattr, part, name, value[1:])
            yield f"swap {name}", partial(_swap, value, 0, 1)
    if "feature_names_in_" in vars(part):
        yield "delete feature_names_in_", partial(delattr, part, "feature_names_in_")
    if hasattr(part, "set_output"):
        yield "set_output", partial(part.set_output, transform="pandas")
    if hasattr(part, "sparsify"):
        yield "sparsify", part.sparsify
    for method in ("transform", "predict", "decision_function"):
        if hasattr(part, method):
            yield f"override {method}", partial(_override, part, method)


def _of_xgboost(booster, training):
    from xgboost import DMatrix

    yield "update", lambda: booster.update(DMatrix(*training(), enable_categorical=True), 9)
    yield "load_model", lambda: booster.load_model(booster[:2].save_raw("ubj"))
    yield "set_attr", lambda: booster.set_attr(best_iteration="1")
    yield "best_iteration", lambda: setattr(booster, "best_iteration", 0)
    yield "set_param", lambda: booster.set_param("objective", "reg:squarederror")
    yield "load_config", lambda: booster.load_config(booster.save_config().replace(":logistic", ":logitraw"))
    yield "feature_names", lambda: setattr(booster, "feature_names", list("uvwxyz"[: booster.num_features()]))


def _of_lightgbm(booster):
    yield "set_leaf_output", lambda: booster.set_leaf_output(0, 0, 3.5)
    yield "shuffle_models", booster.shuffle_models
    yield "model_from_string", lambda: booster.model_from_string(booster.model_to_string(num_iteration=2))
    yield "best_iteration", lambda: setattr(booster, "best_iteration", 1)
    if booster.pandas_categorical:
        yield "pandas_categorical", booster.pandas_categorical[0].reverse
    if getattr(booster, "train_set", None) is not None:
        yield "update", booster.update
        yield "rollback_one_iter", booster.rollback_one_iter


def _of_catboost(model):
    def load():
        other = model.copy()
        other.shrink(1)
        model.load_model(blob=other._serialize_model())

    yield "load_model", load
    yield "shrink", lambda: model.shrink(min(2, model.tree_count_))
    yield "set_leaf_values", lambda: model.set_leaf_values(model.get_leaf_values() * 2)
    yield "set_scale_and_bias", lambda: model.set_scale_and_bias(0.5, model.get_scale_and_bias()[1])
    yield "set_feature_names", lambda: model.set_feature_names(list("dcba"))
    yield "set_probability_threshold", lambda: model.set_probability_threshold(0.6)


def edits_of(part, training) -> dict:
    """Functions that change the part, by name. `training` returns new rows and their targets."""
    if library_of(part) == "catboost":
        return dict(_of_catboost(part))
    if type(part).__name__ != "Booster":
        return dict(_of_attributes(part))
    edits = dict(_of_xgboost(part, training) if library_of(part) == "xgboost" else _of_lightgbm(part))
    if "rollback_one_iter" in edits:
        del edits["model_from_string"]  # LightGBM would crash in the next update
    return edits
