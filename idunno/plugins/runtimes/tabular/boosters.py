"""What XGBoost, LightGBM and CatBoost models show of their columns, and how they must get them.

The first two take categories only as pandas categoricals. Their own methods are adapted to make
these, because no wrapper, pipeline or MLflow signature can lose the type after that.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import wraps
from itertools import pairwise, repeat
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.interface import InvalidArgument, listed, model_toml
from idunno.plugins.runtimes.tabular.columns import NUMBER, UNKNOWN, TrainedColumn, Use, categorical
from idunno.plugins.runtimes.tabular.estimators import catboost_loss, class_of, has_only_raw_scores
from idunno.plugins.runtimes.tabular.pairing import Pairing, features_of, value_of
from idunno.plugins.runtimes.trees.lightgbm import link_of

_XGBOOST_INTEGERS: Final = dict(enumerate(("i1", "u1", "i2", "u2", "i4", "u4", "i8", "u8"), start=9))
"""By XGBoost's number for the type of an array. It rejects categories of another integer type."""
_XGBOOST_UTF8: Final = [3, 4]
"""Earlier releases split the bytes of pandas' categories at the offsets of their characters."""
_PROBED_CELLS: Final = 200_000
CATBOOST_BLOCK_ROWS: Final = 128
"""One thread computes these, while the others would spin."""


class Booster:
    """A fitted model of one of the libraries: an estimator, or the library's own Booster."""

    names: list[str]
    """Empty if it was trained on an array."""
    width: int
    objective: str
    """In its library's words."""
    scores: int
    """The number of raw scores for each row."""
    categories: Mapping[int, Sequence[Any]] = {}
    """By position: those of the columns that it takes as pandas categoricals."""
    is_strict = False
    """It rejects an unknown category, rather than taking it for a missing value."""
    doubt = ""
    """Why the categories are not known, with the way out."""
    threads = 1
    missing = math.nan
    """The number that it takes for a missing value, beside NaN."""
    rounds = 0
    """The boosting rounds that an XGBoost Booster uses; 0: all."""

    def columns(self) -> list[TrainedColumn]:
        if self.doubt:
            return [UNKNOWN] * self.width
        known = self.categories
        return [categorical(known[at], takes_null=True) if at in known else NUMBER for at in range(self.width)]

    def is_guess(self, column: int) -> bool:
        """Whether the categories of this column may belong to another one."""
        return False

    def adapt(self, threads: int) -> None:
        """Have the model take the cells of `columns`, however it is called."""
        raise NotImplementedError

    def predict_from(self, offsets: Any, table: Any, method: str) -> Any:
        """What `predict` or `predict_proba` returns if the raw scores start at these offsets."""
        raise NotImplementedError

    def with_categoricals(self, table: Any) -> Any:
        """Raises ValueError."""
        import pandas

        if not isinstance(table, pandas.DataFrame) or table.shape[1] != self.width:
            return table
        if self._takes(list(table.dtypes)):
            return table
        if self.doubt:
            raise ValueError(self.doubt)
        table = table.copy(deep=False)
        for at, known in self._categories_for(table).items():
            name, places = table.columns[at], {category: code for code, category in enumerate(known)}
            codes = np.fromiter(map(places.get, table[name].tolist(), repeat(-1)), int, len(table))
            if self.is_strict and (unknown := table[name][codes < 0].dropna().tolist()):
                raise ValueError(f"{name} has the category {unknown[0]!r}, which the model does not know")
            table[name] = pandas.Categorical.from_codes(codes, known)
        return table

    def _takes(self, types: Sequence[Any]) -> bool:
        """Whether a table with these types is left to the library."""
        raise NotImplementedError

    def _categories_for(self, table: Any) -> Mapping[int, Sequence[Any]]:
        """It may also convert the table's other columns."""
        return self.categories


