"""The Predictor of a fitted model of tables: its inputs follow from the walk."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np
from msgspec import structs

from idunno.plugins.runtimes.interface import (
    DATETIME,
    JSON,
    TEXT,
    Column,
    InvalidArgument,
    ModelFailed,
    Predictor,
    Setup,
    TensorSpec,
    model_toml,
    objects,
)
from idunno.plugins.runtimes.interface.arrays import samples_of
from idunno.plugins.runtimes.interface.loading import BuiltInPredictor, Explainer, extended, public_fields
from idunno.plugins.runtimes.tabular.boosters import Booster, LightGBM, XGBoost
from idunno.plugins.runtimes.tabular.categories import bare
from idunno.plugins.runtimes.tabular.columns import UNKNOWN, Name, Offset, TrainedColumn, Use
from idunno.plugins.runtimes.tabular.contributions import explainer_of
from idunno.plugins.runtimes.tabular.dicts import of_dicts
from idunno.plugins.runtimes.tabular.estimators import class_of, labels_of
from idunno.plugins.runtimes.tabular.example_types import is_opaque, like_example
from idunno.plugins.runtimes.tabular.offsets import add_offset
from idunno.plugins.runtimes.tabular.restore import Restorer
from idunno.plugins.runtimes.tabular.row_wise import is_library, why_independent
from idunno.plugins.runtimes.tabular.walk import Walk, first_steps, steps_of
from idunno.plugins.runtimes.tabular.warnings import refuse_sparse, warnings_of


@dataclass(frozen=True, slots=True, kw_only=True)
class TablePredictor(BuiltInPredictor):
    """With what a compiled form must know beside the library's model."""

    restore: Restorer
    boosters: Mapping[int, Booster] = field(default_factory=dict)
    offset: Offset | None = None


def walk_through(model: Any, setup: Setup, *, may_doubt: bool = True, takes_offset: bool = False) -> Walk:
    """Also adapts the model's boosters. A booster whose categories are in doubt takes only a table
    that has its categoricals; without `may_doubt` or an example with them, it is refused.
    `takes_offset`: the caller applies the walk's offset. Raises IdunnoError."""
    settings = model_toml.of_folder(setup.folder)
    named = settings.categories
    walk = Walk(model, named)
    if named and not any(isinstance(booster, LightGBM) for booster in walk.boosters.values()):
        raise InvalidArgument(f"{model_toml.NAME}: categories is only for LightGBM; other models record theirs")
    booster = walk.boosters.get(id(steps_of(model)[0]))
    walk.saved = objects.of_folder(setup.folder)
    gets_categoricals = walk.saved is not None and any(column.dtype == "category" for column in walk.saved.columns)
    if booster is not None and booster.doubt and not (may_doubt or gets_categoricals):
        if setup.signature is None or not booster.categories:
            raise ModelFailed(booster.doubt)
        booster.doubt = ""  # an earlier release has deployed it with the preferred pairing, and it keeps that
        walk.columns = dict(zip(walk.columns, booster.columns(), strict=True))
    for booster in walk.boosters.values():
        booster.adapt(setup.threads)
        if settings.missing_number is not None and isinstance(booster, XGBoost):
            booster.set_missing(settings.missing_number)
            walk.applies_missing = True
    if walk.saved is not None:
        _mark_float32(walk, walk.saved)
    if settings.offset and takes_offset:
        add_offset(walk, model, settings)
    if setup.signature is None:
        if settings.missing_number is None:
            refuse_sparse(model, walk)
        walk.warnings = list(warnings_of(model, walk, settings))
    return walk


def _mark_float32(walk: Walk, saved: objects.SavedObject) -> None:
    """Few fitted steps show that their numbers were float32. The example does."""
    dtypes = [column.dtype.lower() for column in saved.columns] or [saved.dtype] * len(walk.columns)
    by_name = {column.name: column.dtype.lower() for column in saved.columns}
    for name, dtype in zip(list(walk.columns), dtypes, strict=False):
        if by_name.get(name, dtype) == "float32":
            walk.columns[name] = replace(walk.columns[name], is_float32=True)


def as_trained(walk: Walk, call: Callable[..., Any]) -> Callable[..., Any]:
    """`call` under the training's `set_config`. A sparse matrix shows that there was none."""
    if walk.saved is not None and walk.saved.transform_output != "default":
        return partial(_with_frames, walk.saved.transform_output, call)
    return partial(_with_frames, "pandas", call) if walk.had_frames and not walk.has_sparse else call


def _with_frames(library: str, call: Callable[..., Any], batch: Any, /, **params: Any) -> Any:
    import sklearn

    with sklearn.config_context(transform_output=library):
        return call(batch, **params)


def with_columns(predictor: Predictor, walk: Walk, texts: Collection[Name] | None = None) -> TablePredictor:
    """`texts`: the string columns, if a signature enforces the types. Only those are restored."""
    if texts is None:
        order = walk.names if getattr(predictor.predict, "func", None) is _in_order else ()
        restore = Restorer(walk.columns, has_types=walk.rounds_inputs, order=order)
    else:
        columns = {name: replace(one, plain=range(0)) for name, one in walk.columns.items() if name in texts}
        restore = Restorer(dict.fromkeys(walk.columns, UNKNOWN) | columns, has_types=False)
    known = {name: column.categories for name, column in walk.columns.items() if isinstance(name, str)}
    parts = public_fields(predictor)
    parts["samples"] = dict(predictor.samples) | samples_of({name: some for name, some in known.items() if some})
    return TablePredictor(**parts, restore=restore, boosters=walk.boosters, offset=walk.offset)


