# Compiles scikit-learn's linear models, forests and boosted trees.
from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled.parts import (
    FLOAT32,
    SPREAD,
    Estimator,
    Step,
    Transform,
    Unsupported,
    ordered_softmax,
    precision_of,
    require_numbers,
    softmax,
    takes_missing,
    two_classes,
    unchanged,
)
from idunno.plugins.runtimes.compiled.trees import kernel_of
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.trees.ensemble import Ensemble, Tree, edges_of, members_of

_LINEAR_NAMES: Final = """
    ARDRegression BayesianRidge ElasticNet ElasticNetCV GammaRegressor HuberRegressor Lars Lasso LassoCV LassoLars
    LinearRegression LinearSVR MultiTaskElasticNet MultiTaskLasso PoissonRegressor QuantileRegressor Ridge RidgeCV
    SGDRegressor TheilSenRegressor TweedieRegressor
    LinearDiscriminantAnalysis LinearSVC LogisticRegression LogisticRegressionCV Perceptron RidgeClassifier
    RidgeClassifierCV SGDClassifier
"""
LINEAR: Final = frozenset(f"sklearn.{name}" for name in _LINEAR_NAMES.split())


def _linear(model: Any, given: Transform) -> Estimator:
    require_numbers(given.features, model.n_features_in_)
    weights = model.coef_.toarray() if hasattr(model.coef_, "toarray") else model.coef_
    if weights.dtype == precision_of(given.features) == FLOAT32:
        raise Unsupported("the library's sums in float32 cannot be reproduced")
    weights = np.ascontiguousarray(np.atleast_2d(weights), float)
    for feature in given.features:
        if not feature.probes:
            feature.probe_at(SPREAD)

    def score(matrix: Array) -> Array:
        # With BLAS, the last bits of a row's sum depend on the size of the batch.
        scores: Array = np.einsum("ij,kj->ik", np.ascontiguousarray(matrix, float), weights) + model.intercept_
        return scores

    return Estimator(score, linear_methods(model, len(weights)), allows_missing=False)


def linear_methods(model: Any, scores: int) -> dict[str, Step]:
    """The methods of a linear model, given that many scores for each row."""
    if not hasattr(model, "classes_"):
        return {"predict": model._base_loss.link.inverse if hasattr(model, "_base_loss") else unchanged}
    methods = _of_classifier(model, np.greater)
    if getattr(model, "loss", "log_loss") == "log_loss":
        methods["predict_proba"] = _linear_probabilities(model, scores)
    return methods


def _linear_probabilities(model: Any, scores: int) -> Step:
    from scipy.special import expit

    def one_versus_rest(scores: Array) -> Array:
        each: Array = expit(scores)
        with np.errstate(invalid="ignore"):
            each /= each.sum(axis=1, keepdims=True)
        return np.nan_to_num(each, nan=1 / each.shape[1])  # all were zero

    if scores == 1:
        return lambda scores: two_classes(expit(scores))
    # Until 1.8, LogisticRegression had both ways.
    is_ovr = getattr(model, "multi_class", "") == "ovr" or getattr(model, "solver", "") == "liblinear"
    return one_versus_rest if is_ovr or hasattr(model, "loss") else softmax


def _of_classifier(model: Any, is_positive: Callable[[Array, int], Array]) -> dict[str, Step]:
    """The methods that follow from a decision function."""
    classes = model.classes_

    def predict(scores: Array) -> Array:
        labels: Array = classes.take(is_positive(scores[:, 0], 0) if scores.shape[1] == 1 else scores.argmax(axis=1))
        return labels

    return {"predict": predict, "decision_function": unchanged}


def _tree(tree: Any, value: Array) -> Tree:
    missing_left = getattr(tree, "missing_go_to_left", np.ones(tree.node_count, bool))
    return Tree(tree.children_left, tree.children_right, tree.feature, tree.threshold, missing_left, value)


def _forest(model: Any, given: Transform) -> Estimator:
    fitted = [member.tree_ for member in getattr(model, "estimators_", [model])]
    values = [tree.value for tree in fitted]  # by node, target and class
    is_classifier, shape = hasattr(model, "classes_"), values[0].shape[1:]
    if is_classifier and not np.isclose(values[0][0, 0].sum(), 1):  # until 1.4, a leaf held counts
        values = [value / value.sum(axis=2, keepdims=True) for value in values]
    trees = [_tree(tree, value.reshape(len(value), -1)) for tree, value in zip(fitted, values, strict=True)]
    ensemble = Ensemble([trees], np.zeros(shape).reshape(-1), model.n_features_in_, rounds_inputs=True)
    count = len(trees)

    def mean(total: Array) -> Array:
        return total / count

    def labels_by_target(total: Array) -> Array:
        chosen = mean(total).reshape(-1, *shape).argmax(axis=2).T
        labels = [classes.take(some) for classes, some in zip(model.classes_, chosen, strict=True)]
        return np.column_stack(labels).astype(model.classes_[0].dtype)

    methods: dict[str, Step] = {"predict": labels_by_target if is_classifier else mean}
    if is_classifier and model.n_outputs_ == 1:
        methods = {"predict": lambda total: model.classes_.take(mean(total).argmax(axis=1)), "predict_proba": mean}
    return _of_forest(model, ensemble, given, methods)


