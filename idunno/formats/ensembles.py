"""Combines the outputs of several models for the same rows, as scikit-learn's VotingClassifier and
VotingRegressor do.

Rule 1: no member is left out. If one has no value, the result has none, and likewise for NaN.
Rule 2: floats are added one by one in the members' order, as in NumPy, since rounding decides ties.
Rule 3: a row's result depends on no other row, so that requests and jobs agree.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from operator import mul
from typing import Any, Final, NamedTuple

import msgspec

from idunno.base.errors import ModelFailed
from idunno.formats.typed_cells import to_json
from idunno.formats.values import Values, as_list
from idunno.models.columns import listed
from idunno.models.parameters import CONTRIBUTION_KINDS
from idunno.models.signature import Signature

MODES: Final = ("vote", "mean")
CLASSIFIERS: Final = {"label": "probabilities", "output_label": "output_probability"}
"""Where classifiers have their class, and their probabilities. The second pair is skl2onnx's."""
CLASS_PARTS: Final = ("", *CLASSIFIERS, *CLASSIFIERS.values())
"""A stage that passes on one of these parts still returns its model's prediction."""
_NUMBERS: Final = frozenset((int, float))


class Member(NamedTuple):
    name: str
    weight: float = 1.0
    classes: Sequence[str] = ()
    """In the order of its probabilities."""
    is_estimator: bool = False
    """Its integers are classes or clusters, since regressors return floats."""

    @classmethod
    def of(cls, name: str, weight: float, signature: Signature | None) -> Member:
        if signature is None:
            return cls(name, weight)
        return cls(name, weight, signature.labels or signature.classes, signature.kind in CONTRIBUTION_KINDS)


def combine(mode: str, members: Sequence[Member], outputs: Sequence[Values], part: str = "") -> list[Any]:
    """Each row's result. `outputs`: those of each member. `part`: the only field that is wanted.
    Raises ModelFailed."""
    ensemble = _Ensemble(members, part)
    of_row = ensemble.vote if mode == "vote" else ensemble.mean
    try:
        rows = zip(*(map(to_json, as_list(output)) for output in outputs), strict=True)
        return [None if None in row else of_row(row) for row in rows]
    except (msgspec.MsgspecError, RecursionError, OverflowError) as error:
        raise ModelFailed(f"the outputs of its models cannot be combined: {error}") from None


def classes_of(members: Sequence[Member], labels: Sequence[Any]) -> list[dict[Any, int]]:
    """The position of each class in each member's probabilities. `labels`: one of each member."""
    declared = tuple(tuple(member.classes) for member in members)
    return _Ensemble(members, "").classes(list(map(_label, members, labels)), declared)