def of_model(model: Any, walk: Walk, call: Callable[[Any], Any]) -> Predictor:
    """`call` gets the batch that `model` takes."""
    steps = steps_of(model)
    predictor = _predictor(model, walk, as_trained(walk, call))
    if getattr(getattr(steps[-1], "cluster_centers_", None), "dtype", None) == np.float32:
        # KMeans takes only the type that it was trained with.
        inputs = [structs.replace(one, type="float32") if one.type == "float64" else one for one in predictor.inputs]
        predictor = replace(predictor, inputs=inputs)
    predictor = replace(predictor, labels=labels_of(model), independent=why_independent(model))
    predictor = with_columns(predictor, walk) if predictor.form in ("array", "frame") else predictor
    predictor, explainer = replace(extended(predictor), is_library=is_library(model)), explainer_of(model, walk)
    return with_findings(predictor, walk, explainer, lambda call: _predictor(model, walk, as_trained(walk, call)))


def with_findings(
    predictor: Predictor, walk: Walk, explainer: Explainer, make: Callable[[Callable[..., Any]], Predictor]
) -> Predictor:
    """With the explainer, the settings of model.toml that the walk has applied, and its warnings.
    `make` has made `predictor` of a function. So the explainer gets the same batch."""
    if explainer.of_batch is not None:
        explainer = explainer._replace(of_batch=make(explainer.of_batch).predict)
    found = replace(extended(predictor), explainer=explainer, warnings=walk.warnings)
    return replace(found, applies_missing=walk.applies_missing, applies_offset=bool(walk.offset))


def with_classes(predictor: Predictor, model: Any, methods: Mapping[str, str]) -> Predictor:
    """So that an ensemble can tell a class from a number. `methods`: as from `methods_of`."""
    classes = labels_of(model) if methods.get("") in ("predict", "predict_proba") else []
    return replace(extended(predictor), classes=classes)


def _predictor(model: Any, walk: Walk, call: Callable[..., Any]) -> Predictor:
    steps, names = steps_of(model), walk.names
    if hasattr(steps[0], "build_analyzer"):
        return Predictor(call, "texts")
    firsts = first_steps(model) if walk.width is None else steps[:1]
    if all(class_of(one) == "sklearn.DictVectorizer" and one.separator == firsts[0].separator for one in firsts):
        return of_dicts(firsts, call)
    if type(steps[0]).__name__ in ("DictVectorizer", "FeatureHasher"):
        return Predictor(call, "values")
    if walk.saved is not None and is_opaque(walk, walk.saved):
        return like_example(walk.saved, call)
    if walk.width is None and _takes_texts(model):
        return Predictor(call, "texts")
    if walk.width is None and _takes_table(steps):
        return Predictor(call, "frame")
    used = {name: column for name, column in walk.columns.items() if column.use}
    if not names:
        if any(column.needs_cells or Use.TEXT in column.use for column in used.values()):
            return Predictor(lambda frame, **params: call(frame.to_numpy(object), **params), "frame")
        return Predictor(call, "array", [TensorSpec("input", "float64", (None, walk.width), 0, loose=not walk.width)])
    specs = [_input(name, column) for name, column in used.items()]
    is_booster = id(steps[0]) in walk.boosters
    if not walk.is_plain or None in specs:
        inputs = [TensorSpec("table", JSON, (None,), 0, "columns", tuple(names))]
    elif len(used) == len(names) and not any(
        one.holds_text or (is_booster and one.categories) for one in used.values()
    ):
        inputs = [TensorSpec("input", "float64", (None, len(names)), 0, columns=tuple(names))]
    else:
        inputs = list(filter(None, specs))
    dates = [Column(name, DATETIME) for name, column in used.items() if column.is_date and inputs[0].type == JSON]
    return Predictor(partial(_in_order, call, names), "frame", inputs, schema=dates)


def _in_order(call: Callable[..., Any], names: list[str], frame: Any, /, **params: Any) -> Any:
    """The columns that the model drops are filled with NaN. model.toml may have renamed all."""
    given = frame.columns.tolist()
    if given != names and set(given) <= set(names):
        frame = frame.reindex(columns=names)
    return call(frame, **params)


def _input(name: Name, column: TrainedColumn) -> TensorSpec | None:
    """None: no type of a tensor holds its cells."""
    is_mixed = column.holds_text and Use.NUMBER in column.use and not column.plain
    if column.use == Use.UNKNOWN or column.is_exact or is_mixed:
        return None
    if not column.holds_text or Use.NUMBER in column.use:
        return TensorSpec(str(name), "float64", (None,), 0)
    if Use.CATEGORY not in column.use:
        return TensorSpec(str(name), TEXT, (None,), 0, "text", missing="")
    is_bare = not column.is_hashed and all(word == bare(word) for word in column.categories if isinstance(word, str))
    return TensorSpec(str(name), TEXT, (None,), 0, "text", bare=is_bare and Use.TEXT not in column.use)


def _takes_texts(model: Any) -> bool:
    try:
        return bool(np.shape(_apply_step(model, ["a text", "another one", "a third"]))[0] == 3)
    except Exception:  # noqa: BLE001 - it takes something else
        return False


def _takes_table(steps: Sequence[Any]) -> bool:
    """Whether the first step needs named columns, or passes its rows on to a step that does."""
    first, second = steps[0], steps[:2][-1]
    try:
        made = _apply_step(first, np.ones((2, getattr(second, "n_features_in_", 1) or 1)))
    except Exception as error:  # noqa: BLE001 - numbers of another width, unless it has looked for a name
        return isinstance(error, AttributeError | LookupError) and "out of bounds" not in str(error)
    is_named = hasattr(second, "feature_names_in_") or bool(Walk(second).names)
    return is_named and not hasattr(made, "columns")


def _apply_step(step: Any, batch: Any) -> Any:
    return step.predict(batch) if hasattr(step, "predict") else step.transform(batch)
