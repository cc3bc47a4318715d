# Batching, for models of all kinds.
#
# Rule 1: the signature specifies each batch axis, and whether rows may be batched. While that is
#         undecided, rows run one at a time. As soon as two have different outputs, the
#         batch-invariance check decides. Equal outputs would show nothing.
# Rule 2: a model with a fixed batch size gets exactly that many rows in each call. A short batch is
#         padded by repeating its last row.
# Rule 3: code that takes a table gets a request unsplit, so that its response matches the model's
#         own library, and does not depend on what earlier rows have shown. The only exception is a
#         model that returns its outputs in another order.
from __future__ import annotations

import math
import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypeAlias, TypeVar

import numpy as np
from msgspec.structs import replace

from idunno.base.errors import InvalidArgument, ModelFailed
from idunno.base.text import one_line
from idunno.inputs.common.rows import Array, Bad, Chunk
from idunno.inputs.common.values import type_of
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.models.model_toml import FILE_BYTES_MAX
from idunno.models.plans import FOUND_LATE
from idunno.models.signature import FAILS_TOGETHER, Signature, TensorSpec, rows_interact
from idunno.runner.batching import invariance, missing_values, rejections
from idunno.runner.batching.comparison import Baseline
from idunno.runner.interface import outputs
from idunno.runner.interface.model import (
    CHECK_ROWS,
    CHUNK_BYTES,
    BatchRejected,
    Resized,
    Results,
    RowOutput,
    Watcher,
    named_outputs,
    sample_indices,
)
from idunno.runner.interface.outputs import Columns

ROWS_MAX: Final = 4_096
"""The limit of rows in one call, however small they are. Each output is briefly a Python value of
about 1 KB. More of them overflow the CPU cache, and take a quarter longer."""
METADATA_SUFFIXES: Final = (".toml", ".json", ".txt", ".yaml", ".yml")
INCONCLUSIVE_MAX: Final = 3
"""After this many checks without a verdict, a process stays at one row a call."""
SLOW_S: Final = 3.0
"""A model that takes longer for one call is not checked: a check costs at least six rows."""

T = TypeVar("T")
Call: TypeAlias = Callable[[int, int], T]
"""Runs the rows [first, last) of a group in one call."""
RowGetter: TypeAlias = Callable[[T, int], list[Any]]
"""The outputs of one row in the result of a call: none if the model rejected it."""


