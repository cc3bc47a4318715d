"""The models of generated programs. Each recipe draws its parameters, and names its columns."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from importlib import import_module
from random import Random

import numpy as np
from sklearn import compose, ensemble, feature_selection, linear_model, model_selection, preprocessing, svm, tree
from sklearn.base import BaseEstimator, TransformerMixin
from sklearn.calibration import CalibratedClassifierCV
from sklearn.decomposition import PCA
from sklearn.discriminant_analysis import LinearDiscriminantAnalysis
from sklearn.feature_extraction import DictVectorizer, text
from sklearn.impute import SimpleImputer
from sklearn.multiclass import OneVsRestClassifier
from sklearn.pipeline import make_pipeline, make_union

from tests.unit.plugins.runtimes.in_place.observations import note_user_call
from tests.unit.plugins.runtimes.in_place.random_inputs import CATEGORIES, NUMBERS


class Doubler(TransformerMixin, BaseEstimator):
    """A user's own step."""

    def __init__(self, habit=None):
        self.habit = habit

    def fit(self, X, y=None):
        self.factor_ = 2.0
        return self

    def transform(self, X):
        note_user_call(X)
        if self.habit == "raises" and X.shape[0] == 3:
            raise ValueError("three rows")
        if self.habit == "varies its dtype" and X.shape[0] % 2:
            return X.astype(np.float32)
        if self.habit == "resets the index" and hasattr(X, "reset_index"):
            return X.reset_index(drop=True)
        if self.habit == "edits its input":
            X *= 2
        return X * self.factor_

    def get_feature_names_out(self, names=None):
        return names


class ShiftedScaler(preprocessing.StandardScaler):
    def transform(self, X):
        note_user_call(X)
        return super().transform(X) + 1


def halve(X):
    note_user_call(X)
    return X / 2


def split(document):
    note_user_call(document)
    return document.split()


def _drawn(rng, make, **options):
    """Each parameter has its default, or one of the given values if this release knows it."""
    model = make()
    chosen = {name: rng.choice(values) for name, values in options.items() if rng.random() < 0.35}
    known = model.get_params()
    return model.set_params(**{name: value for name, value in chosen.items() if name in known})


def _output(rng, model):
    return model.set_output(transform="pandas") if rng.random() < 0.25 and hasattr(model, "set_output") else model


def _named(module, family, task):
    return getattr(module, family + ("Regressor" if task == "regression" else "Classifier"))


def scaler(rng, task):
    kind = rng.choice(["Standard", "Standard", "MinMax", "MaxAbs", "Robust"])
    off = {name: [False] for name in ("with_mean", "with_std", "with_centering")}
    return _drawn(rng, getattr(preprocessing, f"{kind}Scaler"), clip=[True], copy=[True, False], **off)


def imputer(rng, task):
    strategies = ["median", "most_frequent", "constant"]
    return _drawn(rng, SimpleImputer, strategy=strategies, add_indicator=[True], missing_values=[0], copy=[True, False])


def selector(rng, task):
    return rng.choice(
        [
            feature_selection.VarianceThreshold(),
            feature_selection.SelectKBest(feature_selection.f_regression, k=rng.choice([1, 2, "all"])),
            feature_selection.SelectFromModel(linear_model.Ridge()),
            feature_selection.RFE(linear_model.Ridge()),
        ]
    )


def ufunc(rng, task):
    make = partial(preprocessing.FunctionTransformer, rng.choice([np.log1p, np.log1p, np.sqrt, np.abs, np.tanh, None]))
    return _drawn(rng, make, validate=[True], feature_names_out=["one-to-one"])


def foreign(rng, task):
    habit = rng.choice(["raises", "varies its dtype", "resets the index", "edits its input"])
    return rng.choice(
        [Doubler(), Doubler(habit), Doubler(habit), ShiftedScaler(), preprocessing.FunctionTransformer(halve), PCA(1)]
    )


def step(rng, task):
    return rng.choice([scaler, scaler, imputer, selector, ufunc])(rng, task)


def steps(rng, task):
    return make_pipeline(rng.choice([imputer, ufunc, selector])(rng, task), scaler(rng, task))


