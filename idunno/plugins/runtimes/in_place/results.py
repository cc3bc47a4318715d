"""Puts computed values into the container that the library returns, and compares results."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import cache, partial
from itertools import accumulate
from typing import Any, Final, Literal, TypeAlias

import numpy as np

from idunno.plugins.runtimes.compiled.parts import Unsupported
from idunno.plugins.runtimes.in_place.arguments import CSR
from idunno.plugins.runtimes.interface.arrays import Array
from idunno.plugins.runtimes.tabular.estimators import class_of

Pack: TypeAlias = Callable[[Any, Any], Any]
"""From the computed values and the call's argument to its result."""
COPIED_MAX: Final = 1 << 20
"""More values are not copied if they own their memory, which the argument then cannot share."""


def packer_like(result: Any) -> Pack:
    """For results of the same kind as this one of the library. Raises Unsupported."""
    if type(result) is np.ndarray and result.ndim and result.flags.writeable:
        shape, dtype, order = (-1, *result.shape[1:]), result.dtype, _order_of(result)

        def pack(values: Array, given: Any) -> Array:
            is_own = values.size > COPIED_MAX and values.flags.owndata and values.shape[1:] == shape[1:]
            return (values if is_own else values.reshape(shape)).astype(dtype, order, copy=not is_own)

        return pack
    if class_of(result) in CSR:
        return partial(_sparse_like, result)
    if class_of(result) == "pandas.DataFrame" and hasattr(result, "_from_mgr"):
        return partial(_frame_like, result)
    raise Unsupported(f"it has no compiled form that returns this {type(result).__name__}")


def _array_like(example: Array, values: Array) -> Array:
    return np.array(values, example.dtype, order=_order_of(example))


def _order_of(array: Array) -> Literal["C", "F"]:
    return "F" if _is_by_column(array) else "C"


def _is_by_column(array: Array) -> bool:
    return array.ndim == 2 and min(array.shape) > 1 and array.strides[0] < array.strides[1]


def _sparse_like(example: Any, values: Any, given: Any) -> Any:
    made = values if type(values) is type(example) else type(example)(values)
    for name in ("data", "indices", "indptr"):
        setattr(made, name, getattr(made, name).astype(getattr(example, name).dtype, copy=False))
    return made


def _frame_like(example: Any, values: Array, given: Any) -> Any:
    """With the same blocks: they decide the order of `to_numpy()`, and whether it is a copy."""
    import pandas

    index = given.index.view() if isinstance(given, pandas.DataFrame) else pandas.RangeIndex(len(values))
    axes, manager = [example.columns.copy(deep=True), index], example._mgr
    blocks = [one.make_block(_array_like(one.values, values.T[one.mgr_locs.indexer])) for one in manager.blocks]
    return example._from_mgr(type(manager)(blocks, axes), axes)


def csr(data: Array, columns: Array, starts: Array, width: int) -> Any:
    """A CSR matrix of valid arrays. Its constructor's checks take longer than a small call."""
    made = copy(_empty_csr())
    made.data, made.indices, made.indptr = data, columns.astype(np.int32), starts.astype(np.int32)
    made._shape = len(starts) - 1, width
    return made


@cache
def _empty_csr() -> Any:
    from scipy.sparse import csr_matrix

    return csr_matrix((1, 1))


def csr_of(matrix: Array) -> Any:
    rows, columns = np.nonzero(matrix != 0)
    return csr(matrix[rows, columns], columns, rows.searchsorted(np.arange(len(matrix) + 1)), matrix.shape[1])


def csr_hstack(parts: list[Any]) -> Any:
    """`scipy.sparse.hstack`, without its overhead for one row."""
    from scipy import sparse

    *firsts, width = accumulate((one.shape[1] for one in parts), initial=0)
    is_plain = all(type(one) is sparse.csr_matrix and one.indices.dtype == np.int32 for one in parts)
    if parts[0].shape[0] > 1 or not is_plain or width >= 2**31:
        return sparse.hstack(parts)
    columns = np.concatenate([one.indices + first for one, first in zip(parts, firsts, strict=True)])
    return csr(np.concatenate([one.data for one in parts]), columns, np.array([0, len(columns)]), width)


def are_same(ours: Any, theirs: Any) -> bool:
    """Whether two results have the same container and the same bits."""
    if type(ours) is not type(theirs) or ours.shape != theirs.shape:
        return False
    if class_of(theirs) in CSR:
        return all(are_same(getattr(ours, name), getattr(theirs, name)) for name in ("data", "indices", "indptr"))
    if hasattr(theirs, "iloc"):
        return bool(ours.equals(theirs))
    if ours.dtype != theirs.dtype or _is_by_column(ours) != _is_by_column(theirs):
        return False
    return bool(
        repr(ours.tolist()) == repr(theirs.tolist()) if ours.dtype.hasobject else ours.tobytes() == theirs.tobytes()
    )
