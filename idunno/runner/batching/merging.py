# Decides which requests share a call of the model.
#
# Rule 1: requests share a call only if the model's rows are known to be independent
#         (BatchPolicy.merged), and only if their shapes, columns and types are equal.
# Rule 2: code may infer a type from all its JSON values: beside a null, pandas makes 7.0 of 7. So
#         a request whose own values differ in type is neither merged nor split.
from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from itertools import chain
from typing import Any, TypeAlias

import numpy as np

from idunno.inputs.tables.frames import Frame, concatenate
from idunno.inputs.tensors.feeds import Group
from idunno.models.batching import BatchPolicy

Groups: TypeAlias = list[tuple[Group, Sequence[int]]]
"""Rows that can be batched, with the position of each among all rows of the message."""


def merge(requests: Sequence[Groups], policy: BatchPolicy) -> Groups:
    """The rows of these requests in as few groups as the policy allows."""
    by_key: dict[Hashable, Groups] = {}
    may_merge = policy.merged and len(requests) > 1
    for request, groups in enumerate(requests):
        types = set[Hashable]().union(*(_row_types(group) for group, _ in groups)) if may_merge else ()
        merge_key = frozenset(types) if len(types) == 1 else request
        for group, indices in groups:
            shared = tuple((array.shape, tuple(array.reshape(-1).tolist())) for array in group.shared.values())
            shapes = tuple(array.shape[1:] for array in group.rows.values())
            by_key.setdefault((merge_key, shapes, shared), []).append((group, indices))
    return list(map(_concatenate, by_key.values()))


def may_split(group: Group, policy: BatchPolicy) -> bool:
    """Whether the rows may run in pieces whose size depends on the load."""
    return not policy.whole and (not policy.merged or len(_row_types(group)) == 1)


def by_request(group: Group, indices: Sequence[int], requests: Sequence[int]) -> Iterator[tuple[Group, Sequence[int]]]:
    """Split a group by request. `requests`: the request of each row."""
    starts = [i for i, request in enumerate(requests) if i == 0 or request != requests[i - 1]]
    for first, last in zip(starts, [*starts[1:], len(indices)], strict=True):
        yield group.slice(first, last), indices[first:last]


def _concatenate(members: Groups) -> tuple[Group, Sequence[int]]:
    if len(members) == 1:
        return members[0]
    first = members[0][0]
    rows = {name: concatenate([group.rows[name] for group, _ in members]) for name in first.rows}
    indices = list(chain.from_iterable(some for _, some in members))
    return Group(range(len(indices)), rows, first.shared), indices


def _row_types(group: Group) -> set[Hashable]:
    """The different kinds of row. Arrays of numbers have their type from the signature."""
    if isinstance(frame := next(iter(group.rows.values()), None), Frame):
        return {frame.types}
    untyped = [array for array in group.rows.values() if array.dtype.kind == "O"]
    return set(zip(*(map(_row_type, array) for array in untyped), strict=True)) if untyped else {()}


def _row_type(row: Any) -> Hashable:
    if isinstance(row, dict):
        return tuple(row), tuple(map(_cell_type, row.values()))
    return tuple(map(_cell_type, row)) if isinstance(row, list | np.ndarray) else _cell_type(row)


def _cell_type(cell: Any) -> tuple[type, bool]:
    """An empty string is a missing value, and an integer may be too large for int64."""
    kind = type(cell)
    return kind, (kind is str and not cell) or (kind is int and not -(2**63) <= cell < 2**63)
