"""What the name of a column says about its role: see `idunno docs expected-outputs`."""

from __future__ import annotations

import re
from typing import Final

from idunno.inputs.common.column_matching import is_index

_PREDICTED: Final = r"expect(?:ed)?|predict(?:ed|ions?)?|(?:y_?)?preds?|y_?hat|outputs?"
_PROBABILITY: Final = r"probabilit(?:y|ies)|probas?|probs?"
_MARKED: Final = re.compile(rf"(?:(?:{_PREDICTED})(?:_|$|(?=\d)))+(?P<after>.*)|(?P<before>.+)_(?:{_PREDICTED})")
_OF_CLASS: Final = re.compile(
    rf"(?:y_)?(?:{_PROBABILITY}|p|scores?|confidence)(?:$|(?:_class)?(?:_|(?=\d))(?P<after>.+))"
    rf"|(?P<before>.+)_(?:{_PROBABILITY})"
)
_SURE: Final = re.compile(rf"(?:{_PREDICTED})(?:_(?:{_PREDICTED}|label|class|\d+))?|(?:.+_)?(?:{_PROBABILITY})(?:_.+)?")
_ID: Final = re.compile(r"(.+_)?(id|uuid|key)|index|idx|level_\d|row|query")
_TRUTH: Final = ("true", "truth", "actual", "observed", "target")
RESULTS: Final = frozenset(("label", "class", "result"))
"""Names of a model's result, but also of an input or of the true label."""


def words(name: str) -> str:
    """A name in lower case, with underscores between words. Classes -1 and A- keep their sign."""
    return re.sub(r"(?:[\s_.()\[\]=]|-(?!\d|$))+|(?<=[a-z])(?=[A-Z])", "_", name).strip("_").casefold()


def unmarked(name: str) -> str | None:
    """The rest of a name such as expected_price; None if it has no such mark."""
    found = _MARKED.fullmatch(words(name))
    return None if found is None else found["after"] or found["before"] or ""


def class_of(name: str) -> str | None:
    """The class in the name of a probability, which may be ""; None for other names."""
    found = _OF_CLASS.fullmatch(unmarked(name) or words(name))
    return None if found is None else found["after"] or found["before"] or ""


def is_output(name: str) -> bool:
    """Whether the name is so typical of an output that the column is hardly an input."""
    return _SURE.fullmatch(words(name)) is not None


def must_be_compared(name: str) -> bool:
    return is_output(name) or unmarked(name) is not None or class_of(name) == ""


def may_be_output(name: str) -> bool:
    return must_be_compared(name) or is_result(name) or class_of(name) is not None


def is_result(name: str) -> bool:
    return words(name) in RESULTS


def resembles(column: str, output: str) -> bool:
    """Whether one name has all words of the other, as final_risk and risk. Ids and true values
    resemble no output."""
    own, other = (set((unmarked(name) or words(name)).split("_")) for name in (column, output))
    return (own <= other or other <= own) and own.isdisjoint(_TRUTH) and not is_id(column)


def is_id(name: str) -> bool:
    return is_index(name) or _ID.fullmatch(words(name)) is not None
