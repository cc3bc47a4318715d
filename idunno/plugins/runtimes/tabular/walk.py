"""The walk through a fitted model that finds what each of its columns was in training.

It follows each column through pipelines, searches, column transformers, imputers and the members
of calibrators and ensembles, up to the steps that consume it. Only a custom step is ever run.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

import numpy as np

from idunno.plugins.runtimes.interface import objects
from idunno.plugins.runtimes.tabular import custom_steps
from idunno.plugins.runtimes.tabular.boosters import Booster, as_in_lightgbm, booster_of, predicting_library
from idunno.plugins.runtimes.tabular.columns import (
    NUMBER,
    UNKNOWN,
    Name,
    Offset,
    TrainedColumn,
    Use,
    categorical,
    is_missing,
)
from idunno.plugins.runtimes.tabular.dicts import categories_by_key
from idunno.plugins.runtimes.tabular.estimators import class_of, is_element_wise, library_of

Columns: TypeAlias = Sequence[Name | None]
"""For each column that a step gets, the input column that it is. None: an earlier step made it."""
_FITTED_IN_TYPE: Final = (
    *("_fit_dtype", "data_min_", "max_abs_", "center_", "components_", "lambdas_", "_fit_X"),
    *("coef_", "theta_", "cluster_centers_"),
)
"""Attributes that are float32 only if the training data was. StandardScaler has none."""
_MAKES_SPARSE: Final = ("sparse", "sparse_output", "sparse_output_")
_BOOSTERS: Final = ("xgboost", "lightgbm", "catboost")
_TREES: Final = ("Tree", "Forest", "GradientBoosting")
_NOT_ONLY_NUMBERS: Final = ("Encoder", "Vectorizer", "Hasher", "Transformer", "Imputer")


class Walk:
    """`categoricals`: of LightGBM, from model.toml. Raises InvalidArgument for wrong ones."""

    def __init__(self, model: Any, categoricals: Sequence[str] = ()) -> None:
        self._categoricals = categoricals
        self.boosters: dict[int, Booster] = {}
        """All that the model holds, by their `id`."""
        self._inside: set[int] = set()
        self._derived: set[Name] = set()  # the inputs that have been computed on, on the way to this step
        self.names, self.width = self._shape(model)
        """The names are empty, and the width None, if the model does not show them."""
        inputs: Columns = self.names or range(self.width or 0)
        self.columns: dict[Name, TrainedColumn] = {name: TrainedColumn() for name in inputs if name is not None}
        self.rounds_inputs = False
        """Whether outputs depend on the float type of the inputs. Trees only compare them."""
        self.is_plain = True
        """Whether each column reaches its consumer in one of the ways for which the signature has
        typed inputs. Clients rely on its form, so it does not widen with the walk."""
        self.had_frames = False
        """Whether a step returned a DataFrame in training without being set to."""
        self.has_sparse = False
        self.saved: objects.SavedObject | None = None
        """Of a model that was deployed as an object, with an example."""
        self.offset: Offset | None = None
        self.applies_missing = False
        """Whether its boosters have got the missing value of model.toml."""
        self.warnings: list[str] = []
        self._use(self._visit(model, inputs), NUMBER)

    def booster(self, model: Any) -> Booster | None:
        if id(model) not in self.boosters and (found := booster_of(model, self._categoricals)) is not None:
            self.boosters[id(model)] = found
        return self.boosters.get(id(model))

    def _shape(self, model: Any) -> tuple[list[str], int | None]:
        """The names and the number of the columns that a model takes."""
        first = steps_of(model)[0]
        if (booster := self.booster(first)) is not None:
            return booster.names, booster.width
        names, width = list(map(str, getattr(first, "feature_names_in_", ()))), getattr(first, "n_features_in_", None)
        if not names and _is_known(first):  # a wrapper copies both from its members, but CatBoost hides its names
            inner = next((self._shape(one) for one in _members(first) if _gets_rows(first, one)), ([], None))
            names, width = inner if not width or len(inner[0]) == width else (names, width)
        return names, len(names) or width or None

    def _use(self, columns: Columns, use: TrainedColumn) -> None:
        for name in columns:
            if name is not None:
                self.columns[name] = self.columns.get(name, TrainedColumn()) | use

    def _visit(self, model: Any, columns: Columns) -> Columns:
        """Returns the columns of the model's output, as far as they are inputs."""
        steps = steps_of(model)
        for at, step in enumerate(steps):
            later, was_plain, is_decided = steps[at + 1 :], self.is_plain, not self._has_open(columns)
            if _is_identity(step) or (later and hasattr(step, "fit_resample")):  # a sampler acts only in training
                self.is_plain &= not later and at == 0
            elif not _is_known(step):
                columns = self._custom(step, columns, later)
            else:
                self.had_frames |= bool(later) and _returns_arrays(step) and self._got_frame(later[0])
                given, columns = columns, self._step(step, columns)
                parts = [part for _, part, _ in getattr(step, "transformers_", ())]
                if later and parts and (self._has_open(columns) or any(map(_is_identity, parts))):
                    self.is_plain &= _takes_numbers(later[0])
                if getattr(step, "dtype", None) is None:  # else it converts to that type
                    self._derived.update(name for name in set(given) - set(columns) if name is not None)
            self.is_plain = was_plain if is_decided else self.is_plain
        return columns

    def _got_frame(self, step: Any) -> bool:
        """A booster's names may have been given by hand, and it takes an array of numbers too."""
        booster = self.booster(step)
        if booster is not None:
            return bool(booster.categories or booster.doubt)
        names = self._shape(step)[0]
        return bool(names) and not (_names_arrays(step) and names == [f"x{at}" for at in range(len(names))])

    def _has_open(self, columns: Columns) -> bool:
        """Whether some are inputs that no step has taken as numbers yet."""
        return any(name is not None and Use.NUMBER not in self.columns[name].use for name in columns)

    def _step(self, step: Any, columns: Columns) -> Columns:
        self.has_sparse |= any(getattr(step, name, None) is True for name in _MAKES_SPARSE)
        self.has_sparse |= class_of(step) == "sklearn.FeatureHasher" or getattr(step, "encode", "") == "onehot"
        if (booster := self.booster(step)) is not None:
            self.is_plain &= library_of(step) in _BOOSTERS
            self._each(columns, booster.columns())
        elif hasattr(step, "transformers_"):
            return self._column_transformer(step, columns)
        elif class_of(step) == "sklearn.SimpleImputer":
            return self._imputer(step, columns)
        elif hasattr(step, "build_analyzer"):
            self.has_sparse = True
            self._use(columns, TrainedColumn(Use.TEXT))
        elif hasattr(step, "categories_"):
            self._encoder(step, columns)
        elif getattr(step, "is_categorical_", None) is not None:
            self._histogram_boosting(step, columns)
        else:
            self.is_plain &= _takes_numbers(step)
            if not self._wrapper(step, columns):
                self._numbers(step, columns)
        return ()

    def _each(self, columns: Columns, uses: Sequence[TrainedColumn]) -> None:
        for name, use in zip(columns, uses, strict=False):
            self._use([name], use)
            self.rounds_inputs |= name is not None and use.is_float32

    def _numbers(self, step: Any, columns: Columns) -> None:
        self._use(columns, NUMBER)
        self.rounds_inputs |= not any(word in type(step).__name__ for word in _TREES)
        fitted = (vars(step).get(name) for name in _FITTED_IN_TYPE)
        if any(isinstance(dtype := getattr(one, "dtype", one), np.dtype) and dtype == np.float32 for one in fitted):
            # numpy promotes, so all numbers that have led here were float32 as well.
            earlier = [name for name in self._derived if self.columns.get(name, UNKNOWN).use == Use.NUMBER]
            self._use([*columns, *earlier], TrainedColumn(is_float32=True))

    def _encoder(self, step: Any, columns: Columns) -> None:
        self._each(columns, list(map(_encoded, step.categories_)))
        for name, known in zip(columns, step.categories_, strict=False):
            words = [isinstance(value, str) for value in known if value is None or not is_missing(value)]
            self.is_plain &= name is None or known.dtype.kind in "iuf" or (bool(words) and all(words))

    def _histogram_boosting(self, step: Any, columns: Columns) -> None:
        uses, preprocessor = [NUMBER] * len(step.is_categorical_), getattr(step, "_preprocessor", None)
        if preprocessor is not None:  # before scikit-learn 1.4, the columns held codes
            encoder = preprocessor.named_transformers_["encoder"]
            for at, known in zip(np.flatnonzero(step.is_categorical_), encoder.categories_, strict=True):
                uses[at] = _encoded(known) | TrainedColumn(takes_null=True)
        self._each(columns, uses)
        self.is_plain = False

    def _imputer(self, step: Any, columns: Columns) -> Columns:
        marker, holds_objects = step.missing_values, step.statistics_.dtype.kind == "O"
        markers = (marker,) if holds_objects and isinstance(marker, str | None) else ()
        self._use(columns, TrainedColumn(takes_null=True, markers=markers))
        if not holds_objects:
            self._numbers(step, columns)
        keeps_all = getattr(step, "keep_empty_features", False)
        kept = [name for name, fill in zip(columns, step.statistics_, strict=False) if keeps_all or fill == fill]
        self.is_plain &= not holds_objects or (len(kept) == len(columns) and not step.add_indicator)
        return [*kept, *[None] * (len(step.indicator_.features_) if step.add_indicator else 0)]

    def _column_transformer(self, step: Any, columns: Columns) -> Columns:
        places = getattr(step, "_transformer_to_input_indices", None)
        if places is None:  # before scikit-learn 1.0
            return self._custom(step, columns, ())
        made, before = list[Name | None](), self._derived
        for label, part, chosen in step.transformers_:
            if part == "drop" or not len(places[label]):
                continue
            self.is_plain &= not isinstance(chosen, slice) and np.asarray(chosen).dtype.kind != "b"
            self._derived = set()  # a part sees only its own columns
            passed = self._visit(part, [columns[at] if at < len(columns) else None for at in places[label]])
            width = step.output_indices_[label].stop - step.output_indices_[label].start
            made += passed if len(passed) == width else [None] * width
        self._derived = before
        return made

    def _wrapper(self, step: Any, columns: Columns) -> bool:
        """Visit the members of an ensemble, a calibrator or the like. Returns whether some get its
        columns."""
        own, width = self._shape(step)
        samples = dict(
            zip(map(id, vars(step).get("estimators_", ())), vars(step).get("estimators_features_", ()), strict=False)
        )
        is_passed_on, before = False, self._derived
        for member in _members(step):
            names, count = self._shape(member)
            if id(member) in samples:  # bagging draws columns for each member
                given: Columns = [columns[at] for at in samples[id(member)] if at < len(columns)]
            elif not _gets_rows(step, member) or count not in (width, None):
                given = ()
            else:
                is_same = not (own and names) or list(map(as_in_lightgbm, own)) == list(map(as_in_lightgbm, names))
                given = columns if is_same else ()
            self._derived = set(before) if given else set()
            self._use(self._visit(member, given), NUMBER)
            is_passed_on |= bool(given)
        self._derived = before
        if getattr(step, "passthrough", False) or any(
            part == "passthrough" for _, part in getattr(step, "transformer_list", ())
        ):
            self._use(columns, TrainedColumn(Use.NUMBER if self.is_plain else Use.UNKNOWN))
        return is_passed_on

    def _custom(self, step: Any, columns: Columns, later: Sequence[Any]) -> Columns:
        """A step may do anything to its columns. Those that the next steps know by the same name
        are probably the same ones."""
        self._use(columns, TrainedColumn(Use.FUNCTION) if is_element_wise(step) else UNKNOWN)
        self.is_plain = False
        self.rounds_inputs = True
        if id(step) not in self._inside:  # its attributes may lead back to it
            self._inside.add(id(step))
            for member in _members(step):
                self._visit(member, ())
        own = list(map(str, getattr(step, "feature_names_in_", ())))
        inputs = dict(zip(own or columns, columns, strict=False))
        for encoded, categories in custom_steps.categories_of(step).items():
            self._use([inputs.get(encoded)], categorical(categories, is_complete=False, takes_null=True))
        first = next((at for at, one in enumerate(later) if _is_known(one) or custom_steps.categories_of(one)), None)
        behind = {} if first is None else self._named_columns(later[first:], has_names=bool(own))
        if behind and (columns or not self.width):
            inputs = inputs or {name: name for name in behind}
            unchanged = custom_steps.unchanged_by([step, *later[:first]], list(inputs), behind)
            for name, column in behind.items():
                if column.holds_text and column.categories:
                    use = Use.CATEGORY if name in unchanged else Use.NONE
                    column = replace(column, use=use, is_complete=False, takes_null=True, markers=())
                    self._use([inputs.get(name)], column)
        self._derived = set()
        return ()

    def _named_columns(self, steps: Sequence[Any], *, has_names: bool) -> dict[Name, TrainedColumn]:
        """Those that the rest of a pipeline takes. `has_names`: the step before it gets a table."""
        if has_names and class_of(steps[0]) == "sklearn.DictVectorizer":
            words = categories_by_key(steps[0].feature_names_, steps[0].separator)
            return {key: categorical(some) for key, some in words.items()}
        rest = Walk(SimpleNamespace(steps=list(enumerate(steps))), self._categoricals)
        return rest.columns if rest.names else {}