def encoder(rng, task):
    kind = rng.choice(["one-hot", "one-hot", "ordinal", "target"])
    if kind == "target" and hasattr(preprocessing, "TargetEncoder"):
        return preprocessing.TargetEncoder()
    options = {"dtype": [np.float32, np.int64], "max_categories": [3]}
    if kind == "ordinal":
        unknown = rng.choice([{}, {"handle_unknown": "use_encoded_value", "unknown_value": -1}])
        return _drawn(rng, partial(preprocessing.OrdinalEncoder, **unknown), **options)
    make = partial(preprocessing.OneHotEncoder, handle_unknown=rng.choice(["error", "ignore", "infrequent_if_exist"]))
    return _drawn(rng, make, drop=["first", "if_binary"], sparse_output=[False], **options)


def text_vectorizer(rng, task):
    return _drawn(
        rng,
        rng.choice([text.CountVectorizer, text.TfidfVectorizer, text.TfidfVectorizer]),
        analyzer=["word", "char_wb"],
        binary=[True],
        dtype=[np.float32],
        ngram_range=[(1, 2)],
        norm=["l1", None],
        stop_words=["english", ["the"]],
        strip_accents=["unicode"],
        sublinear_tf=[True],
        tokenizer=[None, split],
        use_idf=[False],
    )


def dict_vectorizer(rng, task):
    return _drawn(rng, DictVectorizer, sparse=[False], sort=[False], dtype=[np.float32, np.int64])


def columns(rng, task):
    categories = encoder(rng, task)
    if rng.random() < 0.3:
        categories = make_pipeline(SimpleImputer(strategy=rng.choice(["constant", "most_frequent"])), categories)
    branches = [
        ("numbers", rng.choice([step, steps])(rng, task), rng.sample(NUMBERS, 3)),
        ("categories", categories, [*CATEGORIES]),
        ("text", rng.choice(["drop", "drop", text_vectorizer(rng, task)]), "note"),
        ("own", rng.choice(["passthrough", foreign(rng, task)]), rng.choice([["a"], ["b", "d"], slice(0, 2)])),
    ]
    make = partial(compose.ColumnTransformer, rng.sample(branches, 4))
    return _drawn(rng, make, remainder=["passthrough"], sparse_threshold=[0, 1])


def positions(rng, task):
    picks = [[0, 2], [-1, 1], slice(0, 2), [True, False, True, False]]
    branches = [(name, rng.choice([step, step, foreign])(rng, task), rng.choice(picks)) for name in ("one", "two")]
    make = partial(compose.ColumnTransformer, branches)
    return _drawn(rng, make, remainder=["passthrough", scaler(rng, task)], transformer_weights=[None, {"one": 3}])


def linear(rng, task):
    if task == "regression":
        names = ["LinearRegression", "Ridge", "Lasso", "SGDRegressor", "PoissonRegressor"]
        return _drawn(rng, getattr(linear_model, rng.choice(names)), fit_intercept=[False])
    logistic = linear_model.LogisticRegression(max_iter=10)
    sgd = linear_model.SGDClassifier(rng.choice(["hinge", "log_loss", "modified_huber"]))
    return rng.choice(
        [logistic, logistic, sgd, linear_model.RidgeClassifier(), svm.LinearSVC(), LinearDiscriminantAnalysis()]
    )


def trees(rng, task):
    family = rng.choice(["DecisionTree", "RandomForest", "ExtraTrees", "GradientBoosting"])
    if family == "DecisionTree":
        return _named(tree, family, task)(max_depth=4)
    return _named(ensemble, family, task)(n_estimators=3, max_depth=3)


def histograms(rng, task):
    return _named(ensemble, "HistGradientBoosting", task)(max_iter=3, min_samples_leaf=4)


def isolation(rng, task):
    return _drawn(rng, partial(ensemble.IsolationForest, n_estimators=3), max_features=[2], contamination=[0.2])


def xgboost(rng, task):
    kind = _named(import_module("xgboost"), "XGB", task)
    make = partial(kind, n_estimators=4, max_depth=3, n_jobs=1, tree_method="hist", enable_categorical=True)
    objectives = {"regression": "count:poisson", "binary": "binary:logitraw", "multiclass": "multi:softmax"}
    return _drawn(rng, make, missing=[np.nan, 0.0], objective=[objectives[task]], booster=["gbtree", "dart"])


