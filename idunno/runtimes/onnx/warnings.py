# What queries hold that an ONNX model was not trained on.
# Such a model answers all the same.
#
# Rule 1: the user hears it, and nothing is changed: a new category or a gap may be meant so.
from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import numpy as np

from idunno.inputs.common.rows import Array, Chunk
from idunno.inputs.tensors.feeds import feeds
from idunno.models.columns import MISSING_MARKERS, listed, new_categories
from idunno.models.signature import TEXT, Signature, TensorSpec
from idunno.runtimes.onnx.categories import PASSING, categories_known
from idunno.runtimes.onnx.files import fields, nodes

UNCHANGED: Final = PASSING - {b"StringNormalizer"}
"""Operators behind which a text is still the one that was given."""
FILLING: Final = frozenset((b"Imputer", b"IsNaN"))
"""Operators by which a model fills gaps."""
TREES: Final = frozenset((b"TreeEnsembleClassifier", b"TreeEnsembleRegressor"))
_GAPS_KNOWN: Final = b"nodes_missing_value_tracks_true"
_TEXT_FIELDS: Final = (4, 9)  # of an attribute in onnx.proto: one text, and several
_ONE: Final = b"\x40\x01"
"""A 1 in a list of whole numbers, as protobuf writes it."""
_ASCII_WORDS: Final = b"[a-zA-Z0-9_]+"
"""skl2onnx exports this for the words of scikit-learn, which have letters of all languages."""


class Notes:
    """Knows what a model was trained on. `model` is the .onnx file, which is looked at only
    once."""

    def __init__(self, model: memoryview, signature: Signature) -> None:
        self._texts = [spec.name for spec in signature.inputs if spec.type == TEXT]
        known = categories_known(model, self._texts, UNCHANGED)
        self._known = {name: words for name, words in known.items() if words}
        numbers = [spec for spec in signature.inputs if spec.type.startswith("float") and spec.meaning == "numbers"]
        self._gapless = numbers if numbers and _lacks_gaps(model) else []
        self._cuts_words = bool(self._texts) and _cuts_words(model)

    def about(self, signature: Signature, read: Callable[[], Chunk]) -> str:
        """The notes about the queries that `read` reads."""
        if not (self._known or self._gapless or self._cuts_words):
            return ""
        groups, _ = feeds(read(), signature)
        arrays = {
            spec.name: [group.rows[spec.name] for group in groups if spec.name in group.rows]
            for spec in signature.inputs
        }
        notes = [_unknown(name, words, arrays[name]) for name, words in self._known.items()]
        notes.append(_without(self._gapless, arrays))
        if self._cuts_words:
            notes.append(_cut(array for name in self._texts if name not in self._known for array in arrays[name]))
        return "; ".join(filter(None, notes))


def _cells(arrays: Iterable[Array]) -> list[str]:
    return [cell for array in arrays for cell in array.reshape(-1).tolist()]


def _unknown(name: str, known: frozenset[str], arrays: Iterable[Array]) -> str:
    cells = _cells(arrays)
    is_gap = next((cell for cell in cells if cell not in known), None) in MISSING_MARKERS
    return new_categories(name, cells, known, "missing = ... in its .toml says what it calls a gap" if is_gap else "")


def _without(specs: Iterable[TensorSpec], arrays: Mapping[str, list[Array]]) -> str:
    lacking = [spec.name for spec in specs if any(np.isnan(array).any() for array in arrays[spec.name])]
    if not lacking:
        return ""
    return (
        f"some queries lack numbers ({listed(lacking)}): the model was trained without gaps, and answers all the same"
    )


def _cut(arrays: Iterable[Array]) -> str:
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
    cuts = any(text == _ASCII_WORDS for text in _texts_of(model, b"Tokenizer"))
    return cuts and not all(text.isascii() for text in _texts_of(model, b"TfIdfVectorizer"))


def _texts_of(model: memoryview, wanted: bytes) -> Iterator[bytes]:
    """The texts in the attributes of all nodes of one operator."""
    for operator, _, _, attributes in nodes(model):
        for start, end in attributes if operator == wanted else ():
            yield from (bytes(model[a:b]) for number, _, a, b in fields(model, start, end) if number in _TEXT_FIELDS)


def _lacks_gaps(model: memoryview) -> bool:
    """Whether the model has trees that were trained without gaps, and nothing that fills them."""
    trees = False
    for operator, _, _, attributes in nodes(model):
        if operator in FILLING:
            return False
        if operator in TREES:
            trees = True
            for start, end in attributes:
                name = next((bytes(model[a:b]) for number, _, a, b in fields(model, start, end) if number == 1), b"")
                if name == _GAPS_KNOWN and _ONE in bytes(model[start:end]):
                    return False
    return trees