def _encoded(categories: Any) -> TrainedColumn:
    """The column of an encoder's array of categories."""
    if categories.dtype.kind in "mM":
        return replace(UNKNOWN, is_date=categories.dtype.kind == "M")
    return categorical(categories.tolist())


def steps_of(model: Any, *, exact: bool = False) -> list[Any]:
    """The steps that rows pass, in their order. `exact`: pipelines and searches of other libraries,
    which may do more, count as one step."""
    if exact and library_of(model) != "sklearn":
        return [model]
    if class_of(model) == "sklearn.FrozenEstimator":
        return steps_of(model.estimator, exact=exact)
    if hasattr(model, "best_estimator_"):
        return steps_of(model.best_estimator_, exact=exact)
    if not isinstance(getattr(model, "steps", None), list | tuple):
        return [model]
    steps = [step for _, step in model.steps if step not in (None, "passthrough")]
    return [inner for step in steps for inner in steps_of(step, exact=exact)] or ["passthrough"]


def split_last(model: Any) -> tuple[list[Any], Any]:
    """The steps whose `transform` a row passes, and the estimator behind them."""
    *steps, last = steps_of(model, exact=library_of(model) != "imblearn")
    return [step for step in steps if step != "passthrough" and not hasattr(step, "fit_resample")], last