class XGBoost(Booster):
    is_strict = True

    def __init__(self, model: Any) -> None:
        self._model, booster = model, model.get_booster() if hasattr(model, "get_booster") else model
        self.names, self.width = list(booster.feature_names or ()), booster.num_features()
        self._places = [at for at, kind in enumerate(booster.feature_types or ()) if kind == "c" and self.names]
        self.booster, self.missing = booster, recorded_missing(model)
        config = json.loads(booster.save_config())
        learner = config["learner"]
        self.objective = learner["objective"]["name"]
        self.scores = max(int(learner["learner_model_param"].get(key, 1)) for key in ("num_class", "num_target"))
        self._arrays: dict[int, Any] = {}
        if self._places:
            stored = json.loads(booster.save_raw("json"))["learner"]["gradient_booster"]
            encodings = stored.get("gbtree", stored)["model"].get("cats", {}).get("enc")
            oldest = min(config["version"], getattr(booster, "saved_by", None) or config["version"])
            self.doubt = self._read(encodings, "utf-8" if oldest >= _XGBOOST_UTF8 else "ascii")
        self.categories = {} if self.doubt else {at: known.tolist() for at, known in self._arrays.items()}

    def _read(self, encodings: Sequence[Mapping[str, Any]] | None, charset: str) -> str:
        """Returns the doubt. `charset`: what the saving and the installed release keep intact."""
        if not encodings:
            return "the model has categorical columns, but not the categories' names: save it with XGBoost 3.1 or later"
        for at in self._places:
            values, offsets = encodings[at]["values"], encodings[at].get("offsets")
            if offsets is None:
                self._arrays[at] = np.array(values, _XGBOOST_INTEGERS[encodings[at]["type"]])
                continue
            text = bytes(byte % 256 for byte in values)
            try:
                self._arrays[at] = np.array([text[a:b].decode(charset) for a, b in pairwise(offsets)], object)
            except UnicodeDecodeError:
                return (
                    f"XGBoost has stored the categories of {self.names[at]} damaged, as releases before 3.4 do with "
                    "letters outside ASCII: train it with a later one, rename them, or write a model.py"
                )
        return ""

    def adapt(self, threads: int) -> None:
        if self._places and hasattr(self._model, "get_booster"):  # a Booster gets a DMatrix
            _wrap(self._model, ("predict", "predict_proba", "apply"), self.with_categoricals)

    def set_missing(self, missing: float) -> None:
        """Raises InvalidArgument if the model records another number."""
        if not math.isnan(self.missing) and self.missing != missing:
            raise InvalidArgument(
                f"{model_toml.NAME}: missing is {missing:g}, but the model records {self.missing:g}, and XGBoost takes "
                "only one number: omit it"
            )
        self.missing = missing
        if self._model is not self.booster:
            self._model.missing = missing

    def predict_from(self, offsets: Any, table: Any, method: str) -> Any:
        return getattr(self._model, method)(table, base_margin=offsets)

    def _takes(self, types: Sequence[Any]) -> bool:
        are_codes = all(types[at].name == "category" or types[at].kind in "biuf" for at in self._places)
        return not self._places or (bool(self.doubt) and are_codes)

    def _categories_for(self, table: Any) -> Mapping[int, Sequence[Any]]:
        return self._arrays


