"""Detects that an estimator has changed since it was compiled."""

from __future__ import annotations

import ctypes
import gc
from collections.abc import Collection
from functools import partial
from itertools import compress, repeat
from operator import call
from typing import Any, Final

import numpy as np

from idunno.plugins.runtimes.compiled.hooks import LIBRARIES, METHODS
from idunno.plugins.runtimes.compiled.parts import Unsupported
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.tabular.estimators import library_of

VALUES_MAX: Final = 100_000
BYTES_MAX: Final = 1 << 20
"""Of all arrays. Each call compares them."""
_OPAQUE_NAMES: Final = """
    nodes binned_left_cat_bitsets raw_left_cat_bitsets _decision_path_lengths _average_path_length_per_tree
    vocabulary vocabulary_ feature_names_ idf_
    _bin_mapper _evals_result _sample_weight coefs_paths_ cv_results_ evals_result_ mse_path_ oob_decision_function_
    oob_prediction_ outliers_ sigma_ stop_words_ train_set valid_sets
"""
_OPAQUE: Final = frozenset(_OPAQUE_NAMES.split())
"""Attributes whose content is not compared. By line: trees, what forms read at each call, and
large records of the training."""
_SCRATCH: Final = ("_transformers_feature_names_out", "_n_feature_outs")
"""Attributes that the library itself assigns at each call."""


class Snapshot:
    """The identity of an estimator's attributes at any depth, and the bytes of its arrays. It does
    not keep the estimator alive. `live`: more opaque attributes. Raises Unsupported."""

    def __init__(self, model: Any, live: Collection[str] = ()) -> None:
        self.ids = {id(model)}
        """Of all objects in it."""
        self._opaque, self._own = _OPAQUE.union(live), vars(model)
        self._objects: list[Any] = []
        self._containers: list[Collection[Any]] = []
        self._whole: list[Any] = []
        """The containers of which all items are compared."""
        self._in_part: list[tuple[Collection[Any], list[bool]]] = []
        """The values of the others, and whether each is compared."""
        self._tree_holders: list[dict[str, Any]] = []
        self._size = 0
        self._arrays: list[Array] = []
        self._add_attributes(self._own)
        classes = {type(model), *map(type, self._objects)}
        owners = (model, *self._objects, *(base for one in classes for base in one.__mro__))
        if any(_is_custom(vars(one)[name]) for one in owners for name in vars(one).keys() & METHODS):
            raise Unsupported("code has replaced one of its methods")
        self._getters = [partial(vars(one).get, name) for one in classes for name in METHODS if hasattr(one, name)]
        if sum(one.nbytes for one in self._arrays) > BYTES_MAX:
            raise Unsupported("its arrays are too large to be checked for changes at each call")
        self._kept = self._values()  # so that their addresses are not reused
        self._contents = self._content(self._kept)

    def is_current(self, model: Any) -> bool:
        return vars(model) is self._own and self._content(self._values()) == self._contents

    def _values(self) -> tuple[Any, ...]:
        """The collector lists items several times as fast as iterators do."""
        values = gc.get_referents(*self._whole)
        values += map(vars, self._objects)
        values += map(type, self._objects)
        for view, is_compared in self._in_part:
            values += compress(view, is_compared)
        values += map(call, self._getters)
        values += map(dict.get, self._tree_holders, repeat("tree_"))
        return tuple(values)

    def _content(self, values: tuple[Any, ...]) -> list[Any]:
        return [_addresses(values), *map(len, self._containers), *map(np.ndarray.tobytes, self._arrays)]

    def _watch(self, container: Collection[Any], is_compared: list[bool] | None = None) -> None:
        self._size += len(container)
        if self._size > VALUES_MAX:
            raise Unsupported("it has too many attributes to be checked for changes at each call")
        self._containers.append(container)
        if is_compared is None:
            self._whole.append(container)
        else:
            self._in_part.append((container, is_compared))

    def _add_attributes(self, attributes: dict[str, Any]) -> None:
        items = list(attributes.items())
        is_listed = len(gc.get_referents(attributes)) >= len(items)  # not every Python lists a `__dict__`
        if not is_listed or not attributes.keys().isdisjoint(_SCRATCH):
            self._watch(attributes.values(), [name not in _SCRATCH for name, _ in items])
        else:
            self._watch(attributes)
        for name, value in items:
            if name not in self._opaque and name not in _SCRATCH:
                self._add(value)

    def _add(self, value: Any) -> None:
        if isinstance(value, str | int | float | None) or id(value) in self.ids:
            return
        self.ids.add(id(value))
        if isinstance(value, np.ndarray):
            self._add_array(value)
        elif isinstance(value, dict):
            self._watch(value.keys(), [True] * len(value))
            self._add_attributes(value)
        elif isinstance(value, list | tuple):
            self._watch(value)
            for item in tuple(value):
                self._add(item)
        elif library_of(value) in LIBRARIES and type(getattr(value, "__dict__", None)) is dict:
            self._objects.append(value)
            self._add_attributes(vars(value))

    def _add_array(self, array: Array) -> None:
        self._arrays.append(array)
        if array.dtype.kind == "O":
            self._arrays.append(array.copy()[:0])  # its bytes are addresses, so the copy keeps them from being reused
            # Gradient boosting reads nothing else of its trees, and is too fast for comparing more.
            self._tree_holders += [vars(one) for one in array.flat if hasattr(one, "tree_")]


def _addresses(values: tuple[Any, ...]) -> bytes:
    """The identities of its items. In CPython, they follow the tuple's header."""
    return ctypes.string_at(id(values) + tuple.__basicsize__, len(values) * tuple.__itemsize__)


def _is_custom(method: Any) -> bool:
    """What idunno has put on a booster converts the input before the class's method gets it."""
    module = getattr(getattr(method, "fn", method), "__globals__", {}).get("__name__", "")
    return module.partition(".")[0] not in (*LIBRARIES, "idunno")
