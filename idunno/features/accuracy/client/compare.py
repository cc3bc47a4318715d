# Compares a model's outputs with true labels.
#
# Rule 1: the prediction's type decides how a label is read. A label that may be another spelling of
#         a class is refused, since it would count as a mistake.
# Rule 2: a refusal is for the whole table. Leaving out the rows of one class would bias the result.
from __future__ import annotations

import math
import struct
import unicodedata
from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.features.accuracy.api import REGRESSION, Tracking
from idunno.features.accuracy.core.sheets import ERROR_MAX
from idunno.formats.ensembles import CLASSIFIERS
from idunno.inputs.common import cells
from idunno.models.columns import listed
from idunno.models.parameters import BASE_VALUE, CONTRIBUTION_OUTPUTS, CONTRIBUTIONS
from idunno.models.results import CODES

EVIDENCE_ROWS: Final = 20
EVIDENCE_SHARE: Final = 0.1
"""If classes that are never predicted and classes that are never labelled each have this share, the
two sides probably number or name them differently."""

type Value = str | int | float | bool


def outputs_of(values: Sequence[bytes], tensors: Sequence[dict[str, Any]]) -> list[Any]:
    """Each row's output in a kept response, or OTHER_ROW."""
    if values:
        return [value and msgspec.json.decode(value) for value in values]
    rows = max(one["shape"][0] if one["shape"] else 1 for one in tensors)
    columns = {}
    for one in (one for one in tensors if (one["shape"] or [1])[0] == rows):
        code, data = CODES.get(one["type"]), one["data"]
        flat = [value for (value,) in struct.iter_unpack(f"<{code}", data)] if code else msgspec.json.decode(data)
        width = len(flat) // max(1, rows)
        columns[one["name"]] = flat if width == 1 else [flat[at * width : (at + 1) * width] for at in range(rows)]
    return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]


def predicted(output: Any, tracking: Tracking, classes: Sequence[str]) -> Value | None:
    """The class or number in a row's output; None if it has none. `classes`: those that the version
    declares. Raises InvalidArgument."""
    is_regression, wanted = tracking.task == REGRESSION, tracking.output_name
    if type(output) is dict and CONTRIBUTIONS in output and BASE_VALUE in output:
        output = {key: part for key, part in output.items() if key not in CONTRIBUTION_OUTPUTS}
        output = output["output"] if list(output) == ["output"] else output
    if type(output) is list and output and type(output[0]) is dict and "label" in output[0]:
        output = output[0]  # the first of the top labels
    if type(output) is dict:
        usual = list(output) if len(output) == 1 else [key for key in CLASSIFIERS if key in output]
        key = wanted or (usual[0] if usual else "")
        if key not in output:
            raise InvalidArgument(
                f"the model's outputs are {listed(list(output))}: choose the one to compare, with "
                f"`idunno track MODEL {tracking.task} --output-name NAME`"
            )
        if tracking.threshold is not None and not wanted and key in CLASSIFIERS:
            raise InvalidArgument(
                f"the model's output {key} is a class, not a score: run `idunno track` without --threshold, or name "
                "a single score with --output-name"
            )
        output = output[key]
    while type(output) is list and len(output) == 1:
        output = output[0]
    if type(output) is list and output and not is_regression and tracking.threshold is None:
        if None in output:  # JSON has this for NaN
            return None
        if all(type(one) is float for one in output):
            best = output.index(max(output))
            return None if math.isnan(sum(output)) else classes[best] if len(classes) == len(output) else best
    if output is None or (type(output) is float and not math.isfinite(output)):
        return None
    if type(output) not in (
        (int, float) if is_regression or tracking.threshold is not None else (str, int, float, bool)
    ):
        what = (
            "one class or one score for each class" if not is_regression and tracking.threshold is None else "a number"
        )
        raise InvalidArgument(f"the model's output {_shown(output)} is not {what}: check `idunno track`")
    if tracking.threshold is not None:
        return int(output >= tracking.threshold)
    if type(output) is float and not is_regression:
        if not output.is_integer():
            raise InvalidArgument(
                f"the model's output {output!r} is a score, not a class: say from where on it means class 1, with "
                "`idunno track MODEL classification --threshold 0.5`"
            )
        return int(output)
    return output  # type: ignore[no-any-return]