class LightGBM(Booster):
    """`named`: the categoricals according to model.toml. Raises InvalidArgument for wrong ones."""

    def __init__(self, model: Any, named: Sequence[str]) -> None:
        self._model, self._booster = model, getattr(model, "booster_", model)
        names, self.width = self._booster.feature_name(), self._booster.num_feature()
        lists = self._booster.pandas_categorical or []
        self.names = [] if names == [f"Column_{at}" for at in range(self.width)] and not lists else names
        text = self._booster.model_to_string(num_iteration=1)
        features = features_of(text)
        self.objective = text.partition("\nobjective=")[2].partition("\n")[0]
        self.scores = self._booster.num_model_per_iteration()
        self.has_linear_trees = "\nis_linear=1" in text
        self.is_forest = "\naverage_output\n" in text
        places = [at for at, name in enumerate(names) if name in map(as_in_lightgbm, named)]
        self.pairing = Pairing(lists, features, places)
        if named and not len(named) == len(places) == len(self.pairing.preferred):
            raise InvalidArgument(
                f"{model_toml.NAME}: categories must name the {len(lists)} columns among {listed(names, 9)} that were "
                f"pandas categoricals{self._shown()}"
            )
        self.categories = dict(zip(self.pairing.preferred, lists, strict=False))
        if lists and self.pairing.is_ambiguous:
            fitting = sorted({at for columns in self.pairing.candidates for at in columns}) or range(self.width)
            self.doubt = (
                f"LightGBM does not record which of the columns {listed([names[at] for at in fitting], 9)} were pandas "
                f"categoricals{self._shown()}: name these in {model_toml.NAME}, as in categories = [...]"
            )

    def _shown(self) -> str:
        shown = "; ".join(listed(list(map(repr, known)), 3) for known in self.pairing.lists[:3])
        return f" (with {shown})" if shown else ""

    def columns(self) -> list[TrainedColumn]:
        found, pairing = super().columns(), self.pairing
        for at, lists in () if self.doubt else pairing.doubtful.items():
            possible = dict.fromkeys(category for number in lists for category in pairing.lists[number])
            is_complete = pairing.features[at].is_categorical  # else any number may be meant
            column = categorical(possible, takes_null=True, plain=pairing.plain(at), is_complete=is_complete)
            if is_complete or column.needs_cells or at in self.categories:  # other numbers need no conversion
                found[at] = column if found[at].holds_text else column | NUMBER  # the type of the preferred pairing
        narrow = {at for at, feature in enumerate(pairing.features) if feature.is_float32}
        return [replace(column, is_float32=True) if at in narrow else column for at, column in enumerate(found)]

    def is_guess(self, column: int) -> bool:
        return column in self.pairing.doubtful

    def adapt(self, threads: int) -> None:
        if self.pairing.lists:
            _wrap(self._booster, ("predict",), self.with_categoricals)
            if class_of(self._model).startswith("lightgbm.LGBM"):  # its compiled form does not call the Booster
                _wrap(self._model, ("predict", "predict_proba", "decision_function"), self.with_categoricals)

    def predict_from(self, offsets: Any, table: Any, method: str) -> Any:
        """LightGBM leaves the offset, and so the link, to its caller."""
        values = link_of(self.objective)(self._model.predict(table, raw_score=True) + offsets)
        if not hasattr(self._model, "predict_proba") or has_only_raw_scores(self._model):
            return values
        probabilities = np.column_stack((1 - values, values))
        return self._model.classes_.take(probabilities.argmax(axis=1)) if method == "predict" else probabilities

    def _takes(self, types: Sequence[Any]) -> bool:
        return sum(one.name == "category" for one in types) == len(self.pairing.lists)

    def _categories_for(self, table: Any) -> Mapping[int, Sequence[Any]]:
        columns = self.pairing.choose(lambda at: set(table.iloc[:, at].tolist()))
        for at in self.pairing.doubtful.keys() - set(columns):
            if (cells := table.iloc[:, at]).dtype.kind == "O":  # its 2 has been taken for the category "2"
                table[table.columns[at]] = np.array(list(map(value_of, cells.tolist())), float)
        return dict(zip(columns, self.pairing.lists, strict=True))