class BatchedModel(ABC):
    """The part of the Model protocol that is the same for every library."""

    signature: Signature
    watcher: Watcher | None = None
    before_call: Callable[[], None] | None = None
    params: dict[str, Any] = {}  # noqa: RUF012 - replaced, never changed
    _rows_max: int
    _inconclusive_checks = 0
    _axes_to_measure: frozenset[str] = frozenset()
    """The outputs whose batch axis the model does not declare."""

    @abstractmethod
    def _run(self, rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> list[Any]:
        """The outputs of a run, in the signature's order. Raises BatchRejected."""

    @abstractmethod
    def _columns(self, rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> Columns:
        """As `_run`, as the columns of each row's JSON value."""

    def settle(self, signature: Signature) -> None:
        self.signature = signature if signature.merged is not None else self._with_merging(signature)

    def _with_merging(self, signature: Signature) -> Signature:
        """Set whether requests may share a call. This default is for graphs."""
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

    def predict(self, chunk: Chunk, rules: str) -> list[RowOutput | Bad]:
        return self._predict_in_order(*feeds(chunk, self.signature), len(chunk.ids))

    def predict_columns(self, chunk: Chunk, rules: str) -> Results:
        signature = self.signature
        if not rules or not signature.batched or signature.missing_apart or signature.batch:
            return Results.of_rows(self.predict(chunk, rules))
        groups, bad = feeds(chunk, signature)
        if len(groups) == 1:
            with suppress(BatchRejected):  # the search for the rows below repeats the error
                columns = self._columns(groups[0].rows, groups[0].shared, len(groups[0].indices))
                self._watch(groups[0], columns)
                return Results(columns, {index: Bad(one_line(one.error)) for index, one in bad.items()})
        return Results.of_rows(self._predict_in_order(groups, bad, len(chunk.ids)))

    def predict_whole(self, group: Group) -> Columns:
        try:
            columns = self._columns(group.rows, group.shared, len(group.indices))
        except BatchRejected as error:
            self._check_resized(group, error)
            raise
        self._watch(group, columns)
        return columns

    def _watch(self, group: Group, columns: Columns) -> None:
        def row(at: int) -> Mapping[str, Any]:
            (output,) = outputs.json_rows({name: column[at : at + 1] for name, column in columns.items()})
            return named_outputs(self.signature, RowOutput(output))

        if self.watcher is not None:
            self.watcher(self.signature, group, row)

    def predict_group(self, group: Group, *, is_request: bool = True) -> list[RowOutput | Bad]:
        """The outputs for a group's rows."""

        def predict(first: int, last: int) -> list[object]:
            rows = {name: array[first:last] for name, array in group.rows.items()}
            return outputs.json_rows(self._columns(rows, group.shared, last - first))

        def predict_only(rows: list[int]) -> list[object]:
            return outputs.json_rows(self._columns(invariance.take(group.rows, rows), group.shared, len(rows)))

        def output(results: list[RowOutput | Bad], i: int) -> list[object]:
            return [one.output] if isinstance(one := results[i], RowOutput) else []

        def bisect(first: int, last: int) -> list[RowOutput | Bad]:
            results, is_split = rejections.predict_rows(predict, first, last, predict_only)
            if is_split and self.signature.whole and not is_request and self._fails_together(group, first, results):
                raise InvalidArgument(FOUND_LATE)
            return results

        results: list[RowOutput | Bad] | None = None
        if is_request and self.signature.whole:
            try:
                results = self._run_unsplit(group, lambda *rows: list(map(RowOutput, predict(*rows))), output)
            except BatchRejected as error:
                return rejections.blame(predict, len(group.indices), error, search=not rows_interact(self.signature))
        if results is None:
            calls = self._run_in_calls(group, bisect, output)
            results = calls[0] if len(calls) == 1 else [one for call in calls for one in call]
        if self.watcher is not None:
            self.watcher(self.signature, group, lambda row: named_outputs(self.signature, results[row]))
        return results

    def stream(self, group: Group) -> Generator[bytes, None, None]:
        raise ModelFailed("this kind of model cannot stream")

    def tensors(self, group: Group) -> list[Array | list[Any]]:
        count = len(group.indices)

        def call(first: int, last: int) -> list[Array | list[Any]]:
            rows, size = group.rows, last - first
            if size < count:
                rows = {name: array[first:last] for name, array in rows.items()}
            results, ran = self._run(rows, group.shared, size), self.signature.batch or size
            specs = self.signature.outputs
            return [outputs.by_row(one, spec, ran)[:size] for one, spec in zip(results, specs, strict=True)]

        def output(columns: list[Array | list[Any]], i: int) -> list[Any]:
            return [column[i] for column in columns]

        whole = self._run_unsplit(group, call, output) if self.signature.whole else None
        parts = self._run_in_calls(group, call, output) if whole is None else [whole]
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

    def _predict_in_order(self, groups: Sequence[Group], bad: Mapping[int, Bad], count: int) -> list[RowOutput | Bad]:
        """The outputs for a chunk of `count` rows, in its order."""
        if groups and groups[0].indices == range(count):  # a fast path for the usual case
            return self.predict_group(groups[0], is_request=False)
        results: list[RowOutput | Bad] = [Bad("has no output")] * count
        for index, error in bad.items():
            results[index] = Bad(one_line(error.error))
        for group in groups:
            for index, result in zip(group.indices, self.predict_group(group, is_request=False), strict=True):
                results[index] = result
        return results

    def _prepare_inputs(self, rows: Mapping[str, Array], shared: Mapping[str, Array], count: int) -> dict[str, Array]:
        """The inputs of a call, in the model's layout. Raises what `before_call` raises."""
        if self.before_call is not None:
            self.before_call()
        given = {}
        for spec in self.signature.inputs:
            if spec.batch_axis is None:
                given[spec.name] = shared[spec.name]
                continue
            array = rows[spec.name]
            if count < self.signature.batch:
                array = np.concatenate([array, np.repeat(array[-1:], self.signature.batch - count, axis=0)])
            if spec.batch_axis != 0:
                array = np.moveaxis(array, 0, spec.batch_axis)
            given[spec.name] = np.ascontiguousarray(array) if isinstance(array, np.ndarray) else array
        return given

    # -- whether rows may be batched ---------------------------------------------------------------

    def check(self, group: Group, *, add_missing: bool = False) -> None:
        if self.signature.batched is not None:
            return
        rows = invariance.take(group.rows, range(min(len(group.indices), CHECK_ROWS)))
        add_missing = add_missing and self.signature.why != invariance.LOAD_CRASHED
        arguments = self.signature, self._run, rows, group.shared, time.perf_counter
        try:
            self.signature = invariance.check(*arguments, measured=self._axes_to_measure, add_missing=add_missing)
        except BatchRejected as error:  # it rejects each row alone, which decides nothing unless it forecasts
            if self.signature.whole and error.outputs > 1:
                self.signature = invariance.interacting(self.signature, "the number of outputs")

    def has_unbatched_rows(self, group: Group) -> bool:
        batched, missing_apart = self.signature.batched, self.signature.missing_apart
        return not batched or (missing_apart and bool(missing_values.missing_mask(group.rows).any()))

    def _run_unsplit(self, group: Group, call: Call[T], output: RowGetter[T]) -> T | None:
        """Run all rows in one call. None: they must run one by one, since the model cannot take so
        many, or turns out to reorder its outputs. Raises BatchRejected, Resized."""
        count, began_s = len(group.indices), time.perf_counter()
        try:
            result = call(0, count)
        except BatchRejected as error:
            self._check_resized(group, error)
            is_final = count == 1 or rows_interact(self.signature) or rejections.is_oom(error.reason)
            if is_final or self._takes_copies(group, 0, count) is not False:
                raise
            self.signature = replace(self.signature, batched=False, whole=False, why=FAILS_TOGETHER)
            return None
        if count > 1 and self._may_check and time.perf_counter() - began_s < SLOW_S:
            self._check_if_distinct(group, {i: output(result, i) for i in sample_indices(count)})
        return result if self.signature.whole else None

    def _takes_copies(self, group: Group, row: int, count: int) -> bool | None:
        """Whether the model takes `count` copies of a row. If so, the values of a batch made it
        fail, and not its size. None: it rejects the row alone."""
        for size in (1, count):
            try:
                self._run(invariance.take(group.rows, [row] * size), group.shared, size)
            except BatchRejected:
                return None if size == 1 else False
        return True

    def _fails_together(self, group: Group, first: int, results: Sequence[RowOutput | Bad]) -> bool:
        """Whether a rejected batch shows that rows interact, given the results of its parts."""
        return not any(isinstance(one, Bad) for one in results) and bool(self._takes_copies(group, first, len(results)))

    def _check_resized(self, group: Group, error: BatchRejected) -> None:
        """Raises Resized if the model is meant to return another number of outputs than it gets
        rows: it forecasts or aggregates. Dropping some rows is not: nobody could tell which. Nor is
        a single output: such code may just read its first row."""
        if error.columns is None:
            return

        def outputs(copies: int) -> int:
            try:
                self._run(invariance.take(group.rows, [0] * copies), group.shared, copies)
            except BatchRejected as rejected:
                return rejected.outputs
            return copies

        is_meant = "batch" in self.signature.sources or error.outputs > len(group.indices)
        if is_meant or (error.outputs > 1 and (outputs(1) > 1 or outputs(2) == 1)):
            if self.watcher is not None:  # no output belongs to a row
                self.watcher(self.signature, group, lambda row: {"number of outputs": float(error.outputs)})
            raise Resized(error.columns, len(group.indices))

    def _run_in_calls(self, group: Group, call: Call[T], output: RowGetter[T]) -> list[T]:
        """The results for all rows, in as few calls as the signature allows."""
        count, was_merged = len(group.indices), self.signature.merged
        done: list[T] = []
        if self.signature.batched is None:
            if self._axes_to_measure and not self.signature.why.startswith(invariance.INCONCLUSIVE):
                self.check(group)  # no output can be read before its axes are known
            done = self._run_until_checked(group, call, output)
        # A check may just have shown that these rows, perhaps of several requests, interact.
        is_batched = self.signature.batched and self.signature.merged == was_merged
        if is_batched and self.signature.missing_apart:
            return done + [call(first, last) for first, last in missing_values.call_ranges(group.rows, len(done))]
        step = (self.signature.batch or count) if is_batched else 1
        return done + [call(first, min(first + step, count)) for first in range(len(done), count, step)]

    def _run_until_checked(self, group: Group, call: Call[T], output: RowGetter[T]) -> list[T]:
        """The results of the first rows, each run alone, until a check has a verdict."""
        done: list[T] = []
        first: dict[int, list[Any]] = {}  # the first row that the model took
        while len(done) < len(group.indices) and self._may_check:
            i, began_s = len(done), time.perf_counter()
            done.append(call(i, i + 1))
            found = output(done[i], 0)
            if first and time.perf_counter() - began_s < SLOW_S:
                self._check_if_distinct(group, first | {i: found})
            first = first or ({i: found} if found else {})
        return done

    @property
    def _may_check(self) -> bool:
        return self.signature.batched is None and self._inconclusive_checks < INCONCLUSIVE_MAX

    def _check_if_distinct(self, group: Group, outputs: Mapping[int, list[Any]]) -> None:
        """Run the check if two of these rows have different outputs, with those two first."""
        good = [i for i, found in outputs.items() if found]
        other = next((i for i in good[1:] if _differ(outputs[good[0]], outputs[i])), None)
        if other is not None:
            indices = list(dict.fromkeys([good[0], other, *sample_indices(len(group.indices))]))
            self._inconclusive_checks += 1  # also if the request times out meanwhile
            self.check(Group(indices, invariance.take(group.rows, indices), group.shared))
            self._inconclusive_checks -= self.signature.batched is not None


def _differ(one: list[Any], other: list[Any]) -> bool:
    with suppress(ValueError):  # arrays have no truth value
        if one == other:  # the usual case, in a hundredth of the time
            return False
    return Baseline([one, other]).has_distinct_rows


def rows_max(signature: Signature) -> int:
    """How many rows a run may have."""
    batch = signature.batch or 1
    return max(1, min(ROWS_MAX, CHUNK_BYTES // sum(map(_row_bytes, signature.inputs))) // batch) * batch


def _row_bytes(spec: TensorSpec) -> int:
    """The size of one row. A dynamic axis counts as 224, the side of a common image."""
    return type_of(spec).itemsize * math.prod(224 if n is None else max(1, n) for n in spec.row_shape)


def metadata_files(folder: str) -> dict[str, bytes]:
    """The metadata files beside the model."""
    found = {}
    for entry in os.scandir(folder):
        if entry.name.endswith(METADATA_SUFFIXES) and entry.is_file() and entry.stat().st_size <= FILE_BYTES_MAX:
            with open(entry.path, "rb") as file:
                found[entry.name] = file.read()
    return found
