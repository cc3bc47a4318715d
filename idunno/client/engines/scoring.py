# Turns the rows of one partition into requests.
#
# Rule 1: a request takes about PIECE_S, so that a slow model meets its timeout, and online traffic
#         gets its turn.
# Rule 2: an error that names a row belongs to that row. Any other error fails the partition.
# Rule 3: the cluster cannot know whether table code mixes rows like these, so each block of a
#         partition is checked: a few of its rows must get the same outputs in a request of
#         their own.
from __future__ import annotations

import itertools
import logging
import re
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from typing import Any, Final

import pyarrow.compute as pc

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, ModelFailed, TooLarge
from idunno.client.engines.backends import Backend
from idunno.client.engines.frames import Partition
from idunno.client.engines.pieces import Rows, as_json, joined, values_of
from idunno.client.engines.requests import INTERACTING, Plan
from idunno.client.serving.predictions import ROWS_MAX
from idunno.client.serving.tables import table_of
from idunno.formats.values import Values, count_of
from idunno.inputs.common.column_matching import column_spec, fold_name
from idunno.models.columns import listed
from idunno.models.signature import COMPILED, IMAGE, takes_files

PIECE_S: Final = 1.0
FIRST_ROWS: Final = 16
GROWTH: Final = 4
"""A request has at most this many times the rows of the one before."""
BLOCK_ROWS: Final = 8 * ROWS_MAX
"""Outputs may be Python objects for so many rows at once. They take hundreds of bytes each."""
CHECKED_ROWS: Final = 8
TOLERANCE: Final = 1e-3
"""Of a number, relative to the largest of its field, as in the cluster's own check."""
_NAMES_ROW: Final = re.compile(r"row (\d+): (.*)", re.DOTALL)
"""How a model's process names a row of a request that has several
(runner/batching/request_batch.py)."""
_REJECTS_ALL: Final = "the model rejected a batch of"

log = logging.getLogger("idunno.client")


def kept_names(plan: Plan, names: Sequence[Any]) -> list[Any]:
    """Raises InvalidArgument."""
    if missing := [name for name in plan.chosen.keep if name not in names]:
        raise InvalidArgument(f"{listed(missing)} cannot be kept: the columns are {listed(list(map(str, names)), 20)}")
    return list(names if plan.chosen.keep_all else plan.chosen.keep)


def model_columns(plan: Plan) -> tuple[str, ...]:
    """The columns that the model names. Raises InvalidArgument."""
    return column_spec(plan.signature, plan.sent).names


def inputs_of(plan: Plan, partition: Partition) -> Any:
    """What the model gets: as in a job, a kept column only if it names it."""
    signature = plan.signature
    named = {fold_name(name) for name in (*model_columns(plan), *(spec.name for spec in signature.inputs))}
    named |= {fold_name(str(column.name)) for column in signature.schema}
    names = [name for name in partition.names if name not in plan.chosen.keep or fold_name(name) in named]
    if not names:
        raise InvalidArgument("all columns are kept, so none is left for the model: use keep_all=True")
    is_media = takes_files(signature) or signature.inputs[0].meaning == IMAGE
    return _files(partition.cells(names[0])) if is_media and len(names) == 1 else partition.select(names)


def _files(cells: Any) -> Any:
    """Among the contents of files, a missing one is an empty file, and so an error of its row."""
    if getattr(cells, "ndim", 1) == 1 and all(cell is None or isinstance(cell, (bytes, bytearray)) for cell in cells):
        return [bytes(cell or b"") for cell in cells]
    return cells


