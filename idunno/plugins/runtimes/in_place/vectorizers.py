"""Compiles LabelEncoder, and the vectorizers of texts and dicts.

The vectorizers read their vocabulary at each call.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from copy import copy
from itertools import chain, islice, repeat
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled.parts import Declined, Unsupported
from idunno.plugins.runtimes.in_place.arguments import Rows, rows_of
from idunno.plugins.runtimes.in_place.programs import Program
from idunno.plugins.runtimes.in_place.results import csr
from idunno.plugins.runtimes.interface.arrays import Array

_PROBED_WORDS: Final = 600
_CELLS: Final = frozenset((str, int, float, bool, type(None), np.int64, np.float64))


def _of_texts(model: Any) -> Program:
    from sklearn.utils import sparsefuncs_fast

    model, weights = copy(model), getattr(model, "_tfidf", None)
    if model.input != "content" or any(callable(one) for name, one in vars(model).items() if name != "dtype"):
        raise Unsupported("it calls custom code, or reads files")

    def compute(rows: Rows) -> Any:
        if set(map(type, texts := rows.given.tolist() if hasattr(rows.given, "tolist") else rows.given)) != {str}:
            raise Unsupported("it got values that are not strings")
        places, counts = np.unique(_places(map(model.build_analyzer(), texts), model.vocabulary_), return_counts=True)
        values = (np.ones_like(counts) if model.binary else counts).astype(model.dtype)
        matrix = _csr(places, values, len(texts), len(model.vocabulary_))
        if weights is not None:
            if weights.sublinear_tf:
                matrix.data = np.log(matrix.data) + 1
            if hasattr(weights, "idf_"):
                matrix.data *= weights.idf_[matrix.indices]
            if weights.n_features_in_ != matrix.shape[1] or not np.isfinite(matrix.data).all():
                raise Unsupported("its weights do not fit its vocabulary")
            if weights.norm:
                getattr(sparsefuncs_fast, f"inplace_csr_row_normalize_{weights.norm}")(matrix)
        return matrix

    return Program(compute, lambda rows: rows_of(list(map(" ".join, _probe_words(model)))))


def _of_dicts(model: Any) -> Program:
    model = copy(model)
    if model.dtype not in (np.float64, np.float32):
        raise Unsupported("it has a compiled form only for floats")

    def names_of(row: dict[Any, Any], separator: str = model.separator) -> list[Any]:
        return [f"{key!s}{separator}{cell}" if type(cell) is str else key for key, cell in row.items()]

    def compute(rows: Rows) -> Any:
        dicts, width = [rows.given] if type(rows.given) is dict else rows.given, len(model.vocabulary_)
        cells = list(chain.from_iterable(map(dict.values, dicts)))
        if set(map(type, dicts)) != {dict} or not set(map(type, cells)) <= _CELLS:
            raise Unsupported("it got values that are not strings or numbers")
        values = np.array([1 if type(cell) is str else cell for cell in cells], model.dtype)
        places = _places(map(names_of, dicts), model.vocabulary_)
        if not model.sparse:
            return np.bincount(places + 1, values, len(dicts) * width + 1)[1:].reshape(len(dicts), width)
        order = places.argsort(kind="stable")
        return _csr(places[order], values[order], len(dicts), width)

    return Program(compute, lambda rows: rows_of([dict.fromkeys(some, len(some) / 7) for some in _probe_words(model)]))


def _of_labels(model: Any) -> Program:
    classes = model.classes_.tolist()
    positions = {label: at for at, label in enumerate(classes) if type(label) is str}
    if type(model.classes_) is not np.ndarray or not positions:
        raise Unsupported("it has a compiled form only for strings")

    def compute(rows: Rows) -> Array:
        labels = rows.given if type(rows.given) is list else rows.given.tolist()
        found = [positions.get(label, -1) if type(label) is str else -1 for label in labels]
        if -1 in found:
            raise Declined(np.array(found) < 0)
        return np.array(found)

    return Program(compute, lambda rows: rows_of(list(islice(positions, _PROBED_WORDS))))


def _probe_words(model: Any) -> list[list[str]]:
    words, random = [*map(str, islice(model.vocabulary_, _PROBED_WORDS)), "Unknown"], np.random.default_rng(0)
    return [random.choice(words, count).tolist() for count in range(40)]


def _places(rows: Iterable[Sequence[Any]], vocabulary: dict[Any, int]) -> Array:
    """The position of each word in the flattened matrix, or -1 for an unknown one."""
    counts, columns, width = [], list[int](), len(vocabulary)
    for words in rows:
        counts.append(len(words))
        columns += map(vocabulary.get, words, repeat(-1))
    if (found := np.array(columns, np.int64)).max(initial=0) >= width:
        raise Unsupported("its vocabulary has gaps")
    return np.where(found < 0, -1, (np.arange(len(counts)) * width).repeat(counts) + found)


def _csr(places: Array, values: Array, count: int, width: int) -> Any:
    """`places`: sorted, so those of unknown words come first."""
    starts = places.searchsorted(np.arange(count + 1) * width)
    return csr(values[starts[0] :], places[starts[0] :] % width, starts - starts[0], width)


VECTORIZERS: Final[dict[str, Callable[[Any], Program]]] = {
    "sklearn.CountVectorizer": _of_texts,
    "sklearn.DictVectorizer": _of_dicts,
    "sklearn.LabelEncoder": _of_labels,
    "sklearn.TfidfVectorizer": _of_texts,
}
