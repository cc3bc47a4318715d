# Warns about inputs that an ONNX model was not trained on, but still returns outputs for.
#
# Rule 1: the input is never changed: a new category or a missing value may be intended.
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import Final

import numpy as np

from idunno.plugins.runtimes.interface import TEXT, Signature, TensorSpec, listed
from idunno.plugins.runtimes.interface.arrays import MISSING_MARKERS, Array, new_categories
from idunno.plugins.runtimes.interface.loading import Group
from idunno.plugins.runtimes.onnx.categories import RESHAPE_OPS, categories_known
from idunno.plugins.runtimes.onnx.files import fields, nodes, strings

IDENTITY_OPS: Final = RESHAPE_OPS - {b"StringNormalizer"}
"""Operators that leave a string unchanged."""
IMPUTER_OPS: Final = frozenset((b"Imputer", b"IsNaN"))
"""Operators that impute missing values."""
TREES: Final = frozenset((b"TreeEnsembleClassifier", b"TreeEnsembleRegressor"))
_TRACKS_MISSING: Final = b"nodes_missing_value_tracks_true"
_TEXT_FIELDS: Final = (4, 9)  # of an attribute in onnx.proto: one string, and several
_ONE: Final = b"\x40\x01"
"""A 1 in a list of integers, as protobuf writes it."""
_ASCII_WORDS: Final = b"[a-zA-Z0-9_]+"
"""skl2onnx's token pattern for scikit-learn's, which matches letters of all languages."""


class InputWarnings:
    """Knows what a model was trained on. `model` is the .onnx file, which is read only once."""

    def __init__(self, model: memoryview, signature: Signature) -> None:
        self._text_inputs = [spec.name for spec in signature.inputs if spec.type == TEXT]
        known = categories_known(model, self._text_inputs, IDENTITY_OPS)
        self._known = {name: words for name, words in known.items() if words}
        numbers = [spec for spec in signature.inputs if spec.type.startswith("float") and spec.meaning == "numbers"]
        self._complete = numbers if numbers and _expects_complete(model) else []
        self._cuts_words = bool(self._text_inputs) and _cuts_words(model)

    def about(self, signature: Signature, groups: Iterable[Group]) -> str:
        if not (self._known or self._complete or self._cuts_words):
            return ""
        groups = list(groups)
        arrays = {
            spec.name: [group.rows[spec.name] for group in groups if spec.name in group.rows]
            for spec in signature.inputs
        }
        notes = [_category_note(name, words, arrays[name]) for name, words in self._known.items()]
        notes.append(_missing_note(self._complete, arrays))
        if self._cuts_words:
            notes.append(
                _split_word_note(
                    array for name in self._text_inputs if name not in self._known for array in arrays[name]
                )
            )
        return "; ".join(filter(None, notes))


def _cells(arrays: Iterable[Array]) -> list[str]:
    return list(chain.from_iterable(array.reshape(-1).tolist() for array in arrays))


def _category_note(name: str, known: frozenset[str], arrays: Iterable[Array]) -> str:
    if known.issuperset(cells := _cells(arrays)):
        return ""
    is_missing = next((cell for cell in cells if cell not in known), None) in MISSING_MARKERS
    return new_categories(
        name, cells, known, "missing = ... in its .toml sets its missing-value marker" if is_missing else ""
    )


def _missing_note(specs: Iterable[TensorSpec], arrays: Mapping[str, list[Array]]) -> str:
    lacking = [spec.name for spec in specs if any(np.isnan(array).any() for array in arrays[spec.name])]
    if not lacking:
        return ""
    return (
        f"some rows lack numbers ({listed(lacking)}): the model was trained without missing values, but still predicts"
    )


def _split_word_note(arrays: Iterable[Array]) -> str:
    words = (word for cell in _cells(arrays) if not cell.isascii() for word in re.findall(r"\w{2,}", cell))
    word = next((word for word in words if not word.isascii()), None)
    if word is None:
        return ""
    return (
        f"the model's words have only the letters a to z, so it misses {word[:40]!r}: export it with "
        r'options={TfidfVectorizer: {"tokenexp": r"[\pL\pN_]{2,}"}}'
    )


def _cuts_words(model: memoryview) -> bool:
    """Whether the model has learnt words that its own tokenizer can never find."""
    cuts = any(text == _ASCII_WORDS for text in _strings_of(model, b"Tokenizer"))
    return cuts and not all(text.isascii() for text in _strings_of(model, b"TfIdfVectorizer"))


def _strings_of(model: memoryview, wanted: bytes) -> Iterator[bytes]:
    """The strings in the attributes of all nodes of one operator."""
    for operator, _, _, attributes in nodes(model):
        for start, end in attributes if operator == wanted else ():
            yield from (bytes(model[a:b]) for number, _, a, b in fields(model, start, end) if number in _TEXT_FIELDS)


def _expects_complete(model: memoryview) -> bool:
    """Whether the model has trees trained without missing values, and no imputer."""
    trees = False
    for operator, _, _, attributes in nodes(model):
        if operator in IMPUTER_OPS:
            return False
        if operator in TREES:
            trees = True
            for start, end in attributes:
                name = next(strings(model, start, end, 1), b"")
                if name == _TRACKS_MISSING and _ONE in bytes(model[start:end]):
                    return False
    return trees