def first_steps(model: Any) -> list[Any]:
    """The steps that get the rows unchanged, also in scikit-learn's wrappers and ensembles."""
    first = steps_of(model)[0]
    is_wrapper = library_of(first) == "sklearn" and hasattr(first, "predict")
    members = (
        [one for one in _members(first) if _gets_rows(first, one) and hasattr(one, "predict")] if is_wrapper else []
    )
    return [step for member in members for step in first_steps(member)] or [first]


def _members(model: Any) -> Iterator[Any]:
    """The fitted estimators in a model's attributes. Single trees say nothing that it does not."""

    def search(value: Any) -> Iterator[Any]:
        if isinstance(value, list | tuple):
            for part in value if value and not isinstance(value[0], int | float) else ():
                yield from search(part)
        elif class_of(value) == "sklearn._CalibratedClassifier":
            yield from search(getattr(value, "estimator", None) or value.base_estimator)
        elif _is_fitted(value) and not (library_of(value) == "sklearn" and hasattr(value, "tree_")):
            yield value

    # Parameters hold the unfitted templates, or repeat a member that was fitted before.
    return iter({id(member): member for member in search(list(getattr(model, "__dict__", {}).values()))}.values())


def _gets_rows(wrapper: Any, member: Any) -> bool:
    """Other members get predictions or the target, which may be as many columns as the rows."""
    return all(member is not vars(wrapper).get(name) for name in ("final_estimator_", "transformer_"))