class CatBoost(Booster):
    def __init__(self, model: Any) -> None:
        self._model, names = model, list(model.feature_names_)
        self.width = len(names)  # n_features_in_ is 0 after a load
        self.names = [] if names == list(map(str, range(self.width))) else names
        self.objective, self.scores = catboost_loss(model), np.size(model.get_scale_and_bias()[1])

    def columns(self) -> list[TrainedColumn]:
        found = [NUMBER] * self.width
        for at in self._model.get_text_feature_indices():
            found[at] = TrainedColumn(Use.TEXT)
        for at in self._model.get_embedding_feature_indices():
            found[at] = UNKNOWN
        for at in self._model.get_cat_feature_indices():
            found[at] = categorical(self._spellings(at), is_complete=False, is_hashed=True)
        return found

    def _spellings(self, column: int) -> list[str]:
        """The booleans and small integers that a categorical is seen to know, since CSV does not
        show whether 1 was 1, "1.0" or "True". A known one changes the output of an unknown row."""
        import catboost

        model, places = self._model, self._model.get_cat_feature_indices()
        if model.get_embedding_feature_indices():
            return []
        integers = range(max(2, min(100, _PROBED_CELLS // (len(places) * self.width))))
        groups = [["False", "True"], [f"{n}" for n in integers], [f"{n}.0" for n in integers]]
        words = [word for group in groups for word in group]
        rows = np.full((1 + len(words), self.width), math.nan, object)
        rows[:, [*places, *model.get_text_feature_indices()]] = "(unknown)"
        rows[1:, column] = words
        outputs = catboost.CatBoost.predict(model, rows, thread_count=1).reshape(len(rows), -1)
        known = {word for word, differs in zip(words, (outputs[1:] != outputs[0]).any(axis=1), strict=True) if differs}
        # Of two categories it stores only one, so one spelling stands for its whole group.
        return [word for group in groups if not known.isdisjoint(group) for word in group]

    def adapt(self, threads: int) -> None:
        """It would take all cores, whatever OMP_NUM_THREADS says."""
        self.threads = threads
        _wrap(self._model, ("predict", "predict_proba"), self._as_array, lambda table: catboost_threads(table, threads))

    def predict_from(self, offsets: Any, table: Any, method: str) -> Any:
        return getattr(self._model, method)(self.pool(table, offsets))

    def pool(self, table: Any, offsets: Any = None) -> Any:
        """The table as a `catboost.Pool`."""
        import catboost

        if self.names and set(self.names) <= set(getattr(table, "columns", ())):
            table = table[self.names]
        return catboost.Pool(
            table,
            cat_features=self._model.get_cat_feature_indices() or None,
            text_features=self._model.get_text_feature_indices() or None,
            embedding_features=self._model.get_embedding_feature_indices() or None,
            baseline=offsets,
            thread_count=1,
        )

    def _as_array(self, table: Any) -> Any:
        """For floats, or a few rows with strings too. One row takes a fifth of the time then."""
        if not hasattr(table, "iloc") or table.ndim != 2 or table.columns.tolist() != self.names:
            return table
        types = {np.dtype(float), np.dtype(object)} if len(table) <= CATBOOST_BLOCK_ROWS else {np.dtype(float)}
        return table.to_numpy() if set(table.dtypes) <= types else table


def catboost_threads(table: Any, threads: int = -1) -> dict[str, int]:
    """The `thread_count` for this input. With a few rows, further threads would only spin."""
    shape = (len(table),) if type(table) is list else getattr(table, "shape", ())
    return {"thread_count": 1 if shape and shape[0] <= CATBOOST_BLOCK_ROWS else threads}


def booster_of(model: Any, named: Sequence[str] = ()) -> Booster | None:
    """None for a model of another library. Raises InvalidArgument."""
    match predicting_library(model):
        case "xgboost":
            return XGBoost(model)
        case "lightgbm":
            return LightGBM(model, named)
        case "catboost":
            return CatBoost(model)
    return None


def predicting_library(model: Any) -> str:
    """The library of a model's `predict`. A subclass often changes only the training."""
    return str(getattr(getattr(type(model), "predict", None), "__module__", "")).partition(".")[0]


def best_rounds(booster: Any) -> int:
    """The boosting rounds up to the best iteration; 0 for all. A linear model has no rounds."""
    is_linear = json.loads(booster.save_config())["learner"]["gradient_booster"]["name"] == "gblinear"
    return 0 if is_linear else int(booster.attr("best_iteration") or -1) + 1


def recorded_settings(booster: Any) -> dict[str, Any]:
    """What an estimator of XGBoost has written into its file. Since 2.0, that is only its type."""
    return dict(json.loads(booster.attr("scikit_learn") or "{}"))


def recorded_missing(model: Any) -> float:
    """The number that an estimator or Booster of XGBoost records as its missing value, or NaN."""
    missing = model.missing if hasattr(model, "get_booster") else recorded_settings(model).get("missing")
    return math.nan if missing is None else float(missing)


def as_in_lightgbm(name: str) -> str:
    return re.sub(r"\s", "_", name)


def _wrap(
    model: Any,
    methods: Sequence[str],
    convert: Callable[[Any], Any],
    defaults: Callable[[Any], dict[str, Any]] = lambda table: {},
) -> None:
    """Replace methods of this one object. `defaults`: returns the keyword arguments for a table."""

    def wrapped(method: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(method)  # scikit-learn reads its name, and MLflow its signature
        def call(*arguments: Any, **keywords: Any) -> Any:
            if len(arguments) < 2:  # else they may be given by position
                keywords = defaults(arguments[0] if arguments else None) | keywords
            return method(*map(convert, arguments[:1]), *arguments[1:], **keywords)

        return call

    for name in methods:
        if hasattr(model, name):
            setattr(model, name, wrapped(getattr(model, name)))
