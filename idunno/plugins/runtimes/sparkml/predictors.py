# Spark's classifiers and regressors. Each has one score, from which its output columns follow.
from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

import numpy as np

from idunno.plugins.runtimes.compiled.parts import Step, softmax, two_classes, unchanged
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.sparkml import tables, trees, vectors
from idunno.plugins.runtimes.sparkml.categories import labels_of
from idunno.plugins.runtimes.sparkml.columns import NUMBERS, VECTORS, Builder, Column, Slot
from idunno.plugins.runtimes.sparkml.folder import RESULTS, Stage
from idunno.plugins.runtimes.sparkml.vectors import Vectors

CLASSES_MAX: Final = 10_000


@dataclass(frozen=True, slots=True)
class Head:
    """`raw` gives Spark's rawPrediction, or a regressor's one column. The others take that."""

    features: int
    raw: Callable[[Vectors], Array]
    classes: int = 0
    probabilities: Step | None = None
    prediction: Step | None = None
    """None: the highest raw value wins, or the highest probability divided by its threshold."""


def _affine(weights: Array, intercepts: Array | float, is_sparse: bool = False) -> Callable[[Vectors], Array]:
    """`is_sparse`: Spark has left out the zero weights, so NaN in their features does no harm."""
    weights = np.ascontiguousarray(weights)
    intercepts, is_used = np.broadcast_to(intercepts, len(weights)), np.count_nonzero(weights, axis=0) > 0

    def score(given: Vectors) -> Array:
        if is_sparse:
            kept = is_used[given.columns] if isinstance(given, vectors.Sparse) else is_used
            given = vectors.mapped(given, lambda values: np.where(kept, values, 0.0))
        scores: Array = vectors.products(given, weights) + intercepts
        return scores

    return score


def _of_margin(margin: Callable[[Vectors], Array]) -> Callable[[Vectors], Array]:
    return lambda given: margin(given) * (-1, 1)


def _linear(stage: Stage) -> Head:
    vector, intercept = tables.learnt(stage, coefficients=tables.Vector, intercept=float)
    weights = vector.array()
    return Head(len(weights), _affine(weights[None], intercept, vector.indices is not None))


def _svc(stage: Stage) -> Head:
    linear, threshold = _linear(stage), stage.param("threshold", float)
    return Head(linear.features, _of_margin(linear.raw), 2, prediction=lambda raw: raw[:, 1] > threshold)


def _logistic(stage: Stage) -> Head:
    matrix, intercepts, is_multinomial = tables.learnt(
        stage, coefficientMatrix=tables.Matrix, interceptVector=tables.Vector, isMultinomial=bool
    )
    score = _affine(matrix.array(), intercepts.array(), matrix.row_indices is not None)
    if is_multinomial:
        return Head(matrix.num_cols, score, matrix.num_rows, softmax)
    both = stage.param("thresholds", tuple[float, float] | None)
    threshold = 1 / (1 + np.divide(*both)) if both else stage.param("threshold", float)
    if matrix.num_rows != 1 or not 0 <= threshold <= 1:
        raise stage.damaged("it is not a model of two classes")
    least = -math.inf if threshold == 0 else math.inf if threshold == 1 else math.log(threshold / (1 - threshold))
    return Head(matrix.num_cols, _of_margin(score), 2, _sigmoid(1), lambda raw: raw[:, 1] > least)


def _sigmoid(slope: float) -> Step:
    return lambda raw: two_classes(1 / (1 + np.exp(-slope * raw[:, 1:])))


def _bayes(stage: Stage) -> Head:
    stage.choice("modelType", "multinomial")
    priors, matrix = tables.learnt(stage, pi=tables.Vector, theta=tables.Matrix)
    return Head(matrix.num_cols, _affine(matrix.array(), priors.array()), matrix.num_rows, softmax)


def _shares(counts: Array) -> Array:
    totals = np.add.accumulate(counts, axis=1)[:, -1:]  # `sum` would add them in pairs
    return counts / np.where(totals == 0, 1, totals)


def _voting(stage: Stage, vote: Step) -> Head:
    if not 0 < stage.classes <= CLASSES_MAX:
        raise stage.damaged(f"it has {stage.classes:,} classes")
    score, _ = trees.scorer(stage, lambda leaves: vote(leaves.counts), stage.classes)
    return Head(stage.features, score, stage.classes, _shares)