def lightgbm(rng, task):
    kind = _named(import_module("lightgbm"), "LGBM", task)
    small = {"min_child_samples": 3, "min_data_per_group": 3, "cat_smooth": 1}
    return kind(n_estimators=4, num_leaves=6, n_jobs=1, verbose=-1, zero_as_missing=rng.random() < 0.2, **small)


def catboost(rng, task):
    kind = _named(import_module("catboost"), "CatBoost", task)
    return kind(iterations=4, depth=3, thread_count=1, verbose=0, allow_writing_files=False)


def catboost_with_categories(rng, task):
    """One-hot: with target statistics, CatBoost itself may hang after a copy has been refitted."""
    return catboost(rng, task).set_params(cat_features=tuple(CATEGORIES), one_hot_max_size=255)


def estimator(rng, task):
    return rng.choice([linear, linear, trees, xgboost, lightgbm])(rng, task)


def committee(rng, task):
    members = [("one", trees(rng, task)), ("two", make_pipeline(scaler(rng, task), estimator(rng, task)))]
    if rng.random() < 0.5:
        return _named(ensemble, "Stacking", task)(members, cv=2, passthrough=rng.random() < 0.5)
    return _drawn(rng, partial(_named(ensemble, "Voting", task), members), voting=["soft"])


def wrapper(rng, task):
    inner = estimator(rng, task)
    wrappers = [model_selection.GridSearchCV(inner, {}, cv=2)]
    if task == "regression":
        wrappers += [
            compose.TransformedTargetRegressor(inner, func=np.log1p, inverse_func=np.expm1),
            compose.TransformedTargetRegressor(inner, transformer=preprocessing.StandardScaler()),
        ]
    else:
        calibrated = CalibratedClassifierCV(inner, cv=2, method=rng.choice(["sigmoid", "isotonic"]))
        wrappers += [calibrated, OneVsRestClassifier(inner)]
    if task == "binary" and hasattr(model_selection, "FixedThresholdClassifier"):
        wrappers += [model_selection.FixedThresholdClassifier(inner, threshold=0.4)] * 2
    return rng.choice(wrappers)


def union(rng, task):
    return make_union(step(rng, task), foreign(rng, task))


@dataclass(frozen=True)
class Recipe:
    schema: str
    makers: list
    is_native: bool = False  # the program uses the estimator's booster

    def build(self, rng: Random, task: str):
        made = [make(rng, task) for make in self.makers]
        return _output(rng, made[0] if len(made) == 1 else make_pipeline(*made))


RECIPES = {
    **{
        make.__name__: Recipe("numbers", [make])
        for make in (
            *(scaler, imputer, selector, steps, positions),
            *(linear, trees, histograms, isolation, xgboost, lightgbm, catboost, committee, wrapper),
        )
    },
    "encoder": Recipe("strings", [encoder]),
    "columns": Recipe("mixed", [columns]),
    "dicts": Recipe("records", [dict_vectorizer]),
    "texts": Recipe("texts", [text_vectorizer]),
    "pipeline": Recipe("numbers", [step, estimator]),
    "pipeline-foreign": Recipe("numbers", [step, foreign, estimator]),
    "pipeline-union": Recipe("numbers", [union, estimator]),
    "pipeline-columns": Recipe("mixed", [columns, estimator]),
    "pipeline-dicts": Recipe("records", [dict_vectorizer, estimator]),
    "pipeline-texts": Recipe("texts", [text_vectorizer, linear]),
    "histograms-categories": Recipe("categoricals", [histograms]),
    "xgboost-categories": Recipe("categoricals", [xgboost]),
    "lightgbm-categories": Recipe("categoricals", [lightgbm]),
    "catboost-categories": Recipe("categoricals", [catboost_with_categories]),
    "xgboost-native": Recipe("numbers", [xgboost], is_native=True),
    "lightgbm-native": Recipe("numbers", [lightgbm], is_native=True),
    "xgboost-native-categories": Recipe("categoricals", [xgboost], is_native=True),
    "lightgbm-native-categories": Recipe("categoricals", [lightgbm], is_native=True),
}