def errors_of(
    predictions: Sequence[Value],
    labels: Sequence[Any],
    task: str,
    classes: Sequence[str],
    new_classes: bool,
    is_blind: bool = False,
) -> list[float | None]:
    """The error of each row, for the predictions of one version. None: its label marks a missing
    value. `is_blind`: a refusal must not depend on which classes were predicted. Raises
    InvalidArgument."""
    if task == REGRESSION:
        return _residuals(predictions, labels)
    counts = Counter(predictions)
    kinds = set(map(type, predictions))
    if len(kinds) > 1 and str in kinds:
        raise InvalidArgument(
            f"the model predicts both strings and numbers ({_listed(counts)}): make it return one type"
        )
    declared = set[Any](classes if str in kinds else map(cells.number, classes))
    is_declared = declared >= counts.keys()
    is_hidden = is_blind and not is_declared
    known = declared if is_declared else set() if is_hidden else set(counts)
    distinct = dict.fromkeys(zip(map(type, labels), labels, strict=True))  # since True == 1
    read = {(kind, label): _as_text(label) if str in kinds else _as_integer(label, known) for kind, label in distinct}
    found = list(map(read.__getitem__, zip(map(type, labels), labels, strict=True)))
    labelled = Counter(one for one in found if one is not None)
    if not (new_classes or is_hidden):
        _check_classes(counts, labelled, known, is_declared)
    elif not new_classes and not set(map(_form, labelled)) <= set(map(_form, counts)):
        raise InvalidArgument("the labels and the model's classes are not both words, or both numbers")
    return [None if label is None else float(one != label) for one, label in zip(predictions, found, strict=True)]


def _residuals(predictions: Sequence[Any], labels: Sequence[Any]) -> list[float | None]:
    texts = [label for label in labels if type(label) is str]
    notation = cells.infer_notation(texts, texts)
    if notation is None:
        raise InvalidArgument("a comma in the labels may mark decimals or thousands: write them without thousands")
    errors: list[float | None] = []
    for one, label in zip(predictions, labels, strict=True):
        number = label
        if type(label) is str and label.lower() not in cells.BOOLEANS:
            number = math.nan if cells.is_missing(label) else cells.number(notation.to_plain(label) or "?")
        if type(number) not in (int, float, Decimal) or max(abs(number), abs(one)) > ERROR_MAX / 2:
            raise InvalidArgument(f"the label {_shown(label)} cannot be compared with {one!r}: give finite numbers")
        errors.append(abs(float(number) - one) if number == number else None)
    return errors


def _as_text(label: Any) -> str:
    return str(int(label) if type(label) is float and label.is_integer() else label)


def _as_integer(label: Any, known: set[Any]) -> int | None:
    is_truth = type(label) is bool or (type(label) is str and label.lower() in cells.BOOLEANS)
    number: Any = cells.number(label) if type(label) is str else label
    if type(number) is float and math.isnan(number):
        return None
    is_whole = type(number) in (int, bool) or (type(number) in (float, Decimal) and float(number).is_integer())
    if not is_whole or (is_truth and not known <= {0, 1}):
        raise InvalidArgument(
            f"the label {_shown(label)} is not a class like the model's ({_listed(known)}): write the labels as "
            "the model writes its classes"
        )
    return int(number)


def _check_classes(predictions: Counter[Any], labels: Counter[Any], known: set[Any], is_declared: bool) -> None:
    """Raises InvalidArgument if the labels seem to name the classes differently."""
    new = [label for label in labels if label not in known]
    spellings, forms = set(map(_spelling, known)), set(map(_form, known))
    odd = [label for label in new if is_declared or _spelling(label) in spellings or _form(label) not in forms]
    never_labelled = sum(count for one, count in predictions.items() if one not in labels)
    least = EVIDENCE_SHARE * labels.total()
    if labels.total() >= EVIDENCE_ROWS and min(never_labelled, sum(map(labels.__getitem__, new))) >= least:
        odd = odd or new
    if odd:
        raise InvalidArgument(
            f"the labels have {_listed(odd)}, but the model's classes are {_listed(known)}: write the labels as the "
            "model does; if these are other classes, which count as mistakes, add --new-classes"
        )


def _spelling(value: Any) -> object:
    """Equal for what probably means the same."""
    text = unicodedata.normalize("NFKC", str(value)).strip().casefold()
    return cells.number(text) if _form(text) == "number" else "".join(filter(str.isalnum, text)) or text


def _form(value: Any) -> str:
    number = cells.number(str(value))
    return "word" if number is None else "number" if number == number else "missing"


def _listed(values: Any) -> str:
    return listed(sorted(map(repr, values)), 6)


def _shown(value: Any) -> str:
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:57]}..."