def _averaging(stage: Stage) -> Head:
    score, count = trees.scorer(stage, lambda leaves: leaves.predictions)
    return Head(stage.features, lambda given: score(given) / count)


def _boosting(stage: Stage) -> Head:
    return Head(stage.features, trees.scorer(stage, lambda leaves: leaves.predictions * leaves.weights)[0])


def _boosting_classes(stage: Stage) -> Head:
    head = _boosting(stage)
    return replace(head, raw=_of_margin(head.raw), classes=2, probabilities=_sigmoid(2))


_HEADS: Final[dict[str, Callable[[Stage], Head]]] = {
    "DecisionTreeClassificationModel": lambda stage: _voting(stage, unchanged),
    "DecisionTreeRegressionModel": _averaging,
    "GBTClassificationModel": _boosting_classes,
    "GBTRegressionModel": _boosting,
    "LinearRegressionModel": _linear,
    "LinearSVCModel": _svc,
    "LogisticRegressionModel": _logistic,
    "NaiveBayesModel": _bayes,
    "RandomForestClassificationModel": lambda stage: _voting(stage, _shares),
    "RandomForestRegressionModel": _averaging,
}


def _prediction(stage: Stage, head: Head) -> Step:
    if not head.classes:
        return lambda raw: raw[:, 0]
    if head.prediction is not None:
        return head.prediction
    thresholds, probabilities = stage.param("thresholds", list[float] | None), head.probabilities
    if thresholds is None or probabilities is None:
        return lambda raw: raw.argmax(axis=1)
    if len(thresholds) != head.classes:
        raise stage.damaged(f"it has {len(thresholds)} thresholds for {head.classes} classes")
    return lambda raw: np.fmax(probabilities(raw) / thresholds, -math.inf).argmax(axis=1)  # 0 / 0 never wins


@dataclass(frozen=True, slots=True)
class Results:
    """The columns of a predictor, whether or not Spark names them."""

    prediction: Column
    probabilities: Column | None
    raw: Column | None


def results(slot: Slot) -> Results:
    """Raises InvalidArgument, and what `reading` takes."""
    return slot.graph.once(slot.index, lambda: _results(slot))


def _results(slot: Slot) -> Results:
    graph, stage = slot.graph, slot.stage
    head, names = _HEADS[stage.kind](stage), stage.outputs()
    if not 0 < head.features <= tables.VALUES_MAX or head.classes > CLASSES_MAX:
        raise stage.damaged(f"it has {head.features:,} features and {head.classes:,} classes")
    source = slot.source(VECTORS, width=head.features, name=stage.inputs()[0])
    raw = Column(names[2], VECTORS, _checked(slot, head, source), [source], head.classes)
    labels = labels_of(graph, stage.param("labelCol", str), slot.index)
    # With handleInvalid = keep, only some releases count a class for the unknown label.
    labels = labels[: head.classes] if len(labels) >= head.classes else []
    decide = _prediction(stage, head)
    return Results(
        Column(names[0], NUMBERS, lambda raw: decide(raw).astype(float), [raw], labels=labels),
        head.probabilities and Column(names[1], VECTORS, head.probabilities, [raw], head.classes),
        raw if head.classes else None,
    )


def _checked(slot: Slot, head: Head, source: Column) -> Callable[[Vectors], Array]:
    def of_counts(given: Vectors) -> Array:
        is_wrong = vectors.by_row(np.add, vectors.mapped(given, lambda values: ~(values >= 0) * 1.0)) > 0
        slot.reject(is_wrong, lambda row: f"{source.name} has a negative or missing value")
        return head.raw(given)

    return of_counts if slot.stage.kind == "NaiveBayesModel" else head.raw


def _result(slot: Slot) -> Column:
    found = results(slot)
    column = (found.prediction, found.probabilities, found.raw, None, None)[slot.position]
    if column is None:
        raise slot.stage.unsupported(f"its {RESULTS[slot.position]} in use", "use its prediction or probabilities")
    return column


BUILDERS: Final[dict[str, Builder]] = dict.fromkeys(_HEADS, _result)