def _is_fitted(value: Any) -> bool:
    if (
        isinstance(value, type)
        or not (hasattr(value, "predict") or hasattr(value, "transform"))
        or hasattr(value, "iloc")
    ):
        return False
    last = steps_of(value)[-1]
    if predicting_library(last) == "catboost":
        return bool(last.is_fitted())
    return class_of(last) in ("xgboost.Booster", "lightgbm.Booster") or any(
        hasattr(last, name) for name in ("n_features_in_", "vocabulary_")
    )


def _is_identity(step: Any) -> bool:
    return bool(step == "passthrough" or (class_of(step) == "sklearn.FunctionTransformer" and step.func is None))


def _names_arrays(step: Any) -> bool:
    """Whether it calls an array's columns x0, x1 and so on, as feature-engine does. A wrapper has
    the names of its members."""
    first = steps_of(step)[0]
    if any(base.__module__.startswith("feature_engine.") for base in type(first).__mro__):
        return True
    return _is_known(first) and not hasattr(first, "transformers_") and any(map(_names_arrays, _members(first)))


def _is_known(step: Any) -> bool:
    """A subclass may do anything, unless it predicts as a booster."""
    is_library = library_of(step) == "sklearn" or predicting_library(step) in _BOOSTERS
    return is_library and class_of(step) != "sklearn.FunctionTransformer"


def _returns_arrays(step: Any) -> bool:
    """Unless `sklearn.set_config` says otherwise, which a model's file does not record."""
    return hasattr(step, "set_output") and not getattr(step, "_sklearn_output_config", {}).get("transform")


def _takes_numbers(step: Any) -> bool:
    """Whether a step has only parts of scikit-learn, and none that may take text."""
    if not hasattr(step, "get_params") or getattr(step, "is_categorical_", None) is not None:
        return False
    inner = [one for one in step.get_params(deep=True).values() if hasattr(one, "fit")]
    if hasattr(step, "categories_") or any(word in type(one).__name__ for one in inner for word in _NOT_ONLY_NUMBERS):
        return False
    return all(library_of(one) == "sklearn" for one in (step, *inner))
