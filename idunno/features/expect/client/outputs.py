"""Finds the outputs of a model that a column of the table may stand for."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any, Final

from idunno.features.expect.client import names
from idunno.features.expect.client.values import Output, largest, parsed, unwrapped
from idunno.formats import outputs
from idunno.models.results import OUTPUT, column_labels
from idunno.models.signature import Signature

LONG_VECTOR: Final = 32
OF_LONG_VECTOR: Final = 1e-5
"""Of the largest value in an embedding or in logits, which have the errors of many layers."""
_POSITION: Final = re.compile(r"(?:logits?|emb|embeddings?|vector|dim)?_?(\d+)")


class ServedOutputs:
    """A model's outputs for some rows, by the names that a column may have for them."""

    def __init__(self, values: list[Any], signature: Signature) -> None:
        form, self._labels = outputs.form_of(values), column_labels(signature) or signature.classes
        self._whole = _output(OUTPUT, values, is_label=bool(signature.classes) and isinstance(form, str))
        self._parts = [self._whole]
        if isinstance(form, dict) and form:
            self._parts = [_output(key, [value and value.get(key) for value in values]) for key in form]
        forms = list(form.values()) if isinstance(form, dict) and form else [form]
        owners = [part for part, its in zip(self._parts, forms, strict=True) for _ in outputs.types(its)]
        flat = zip(outputs.names(form, column_labels(signature)), outputs.arrays(form, values), owners, strict=True)
        self.columns = [Output(name, array.to_pylist(), part.is_label, part.margin) for name, array, part in flat]
        """As `infer` writes them."""
        self.fields = [one for one in self.columns if not one.name.rpartition("_")[2].isdecimal()]
        """Those that have a name, and not a position in a vector."""
        self._owners = {one.name: part.name for one, part in zip(self.columns, owners, strict=True)}
        self._named = {names.words(one.name): one for one in (*self.columns, *self._parts)}
        self._label = self._named.get("label")
        scores = [part for part in self._parts if _is_scores(part)]
        scores = [part for part in scores if part.name in outputs.PROBABILITIES] or scores
        self._scores = scores[0] if len(scores) == 1 else None
        self._vectors = [list(leaves(value)) for value in self._scores.values] if self._scores else []
        self._by_position = [one for one, part in zip(self.columns, owners, strict=True) if part is self._scores]
        if self._scores is not None and isinstance(by_class := self._scores.values[0], dict):
            self._labels = tuple(by_class)
        fits = len(self._labels) == len(self._by_position)
        self._by_class = dict(zip(map(names.words, self._labels), self._by_position, strict=True)) if fits else {}
        self._of_classes = self._by_position
        if len(self.columns) == 1 and set(map(type, only := self.columns[0].values)) == {float}:
            # A booster of two classes gives only the probability of the second.
            self._of_classes = [Output("1 - output", [1 - value for value in only]), self.columns[0]]

    def has(self, column: str) -> bool:
        return names.words(column) in self._named or names.unmarked(column) in self._named

    def other_than(self, compared: Collection[str]) -> list[Output]:
        """The columns that these outputs leave unchecked. One score stands for all classes."""
        parts = {part.name for part in self._parts}
        if OUTPUT in compared and OUTPUT not in parts:
            return []
        covered = set(compared)
        scores = self._scores or self._parts[0]
        is_derived = not covered <= parts | self._owners.keys()  # such as the highest score
        if is_derived or any(one.name in covered for one in self._by_position):
            covered.add(scores.name)
        return [one for one in self.columns if covered.isdisjoint((one.name, self._owners[one.name]))]

    def meanings(self, column: str, cells: Sequence[Any], header: Sequence[str]) -> list[Output]:
        """The outputs that a column may hold. `header`: all columns that are no inputs."""
        own, rest, of_class = names.words(column), names.unmarked(column), names.class_of(column)
        if own in self._named and own != OUTPUT:
            return [self._named[own]]
        if rest in self._named:
            return [self._named[rest]]
        subject = self._named.get(of_class or (rest or own).removesuffix("_score"))  # of risk_score, or p_churn
        if own != OUTPUT and subject is not None and has_fractions(subject.values):
            return [subject]
        if of_class is not None:
            return self._score_of(of_class) or self._probabilities(column, cells, header)
        if (rest or own) in self._by_class:
            return [self._by_class[rest or own]]
        if position := _POSITION.fullmatch(rest or own):
            return self._by_position[int(position[1]) :][:1]
        if rest is None and own not in names.RESULTS:
            return []
        if rest and len(marked := list(filter(names.unmarked, header))) == len(self._by_position) == len(self.columns):
            return [self.columns[marked.index(column)]]
        has_probability = any(names.class_of(name) is not None for name in header)
        if self._of_classes and self._scores is None and has_probability and not has_fractions(cells):
            return [Output("output > 0.5", [int(value > 0.5) for value in self.columns[0].values])]
        return self.results(cells)

    def results(self, cells: Sequence[Any]) -> list[Output]:
        """What a column named `prediction` may hold, judged by the kind of its cells."""
        if isinstance(first := unwrapped(parsed(cells[0])), list | dict):
            nested = [part for part in self._parts if any(isinstance(value, list | dict) for value in part.values)]
            return [self._whole, *nested] if isinstance(first, dict) else nested or [self._whole]
        if has_fractions(cells):
            if self._scores is None or self._scores.name in outputs.PROBABILITIES:
                return self._single_scores() or self._parts
            return [*self._single_scores(), *self._parts]
        if self._label is not None:
            return [self._label]
        return self._best_class() if self._parts == [self._scores] else self._parts

    def _score_of(self, name: str) -> list[Output]:
        """The probability of the class with this name or position."""
        if name in self._by_class:
            return [self._by_class[name]]
        return self._of_classes[int(name) :][:1] if name.isdecimal() else []

    def _probabilities(self, column: str, cells: Sequence[Any], header: Sequence[str]) -> list[Output]:
        """What a column of probabilities may hold, if its name has none of the model's classes."""
        if of_class := names.class_of(column):
            classes = list(filter(None, map(names.class_of, header)))
            if len(classes) == len(self._of_classes) and not any(map(self._score_of, classes)):
                return [self._of_classes[classes.index(of_class)]]
            return self._single_scores() if names.is_output(column) else []
        if self._scores is None:
            return self._single_scores()
        if isinstance(parsed(cells[0]), list | dict):
            return [self._scores]
        highest = [Output("the highest probability", list(map(max, self._vectors)))]
        # Only a label beside the highest probability shows that two classes are not swapped.
        has_label = any(names.may_be_output(name) and names.class_of(name) is None for name in header)
        return highest if has_label and self._is_confidence(cells) else self._single_scores() or highest

    def _is_confidence(self, cells: Sequence[Any]) -> bool:
        """Whether probabilities beside labels are those of each row's own class: none is below a
        half, although some rows are not of the second class."""
        if any(isinstance(cell, int | float) and cell < 0.5 for cell in map(parsed, cells)):
            return False
        second = self._labels[-1] if self._labels else "1"
        return self._label is None or any(str(label) != second for label in self._label.values)

    def _single_scores(self) -> list[Output]:
        """The probability of the second of two classes, or else all outputs that are floats."""
        if self._scores is None:
            return [one for one in self.columns if not one.is_label and float in map(type, one.values)]
        return self._by_position[1:] if len(self._by_position) == 2 else []

    def _best_class(self) -> list[Output]:
        best = [vector.index(max(vector)) for vector in self._vectors]
        position = Output("the position of the highest output", best)
        if not self._by_class:
            return [position]
        label = Output("the class of the highest output", [parsed(self._labels[at]) for at in best])
        return [label] if any(map(str.isdecimal, self._labels)) else [label, position]


def _output(name: str, values: list[Any], *, is_label: bool = False) -> Output:
    first, margin = unwrapped(values[0]), 0.0
    if isinstance(first, list) and sum(type(one) is float for one in leaves(first, list)) >= LONG_VECTOR:
        margin = OF_LONG_VECTOR * largest([one for one in leaves(values, list) if type(one) is float])
    return Output(name, values, is_label or name in outputs.LABELS, margin)


def leaves(value: Any, inner: type | tuple[type, ...] = (list, dict)) -> Iterator[Any]:
    if not isinstance(value, inner):
        yield value
        return
    parts: Any = value.values() if isinstance(value, dict) else value
    for part in parts:
        yield from leaves(part, inner)


def _is_scores(output: Output) -> bool:
    """Whether each row has several numbers, and nothing else."""
    has_several = all(isinstance(value, list | dict) and len(value) > 1 for value in map(unwrapped, output.values))
    return has_several and set(map(type, leaves(output.values))) == {float}


def has_fractions(cells: Sequence[Any]) -> bool:
    return any(isinstance(cell, float) and cell % 1 > 0 for cell in map(unwrapped, map(parsed, cells)))