class Scoring:
    """`tensors`: whether to ask for those where possible. `source`: what errors call the rows."""

    def __init__(self, plan: Plan, backend: Backend, *, tensors: bool = True, source: str = "a partition") -> None:
        self._plan, self._backend, self._source = plan, backend, source
        self._tensors = tensors and plan.wants_tensors
        # Of the next request; threads may overwrite each other's value.
        self._rows = ROWS_MAX if plan.signature.execution.startswith(COMPILED) else FIRST_ROWS

    def blocks(self, data: Any) -> Iterator[tuple[Values, dict[int, str]]]:
        """The `outputs` of consecutive parts of `data`."""
        rows, step = Rows.of(data, self._plan), len(data) if self._plan.per_partition else BLOCK_ROWS
        starts = range(0, len(data), step)

        def block(start: int) -> tuple[Values, dict[int, str]]:
            return self._outputs(rows.part(start, start + step), start)

        if len(starts) < 2 or (threads := self._backend.threads(self._plan)) < 2:
            yield from map(block, starts)
            return
        with ThreadPoolExecutor(threads, "idunno-predict") as pool:
            yield from pool.map(block, starts)

    def outputs(self, data: Any) -> tuple[Values, dict[int, str]]:
        """Each row's output, and the errors by position. Raises what `predict` raises."""
        blocks = list(self.blocks(data))
        errors = {at * BLOCK_ROWS + row: why for at, (_, some) in enumerate(blocks) for row, why in some.items()}
        return joined([values for values, _ in blocks]), errors

    def of_request(self, content: bytes, kind: str) -> Values:
        """The outputs, however many they are. Raises what `predict` raises."""
        plan, found = self._plan, self._backend.send(self._plan, content, kind, self._tensors)
        if found.note and next(_notes_of(plan.model, plan.version)) == 0:
            log.warning("%s: %s", plan.model, found.note)
        return values_of(found)

    def _outputs(self, data: Rows, start: int) -> tuple[Values, dict[int, str]]:
        """`start`: where `data` begins in its partition."""
        if self._plan.per_partition:
            if len(data) > self._backend.rows_max:
                raise TooLarge(
                    f"a partition that is one request may have {ROWS_MAX} rows, not {len(data)}: use `infer`"
                )
            return self._request(data, 0, len(data)), {}
        pieces: dict[int, Values] = {}  # by their first row
        errors: dict[int, str] = {}
        todo, self._rows = [(0, len(data))], max(2, self._rows)  # of two rows, an error says whose it is
        while todo:
            first, end = todo.pop()
            last, began_s = min(end, first + self._rows), time.monotonic()
            todo += [(last, end)] * (last < end)
            try:
                pieces[first] = self._request(data, first, last)
            except (InvalidArgument, ModelFailed, TooLarge) as error:
                if last - first > 1 and self._needs_fewer_rows(error):
                    self._rows = (last - first) // 2
                    todo.append((first, last))
                    continue
                row, reason = self._bad_row(error, first, last, start)
                errors[row], pieces[row] = reason, [None]
                todo += [(a, b) for a, b in ((row + 1, last), (first, row)) if a < b]
                self._rows = max(1, row - first)  # each bad row costs a request, so they shrink where many are
            else:
                self._adapt(last - first, time.monotonic() - began_s)
        values = joined([pieces[first] for first in sorted(pieces)])
        if self._plan.needs_check:
            self._check(data, as_json(values), errors)
        return values, errors

    def _needs_fewer_rows(self, error: IdunnoError) -> bool:
        """A process does not search a large request for its bad rows if all seem to be bad. Table
        code is always searched, so its rows have failed only together."""
        is_unsearched = str(error).startswith(_REJECTS_ALL) and not self._plan.signature.batching.whole
        return isinstance(error, TooLarge) or (is_unsearched and self._plan.error_column)

    def _adapt(self, rows: int, took_s: float) -> None:
        if rows >= self._rows or took_s > PIECE_S:  # a short remainder says little
            most = min(self._backend.rows_max, BLOCK_ROWS, rows * GROWTH)
            self._rows = max(1, min(most, int(rows * PIECE_S / max(took_s, 1e-6))))

    def _request(self, data: Rows, first: int, last: int) -> Values:
        values = self.of_request(*data.part(first, last).encoded())
        if (count := count_of(values)) != last - first:
            raise Conflict(f"{self._plan.model} returned {count} outputs for {last - first} rows: use `infer`")
        return values

    def _bad_row(self, error: IdunnoError, first: int, last: int, start: int) -> tuple[int, str]:
        """Its position and its reason. Raises unless the error gets a cell."""
        named = _NAMES_ROW.match(str(error)) if last - first > 1 else None
        if named is None and last - first > 1:
            raise error
        row, reason = (first + int(named[1]), named[2]) if named else (first, str(error))
        if row >= last:
            raise error
        if not self._plan.error_column:
            advice = 'with on_error="column" such rows of a table get their reason in a column'
            raise type(error)(
                f"{self._plan.model} rejects row {start + row} of {self._source}: {reason}; {advice}"
            ) from None
        return row, reason

    def _check(self, data: Rows, values: list[Any], errors: dict[int, str]) -> None:
        """Rule 3. Raises InvalidArgument."""
        for first, last in _windows(data.data, errors):
            try:
                differing = _differing(values[first:last], alone := as_json(self._request(data, first, last)))
                # A field that differs between two equal requests is random.
                if differing and differing - _differing(alone, as_json(self._request(data, first, last))):
                    break
            except ModelFailed as error:  # code may fail on few rows, e.g. on a column without a value
                log.debug("rows %d to %d of a partition cannot be checked: %s", first, last - 1, error)
        else:
            return
        raise InvalidArgument(f"the rows of a request to {self._plan.model} change each other's outputs, {INTERACTING}")


@lru_cache(maxsize=64)
def _notes_of(model: str, version: int) -> Iterator[int]:
    """Counts a model's notes in this process. Thousands of partitions would repeat the first."""
    return itertools.count()


def _windows(data: Any, errors: dict[int, str]) -> Iterator[tuple[int, int]]:
    """The rows to check: some from the middle, and some around the first missing value, which code
    may fill from the other rows."""
    count, starts = len(data), [len(data) // 2]
    table = table_of(data)
    if table is not None and (arrow := table.to_arrow()) is not None:
        missing = (pc.index(column.is_null(nan_is_null=True), True).as_py() for column in arrow.columns)
        starts += sorted(max(0, row - 1) for row in missing if row >= 0)[:1]
    for first in starts if count > 1 else ():
        last = min([count, first + min(CHECKED_ROWS, count - 1), *(row for row in errors if row >= first)])
        if first < last:
            yield first, last


def _differing(one: list[Any], other: list[Any]) -> set[tuple[Any, ...]]:
    """The fields in which two lists of outputs differ."""
    fields: dict[tuple[Any, ...], list[tuple[Any, Any]]] = {}

    def walk(a: Any, b: Any, path: tuple[Any, ...]) -> None:
        if isinstance(a, dict) and isinstance(b, dict):
            for key in a.keys() | b.keys():
                walk(a.get(key), b.get(key), (*path, key))
        elif isinstance(a, list) and isinstance(b, list) and len(a) == len(b):
            for pair in zip(a, b, strict=True):
                walk(*pair, path)
        else:
            fields.setdefault(path, []).append((a, b))

    walk(one, other, ())
    return {path for path, pairs in fields.items() if not _are_close(pairs)}


def _are_close(pairs: list[tuple[Any, Any]]) -> bool:
    numbers = [(a, b) for a, b in pairs if {type(a), type(b)} in ({float}, {int, float})]
    margin = TOLERANCE * max((abs(value) for pair in numbers for value in pair), default=0)
    return sum(a != b for a, b in pairs) == sum(0 < abs(a - b) <= margin for a, b in numbers)
