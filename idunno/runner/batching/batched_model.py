# What models of all kinds do with their queries.
#
# Rule 1: the model's contract says which axis of each input and output is the queries, and whether
#         they may run together. While that is open, they run one at a time. As soon as two have
#         different outputs, the batch-invariance check decides. Before that it could show nothing.
# Rule 2: a model with a fixed number of queries gets exactly that many in each run. If there are
#         too few, the last one is repeated.
# Rule 3: code that takes a table gets each request whole, so that its response is what the model's
#         own library gives, and does not depend on what earlier rows have shown. Only outputs that
#         come back in another order make an exception.
from __future__ import annotations

import math
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias, TypeVar

import numpy as np
from msgspec.structs import replace

from idunno.base.text import one_line
from idunno.inputs.common.rows import Array, Bad
from idunno.inputs.common.values import type_of
from idunno.inputs.tensors.feeds import Group
from idunno.models.model_toml import FILE_BYTES_MAX
from idunno.models.signature import Signature, TensorSpec
from idunno.runner.batching import invariance, missing_values, rejections
from idunno.runner.batching.comparison import Baseline
from idunno.runner.interface import outputs
from idunno.runner.interface.model import (
    CHUNK_BYTES,
    DECIDING,
    BatchRejected,
    RowOutput,
    Watcher,
    named_outputs,
    spread,
)

ROWS_MAX: Final = 4_096
"""In one run, however small the rows are: their answers are Python values for a moment, about 1 KB
each. More of them leave the processor's cache, and take a quarter longer."""
FILES: Final = (".toml", ".json", ".txt", ".yaml", ".yml")
INCONCLUSIVE_MAX: Final = 3
"""After so many checks without a verdict, a process stays at one row a call."""
SLOW_S: Final = 3.0
"""A model that takes longer for one call is not checked: a check costs at least six rows."""

T = TypeVar("T")
Call: TypeAlias = Callable[[int, int], T]
"""Runs the rows [first, last) of a group in one call."""
Output: TypeAlias = Callable[[T, int], list[Any]]
"""The outputs of one row in the result of a call: none if the model rejected it."""