class _Ensemble:
    """The rules for one row. Each method takes one value of each member."""

    def __init__(self, members: Sequence[Member], part: str) -> None:
        self._members, self._part = members, part
        self._weights = [member.weight for member in members]
        self._total = self._weighted([1] * len(members))
        self._declared = tuple(tuple(member.classes) for member in members)
        self._typed: dict[object, list[dict[Any, int]]] = {}
        self._winners: dict[object, Any] = {}  # most rows repeat the votes of an earlier one

    def vote(self, outputs: Sequence[Any]) -> Any:
        labels = list(map(_label, self._members, self._parts(outputs) if self._part else outputs))
        if None in labels:
            return None
        if (key := (*labels, *map(type, labels))) not in self._winners:
            self._winners[key] = self._winner(labels)
        return self._winners[key]

    def _winner(self, labels: Sequence[Any]) -> Any:
        # The classes of a signature do not describe the other fields of an output.
        is_class = not self._part or self._part in CLASSIFIERS
        known = next(filter(None, self.classes(labels, self._declared if is_class else ())), None)
        votes: dict[Any, float] = {}
        for member, label in zip(self._members, labels, strict=True):
            if known is not None and label not in known:
                raise ModelFailed(
                    f"{member.name} predicts {_shown(label)}, but the classes are {_shown(list(known))}: train all "
                    "models with the same labels"
                )
            votes[label] = votes.get(label, 0.0) + member.weight
        winner = max(sorted(votes), key=votes.__getitem__)
        spelled = type(labels[0])(winner)  # XGBoost says 1 where others say true or 1.0
        return spelled if spelled == winner else winner

    def mean(self, outputs: Sequence[Any]) -> Any:
        fields = list(map(classifier_fields, outputs))
        if any(fields) and not all(fields):
            first = next(output for output, field in zip(outputs, fields, strict=True) if field)
            outputs = [_like(first, *own) for own in zip(outputs, self._declared, strict=True)]
            fields = list(map(classifier_fields, outputs))
        if all(fields) and self._part in ("", *fields[0]):
            result = dict(zip(fields[0], self._soft_vote(outputs, fields), strict=True))
            return result[self._part] if self._part else result
        values = self._parts(outputs) if self._part else outputs
        if not any(self._declared) or self._part not in ("", *CLASSIFIERS.values()):
            return self._average(values, self._part)
        if any(
            len(names) > 1 and type(_unwrapped(value)) in _NUMBERS
            for names, value in zip(self._declared, values, strict=True)
        ):
            raise self._no_mean(values)
        # Nothing shows the type of the classes here, and nothing names the result's columns.
        if len({tuple(_numbered(names) or names) for names in self._declared if names}) > 1:
            raise self._different("classes", self._declared, "train all with the same labels")
        return self._average(values, "")

    def _soft_vote(self, outputs: Sequence[Any], fields: Sequence[tuple[str, ...]]) -> tuple[Any, Any]:
        """The label and the probabilities, both in the form of the first member's."""
        labels, names, scores = [], [], []
        for member, declared, output, field in zip(self._members, self._declared, outputs, fields, strict=True):
            probabilities = output[field[1]]
            labels.append(_label(member, output[field[0]]))
            names.append(tuple(probabilities) if type(probabilities) is dict else declared)
            scores.append(list(probabilities.values()) if type(probabilities) is dict else probabilities)
        if None in labels or None in scores:
            return None, None
        classes, aligned = self.classes(labels, tuple(names)), []
        for member, label, places, values in zip(self._members, labels, classes, scores, strict=True):
            if label not in places or type(values) is not list or len(values) != len(places):
                raise ModelFailed(
                    f"the classes of the probabilities of {member.name} are not known: list them as `labels` in its "
                    "model.toml, spelled as it predicts them"
                )
            aligned.append(values if places == classes[0] else [values[places[one]] for one in classes[0]])
        means = [self._average(items, "") for items in zip(*aligned, strict=True)]
        is_whole = _NUMBERS.issuperset(map(type, means)) and all(map(math.isfinite, means))
        winner = max(sorted(classes[0]), key=lambda one: means[classes[0][one]]) if is_whole else None
        return winner, dict(zip(names[0], means, strict=True)) if type(outputs[0][fields[0][1]]) is dict else means

    def classes(self, labels: Sequence[Any], names: tuple[tuple[str, ...], ...]) -> list[dict[Any, int]]:
        """Each member's classes in the type of its label, with their positions. Empty: unknown."""
        types = tuple(map(type, labels))
        if (classes := self._typed.get((types, names))) is None:
            if str in types and len(set(types)) > 1:
                raise self._different("types of labels", labels, "train all with the same labels")
            classes = [
                {kind(one): at for at, one in enumerate(some if kind is str else _numbered(some))}
                for kind, some in zip(types, names, strict=False)
            ]
            if len({frozenset(some) for some in classes if some}) > 1:
                raise self._different("classes", list(map(list, classes)), "train all with the same labels")
            self._typed[types, names] = classes
        return classes

    def _average(self, values: Sequence[Any], field: str) -> Any:
        types, first = set(map(type, values)), values[0]
        if field in CLASSIFIERS or types <= {str, bool}:
            raise self._no_mean(values)
        if types <= _NUMBERS:
            if int in types and any(
                one.is_estimator and type(values[at]) is int for at, one in enumerate(self._members)
            ):
                raise self._no_mean(values)
            return self._weighted(values) / self._total
        if None in values:
            return None
        if types == {list} and len(set(map(len, values))) == 1:
            return [self._average(items, "") for items in zip(*values, strict=True)]
        if types == {dict} and all(value.keys() == first.keys() for value in values):
            return {key: self._average([value[key] for value in values], key) for key in first}
        if (bare := list(map(_unwrapped, values))) != list(values) and types != {dict}:
            return self._average(bare, "")  # ONNX has [1.5] where the libraries have 1.5
        if any(value != value for value in values):  # NaN in place of a list or a text
            return None
        raise self._different("outputs", values, "name a field that all have, as in mean:a,b/FIELD")

    def _weighted(self, numbers: Sequence[float]) -> float:
        total = 0.0
        for product in map(mul, numbers, self._weights):
            total += product
        return total

    def _parts(self, outputs: Sequence[Any]) -> list[Any]:
        for member, output in zip(self._members, outputs, strict=True):
            if type(output) is not dict or self._part not in output:
                has = f"it has {listed(list(output))}" if type(output) is dict else "it is a single value"
                raise ModelFailed(f"the output of {member.name} has no part {self._part!r}: {has}")
        return [output[self._part] for output in outputs]

    def _no_mean(self, values: Sequence[Any]) -> ModelFailed:
        return ModelFailed(
            f"classes and texts have no mean ({self._each(values)}): use vote, or models that return probabilities; "
            "see `idunno docs applications`"
        )

    def _different(self, what: str, values: Sequence[Any], advice: str) -> ModelFailed:
        return ModelFailed(f"its models have different {what} ({self._each(values)}): {advice}")

    def _each(self, values: Sequence[Any]) -> str:
        return "; ".join(f"{member.name} {_shown(value)}" for member, value in zip(self._members, values, strict=True))