def _of_forest(model: Any, ensemble: Ensemble, given: Transform, methods: dict[str, Step]) -> Estimator:
    allows_missing = not given.is_sparse and takes_missing(model.predict, ensemble.width)
    return Estimator(kernel_of(ensemble, given.features), methods, allows_missing)


def _isolation_forest(model: Any, given: Transform) -> Estimator:
    from sklearn.ensemble._iforest import _average_path_length

    if not hasattr(model, "_decision_path_lengths"):
        raise Unsupported("IsolationForest has a compiled form from scikit-learn 1.3 on")
    trees, width = [], model.n_features_in_
    for at, (member, columns) in enumerate(zip(model.estimators_, model.estimators_features_, strict=True)):
        depths = model._decision_path_lengths[at] + model._average_path_length_per_tree[at] - 1.0
        tree = _tree(member.tree_, depths[:, None])
        trees.append(tree if model._max_features == width else replace(tree, feature=columns[tree.feature.clip(0)]))
    expected = len(trees) * _average_path_length([model._max_samples])

    def normality(depths: Array) -> Array:
        scores: Array = -(2 ** -np.divide(depths, expected, out=np.ones_like(depths), where=expected != 0))
        return scores

    methods: dict[str, Step] = {
        "score_samples": normality,
        "decision_function": lambda depths: normality(depths) - model.offset_,
        "predict": lambda depths: np.where(normality(depths) < model.offset_, -1, 1),
    }
    return _of_forest(model, Ensemble([trees], np.zeros(1), width, rounds_inputs=True), given, methods)


def _gradient_boosting(model: Any, given: Transform) -> Estimator:
    if model.init not in (None, "zero"):
        raise Unsupported("gradient boosting has no compiled form with an init estimator")
    start = model._raw_predict_init(np.zeros((1, model.n_features_in_), np.float32))[0]
    groups = [
        [_tree(member.tree_, model.learning_rate * member.tree_.value[:, 0]) for member in members]
        for members in model.estimators_.T
    ]
    kernel = kernel_of(Ensemble(groups, start, model.n_features_in_, rounds_inputs=True), given.features)
    return Estimator(kernel, _of_boosting(model, np.greater_equal, unchanged), allows_missing=False)


def _histogram_boosting(model: Any, given: Transform) -> Estimator:
    if model.is_categorical_ is not None and not hasattr(model, "_preprocessor"):
        raise Unsupported(f"{type(model).__name__} has a compiled form with categories from scikit-learn 1.4 on")
    groups = [list(map(_of_predictor, predictors)) for predictors in zip(*model._predictors, strict=True)]
    ensemble = Ensemble(groups, model._baseline_prediction.reshape(-1).astype(float), model.n_features_in_)
    methods = _of_boosting(model, np.greater, model._loss.link.inverse)
    exact: dict[str, Step] = {}
    if len(groups) > 1:  # the library stores a batch's scores by column, so numpy adds them in order
        methods["predict_proba"] = ordered_softmax
        exact["predict_proba"] = lambda scores: softmax(np.asfortranarray(scores))
    return Estimator(kernel_of(ensemble, given.features), methods, allows_infinite=True, exact_methods=exact)


def _of_predictor(predictor: Any) -> Tree:
    nodes = predictor.nodes
    swapped = (nodes["is_categorical"] != 0) & (nodes["is_leaf"] == 0)  # it lists the categories that go left
    left, right = np.where(swapped, (nodes["right"], nodes["left"]), (nodes["left"], nodes["right"])).astype(np.intp)
    sets = predictor.raw_left_cat_bitsets
    return Tree(
        np.where(nodes["is_leaf"], -1, left),
        right,
        nodes["feature_idx"],
        nodes["num_threshold"],
        (nodes["missing_go_to_left"] != 0) ^ swapped,
        nodes["value"][:, None],
        {node: edges_of(members_of(sets[nodes["bitset_idx"][node]])) for node in np.flatnonzero(swapped).tolist()},
    )


def _of_boosting(model: Any, is_positive: Callable[[Array, int], Array], link: Step) -> dict[str, Step]:
    if not hasattr(model, "classes_"):
        return {"predict": link}
    return _of_classifier(model, is_positive) | {"predict_proba": lambda scores: model._loss.predict_proba(scores)}


COMPILERS: Final[dict[str, Callable[[Any, Transform], Estimator]]] = {
    **dict.fromkeys(LINEAR, _linear),
    "sklearn.IsolationForest": _isolation_forest,
    **{
        f"sklearn.{name}{task}": compiler
        for name, compiler in {
            **dict.fromkeys(("DecisionTree", "ExtraTree", "ExtraTrees", "RandomForest"), _forest),
            "GradientBoosting": _gradient_boosting,
            "HistGradientBoosting": _histogram_boosting,
        }.items()
        for task in ("Classifier", "Regressor")
    },
}