class BatchedModel(ABC):
    """The part of runtimes.Model that is the same for every library."""

    signature: Signature
    watcher: Watcher | None = None
    before_call: Callable[[], None] | None = None
    _rows_max: int
    _inconclusive = 0
    _measured: frozenset[str] = frozenset()
    """The outputs whose batch axis the model's signature does not show."""

    @abstractmethod
    def _run(self, rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> list[Any]:
        """The outputs of a run, in the contract's order. Raises BatchRejected."""

    @abstractmethod
    def _answers(self, rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> list[object]:
        """The same as a JSON value for each query."""

    def settle(self, signature: Signature) -> None:
        self.signature = signature if signature.merged is not None else self._with_merging(signature)

    def _with_merging(self, signature: Signature) -> Signature:
        """The contract with whether requests may share a call. As it is, this is for a graph."""
        return replace(signature, merged=signature.batched is not False)

    @property
    def rows_max(self) -> int:
        return self._rows_max

    @property
    def summary(self) -> str:
        batch = self.signature.batch
        rows = f" ({batch} rows a run)" if batch else ""
        names = ", ".join(spec.name for spec in self.signature.outputs)
        return f"{', '.join(map(str, self.signature.inputs))} -> {names}{rows}"

    def answer(self, group: Group, *, is_request: bool = True) -> list[RowOutput | Bad]:
        """The answers to a group's queries."""

        def answer(first: int, last: int) -> list[object]:
            rows = {name: array[first:last] for name, array in group.rows.items()}
            return self._answers(rows, group.whole, last - first)

        def output(answers: list[RowOutput | Bad], at: int) -> list[object]:
            return [one.output] if isinstance(one := answers[at], RowOutput) else []

        in_calls = self._whole if is_request and self.signature.whole else self._in_calls
        calls = in_calls(group, lambda first, last: rejections.each(answer, first, last), output)
        answers = calls[0] if len(calls) == 1 else [one for call in calls for one in call]
        if self.watcher is not None:
            self.watcher(self.signature, group, lambda row: named_outputs(self.signature, answers[row]))
        return answers

    def tensors(self, group: Group) -> list[Array | list[Any]]:
        count = len(group.places)

        def call(first: int, last: int) -> list[Array | list[Any]]:
            rows, size = group.rows, last - first
            if size < count:
                rows = {name: array[first:last] for name, array in rows.items()}
            results, ran = self._run(rows, group.whole, size), self.signature.batch or size
            specs = self.signature.outputs
            return [outputs.by_row(one, spec, ran)[:size] for one, spec in zip(results, specs, strict=True)]

        in_calls = self._whole if self.signature.whole else self._in_calls
        parts = in_calls(group, call, lambda columns, at: [column[at] for column in columns])
        columns = parts[0]
        if len(parts) > 1:
            columns = [[value for part in column for value in part] for column in zip(*parts, strict=True)]
        if self.watcher is not None:
            self.watcher(
                self.signature,
                group,
                lambda row: {spec.name: one[row] for spec, one in zip(self.signature.outputs, columns, strict=True)},
            )
        return columns

    def _in_places(self, groups: Sequence[Group], bad: Mapping[int, Bad], count: int) -> list[RowOutput | Bad]:
        """The answers to a chunk of `count` queries, in its order."""
        if groups and groups[0].places == range(count):  # the usual case, in less time
            return self.answer(groups[0], is_request=False)
        answers: list[RowOutput | Bad] = [Bad("was not answered")] * count
        for place, error in bad.items():
            answers[place] = Bad(one_line(error.error))
        for group in groups:
            for place, answer in zip(group.places, self.answer(group, is_request=False), strict=True):
                answers[place] = answer
        return answers

    def _given(self, rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> dict[str, Array]:
        """The inputs of a run, as the model wants them. Raises what `before_call` raises."""
        if self.before_call is not None:
            self.before_call()
        given = {}
        for spec in self.signature.inputs:
            if spec.batch_axis is None:
                given[spec.name] = whole[spec.name]
                continue
            array = rows[spec.name]
            if count < self.signature.batch:
                array = np.concatenate([array, np.repeat(array[-1:], self.signature.batch - count, axis=0)])
            if spec.batch_axis != 0:
                array = np.moveaxis(array, 0, spec.batch_axis)
            given[spec.name] = np.ascontiguousarray(array)
        return given

    # -- whether queries may run together ----------------------------------------------------------

    def check(self, group: Group, *, add_missing: bool = False) -> None:
        if self.signature.batched is not None:
            return
        rows = invariance.take(group.rows, range(min(len(group.places), DECIDING)))
        add_missing = add_missing and self.signature.why != invariance.DIED
        with suppress(BatchRejected):  # rows that the model rejects alone have no say
            self.signature = invariance.check(
                self.signature,
                self._run,
                rows,
                group.whole,
                time.perf_counter,
                None,
                self._measured,
                add_missing=add_missing,
            )

    def keeps_apart(self, group: Group) -> bool:
        signature = self.signature
        return not signature.batched or (signature.missing_apart and bool(missing_values.incomplete(group.rows).any()))

    def _whole(self, group: Group, call: Call[T], output: Output[T]) -> list[T]:
        """The result of one call for all rows, unless they turn out to come back in another
        order."""
        count, began_s = len(group.places), time.perf_counter()
        try:
            result = call(0, count)
        except BatchRejected:
            if count == 1 or self.signature.batched:
                raise
            return self._in_calls(group, call, output)  # it may take only one row a call
        if count > 1 and self._may_check and time.perf_counter() - began_s < SLOW_S:
            self._check_if_apart(group, {at: output(result, at) for at in spread(count)})
        return [result] if self.signature.whole else self._in_calls(group, call, output)

    def _in_calls(self, group: Group, call: Call[T], output: Output[T]) -> list[T]:
        """The results for all rows, in as few calls as the contract allows."""
        count, was_merged = len(group.places), self.signature.merged
        done: list[T] = []
        if self.signature.batched is None:
            if self._measured and not self.signature.why.startswith(invariance.INCONCLUSIVE):
                self.check(group)  # no output can be read before its axes are known
            done = self._until_checked(group, call, output)
        # A check may just have shown that these rows, perhaps of several requests, must not meet.
        is_batched = self.signature.batched and self.signature.merged == was_merged
        if is_batched and self.signature.missing_apart:
            return done + [call(first, last) for first, last in missing_values.runs(group.rows, len(done))]
        step = (self.signature.batch or count) if is_batched else 1
        return done + [call(first, min(first + step, count)) for first in range(len(done), count, step)]

    def _until_checked(self, group: Group, call: Call[T], output: Output[T]) -> list[T]:
        """The results of the first rows, each run alone, until a check has a verdict."""
        done: list[T] = []
        first: dict[int, list[Any]] = {}  # the first row that the model took
        while len(done) < len(group.places) and self._may_check:
            at, began_s = len(done), time.perf_counter()
            done.append(call(at, at + 1))
            found = output(done[at], 0)
            if first and time.perf_counter() - began_s < SLOW_S:
                self._check_if_apart(group, first | {at: found})
            first = first or ({at: found} if found else {})
        return done

    @property
    def _may_check(self) -> bool:
        return self.signature.batched is None and self._inconclusive < INCONCLUSIVE_MAX

    def _check_if_apart(self, group: Group, outputs: Mapping[int, list[Any]]) -> None:
        """Check if two of these rows have different outputs. They go first, and others follow."""
        good = [at for at, found in outputs.items() if found]
        other = next((at for at in good[1:] if _differ(outputs[good[0]], outputs[at])), None)
        if other is not None:
            places = list(dict.fromkeys([good[0], other, *spread(len(group.places))]))
            self._inconclusive += 1  # also if the request's time ends meanwhile
            self.check(Group(places, invariance.take(group.rows, places), group.whole))
            self._inconclusive -= self.signature.batched is not None


def _differ(one: list[Any], other: list[Any]) -> bool:
    with suppress(ValueError):  # arrays have no truth value
        if one == other:  # the usual case, in a hundredth of the time
            return False
    return Baseline([one, other]).tells_rows_apart


def rows_max(signature: Signature) -> int:
    """How many queries a run may have."""
    batch = signature.batch or 1
    return max(1, min(ROWS_MAX, CHUNK_BYTES // sum(map(_row_bytes, signature.inputs))) // batch) * batch


def _row_bytes(spec: TensorSpec) -> int:
    """The size of one query's part. An open axis counts as 224, the side of a common image."""
    return type_of(spec).itemsize * math.prod(224 if n is None else max(1, n) for n in spec.row_shape)


def small_files(folder: str) -> dict[str, bytes]:
    """The files beside the model that may say something about it."""
    found = {}
    for entry in os.scandir(folder):
        if entry.name.endswith(FILES) and entry.is_file() and entry.stat().st_size <= FILE_BYTES_MAX:
            with open(entry.path, "rb") as file:
                found[entry.name] = file.read()
    return found