def classifier_fields(output: Any) -> tuple[str, ...]:
    """The names of an output's label and probabilities. Empty: it is no classifier's."""
    for label, probabilities in CLASSIFIERS.items() if type(output) is dict else ():
        if label in output and probabilities in output:
            return label, probabilities
    return ()


def _like(other: Any, output: Any, classes: Sequence[str]) -> Any:
    """Bare probabilities in the form of another classifier's output, whose label gives the classes
    their type. Any other output is returned as it is."""
    fits = type(output) is list and len(output) == len(classes) and _NUMBERS.issuperset(map(type, output))
    if not fits or not abs(sum(output) - 1) <= 1e-4 or min(output) < 0:
        return output
    return {**other, classifier_fields(other)[1]: output}


def _label(member: Member, output: Any) -> Any:
    """The class in an output, or None."""
    label = output
    if type(label) is list and label and type(label[0]) is dict and label[0].keys() == {"label", "score"}:
        label = label[0]  # the first of the top labels
    if type(label) is dict:
        for key in CLASSIFIERS:
            if key in label:
                label = label[key]
                break
    if type(label) is str or type(label) is int:
        return label
    label = _unwrapped(label)
    if type(label) is float and not math.isfinite(label):
        return None
    if type(label) in (list, dict) or (type(label) is float and not label.is_integer()):
        raise ModelFailed(
            f"the output {_shown(output)} of {member.name} is not a class: use mean for scores, or name the field "
            "with the class, as in vote:a,b/FIELD"
        )
    return label


def _unwrapped(value: Any) -> Any:
    while type(value) in (list, dict) and len(value) == 1:
        (value,) = value.values() if type(value) is dict else value
    return value


def _numbered(names: Sequence[str]) -> list[int]:
    """The integers that these names spell, also as 1.0 or True. Empty: they are other names."""
    try:
        return [int({"false": "0", "true": "1"}.get(name.lower(), name).removesuffix(".0")) for name in names]
    except ValueError:
        return []


def _shown(value: Any) -> str:
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= 60 else f"{text[:57]}..."
