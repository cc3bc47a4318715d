"""Votes and means of whole columns. The rules for single rows (formats/ensembles.py) define the
results and the errors, and get all outputs that are not plainly regular."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Sequence
from typing import Any

import numpy as np

from idunno.formats import ensembles, stages
from idunno.formats.ensembles import CLASSIFIERS, Member
from idunno.formats.values import Values, as_list, count_of, take
from idunno.inputs.arrays.typed_columns import as_numbers
from idunno.inputs.common.rows import Array


def combine(mode: str, members: Sequence[Member], outputs: Sequence[Values], part: str) -> Values:
    """The result of `stages.combine`, from arrays where possible. Raises ModelFailed."""
    found = None
    if mode in ensembles.MODES and len(set(map(count_of, outputs))) == 1:
        found = (_vote if mode == "vote" else _mean)(members, outputs, part)
    return stages.combine(mode, members, outputs, part) if found is None else found


def _vote(members: Sequence[Member], outputs: Sequence[Values], part: str) -> Values | None:
    """Count the votes once for each combination of labels."""
    if (distinct := _distinct([_field(output, [part] if part else list(CLASSIFIERS)) for output in outputs])) is None:
        return None
    examples, positions = distinct
    return _spread(ensembles.combine("vote", members, [take(output, examples) for output in outputs], part), positions)


def _mean(members: Sequence[Member], outputs: Sequence[Values], part: str) -> Values | None:
    fields = list(map(ensembles.classifier_fields, outputs))
    if all(fields) and part in ("", *fields[0]):
        found = _soft_vote(members, outputs, fields)
        return found[part] if found and part else found
    # Arrays have one type and shape, so the first row shows whether they can be combined, and how.
    (first,) = ensembles.combine("mean", members, [take(output, slice(1)) for output in outputs], part)
    return None if any(fields) else _average(members, [_field(output, [part]) for output in outputs], first)


def _soft_vote(
    members: Sequence[Member], outputs: Sequence[Any], fields: Sequence[tuple[str, ...]]
) -> dict[str, Values] | None:
    """The mean probabilities of classifiers that order their classes alike, and the winners."""
    labels = [output[label] for output, (label, _) in zip(outputs, fields, strict=True)]
    scores = [output[score] for output, (_, score) in zip(outputs, fields, strict=True)]
    if not all(isinstance(one, np.ndarray) and one.ndim == 2 for one in scores) or not (distinct := _distinct(labels)):
        return None
    examples = ensembles.combine("mean", members, [take(output, distinct[0]) for output in outputs])
    label, score = fields[0]
    if any(example[label] is None for example in examples):
        return None
    classes = ensembles.classes_of(members, [as_list(one[:1])[0] for one in labels])
    means = _average(members, scores, examples[0][score])
    if any(own != classes[0] for own in classes) or not isinstance(means, np.ndarray) or not np.isfinite(means).all():
        return None
    names = sorted(classes[0])
    return {label: _spread(names, means[:, [classes[0][name] for name in names]].argmax(axis=1)), score: means}


def _average(members: Sequence[Member], columns: Sequence[Any], example: Any) -> Values | None:
    """The weighted mean of arrays, in the shape of the result `example` for one row."""
    if type(example) is dict:
        if not all(isinstance(column, dict) and column.keys() == example.keys() for column in columns):
            return None
        found: dict[str, Any] = {key: _average(members, [one[key] for one in columns], example[key]) for key in example}
        return None if any(mean is None for mean in found.values()) else found
    if not all(isinstance(column, np.ndarray) and column[0].size == np.size(example) for column in columns):
        return None
    total, weights = np.zeros((len(columns[0]), *np.shape(example))), 0.0
    with np.errstate(all="ignore"):
        for member, column in zip(members, columns, strict=True):
            total += column.reshape(total.shape).astype(np.float64, copy=False) * member.weight
            weights += member.weight
        return total / weights


def _field(output: Values, names: Sequence[str]) -> Values:
    """The first of these fields that the output has, or else all of it."""
    return next((output[name] for name in names if name in output), output) if isinstance(output, dict) else output


def _distinct(columns: Sequence[Values]) -> tuple[Array, Array] | None:
    """A row for each combination of labels, and each row's position among these. None: the columns
    are not labels of one type each."""
    count = count_of(columns[0])
    positions = np.zeros(count, np.int64)
    for column in columns:
        if (codes := _codes(column)) is None:
            return None
        positions = positions * (codes.max() + 1) + codes
        if positions.max() >= count:  # keep the numbers small
            positions = np.unique(positions, return_inverse=True)[1]
    positions = (np.cumsum(np.bincount(positions) > 0) - 1)[positions]
    examples = np.zeros(positions.max() + 1, np.int64)
    examples[positions] = np.arange(count)
    return examples, positions


def _codes(labels: Values) -> Array | None:
    """A small number for each row, equal for equal labels."""
    if isinstance(labels, list) and type(labels[0]) is str:
        numbers: dict[object, int] = defaultdict(itertools.count().__next__)
        try:
            codes = np.fromiter(map(numbers.__getitem__, labels), np.int64, len(labels))
        except TypeError:  # a list or an object
            return None
        return codes if set(map(type, numbers)) == {str} else None
    array = as_numbers(labels) if isinstance(labels, list) else labels
    if not isinstance(array, np.ndarray) or array.size != len(array):
        return None
    return np.searchsorted(np.unique(array), array.reshape(-1))


def _spread(labels: list[Any], positions: Array) -> Values:
    numbers = as_numbers(labels)
    return take(labels if numbers is None else numbers, positions)
