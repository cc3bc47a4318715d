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
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

import pyarrow.compute as pc

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, ModelFailed, TooLarge
from idunno.client.engines.frames import Partition
from idunno.client.engines.requests import INTERACTING, Plan
from idunno.client.serving.pieces import rows_of
from idunno.client.serving.predictions import ROWS_MAX, Prediction, encoded
from idunno.client.serving.tables import table_of
from idunno.inputs.common.column_matching import column_spec, fold_name
from idunno.models.columns import listed
from idunno.models.signature import IMAGE, takes_files

PIECE_S: Final = 1.0
FIRST_ROWS: Final = 16
GROWTH: Final = 4
"""A request has at most this many times the rows of the one before."""
BLOCK_ROWS: Final = 8 * ROWS_MAX
"""Outputs are held as Python objects for so many rows at once. They take hundreds of bytes each."""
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
    def __init__(self, plan: Plan, send: Callable[[bytes, str], Prediction]) -> None:
        self._plan, self._send = plan, send
        self._rows = FIRST_ROWS  # of the next request; threads may overwrite each other's value

    def blocks(self, data: Any) -> Iterator[tuple[list[Any], dict[int, str]]]:
        """The `outputs` of consecutive parts of `data`."""
        step = len(data) if self._plan.per_partition else BLOCK_ROWS
        return (self.outputs(rows_of(data, start, start + step), start) for start in range(0, len(data), step))

    def outputs(self, data: Any, start: int = 0) -> tuple[list[Any], dict[int, str]]:
        """Each row's output, and the errors by position. `start`: where `data` begins in its
        partition. Raises what `predict` raises."""
        if self._plan.per_partition:
            if len(data) > ROWS_MAX:
                raise TooLarge(
                    f"a partition that is one request may have {ROWS_MAX} rows, not {len(data)}: use `infer`"
                )
            return self._request(data, 0, len(data)), {}
        values: list[Any] = [None] * len(data)
        errors: dict[int, str] = {}
        todo, self._rows = [(0, len(data))], max(2, self._rows)  # of two rows, an error says whose it is
        while todo:
            first, end = todo.pop()
            last, began_s = min(end, first + self._rows), time.monotonic()
            todo += [(last, end)] * (last < end)
            try:
                values[first:last] = self._request(data, first, last)
            except (InvalidArgument, ModelFailed, TooLarge) as error:
                if last - first > 1 and self._needs_fewer_rows(error):
                    self._rows = (last - first) // 2
                    todo.append((first, last))
                    continue
                row, reason = self._bad_row(error, first, last, start)
                errors[row] = reason
                todo += [(a, b) for a, b in ((row + 1, last), (first, row)) if a < b]
                self._rows = max(1, row - first)  # each bad row costs a request, so they shrink where many are
            else:
                self._adapt(last - first, time.monotonic() - began_s)
        if self._plan.needs_check:
            self._check(data, values, errors)
        return values, errors

    def _needs_fewer_rows(self, error: IdunnoError) -> bool:
        """A process does not search a large request for its bad rows if all seem to be bad. Table
        code is always searched, so its rows have failed only together."""
        is_unsearched = str(error).startswith(_REJECTS_ALL) and not self._plan.signature.batching.whole
        return isinstance(error, TooLarge) or (is_unsearched and self._plan.error_column)

    def _adapt(self, rows: int, took_s: float) -> None:
        if rows >= self._rows or took_s > PIECE_S:  # a short remainder says little
            self._rows = max(1, min(ROWS_MAX, rows * GROWTH, int(rows * PIECE_S / max(took_s, 1e-6))))

    def _request(self, data: Any, first: int, last: int) -> list[Any]:
        plan = self._plan
        found = self._send(*encoded(rows_of(data, first, last), plan.signature, plan.sent))
        if len(found.outputs) != last - first:
            raise Conflict(f"{plan.model} returned {len(found.outputs)} outputs for {last - first} rows: use `infer`")
        if found.note and next(_notes_of(plan.model, plan.version)) == 0:
            log.warning("%s: %s", plan.model, found.note)
        return found.outputs

    def _bad_row(self, error: IdunnoError, first: int, last: int, start: int) -> tuple[int, str]:
        """Its position and its reason. Raises unless the error gets a cell."""
        named = _NAMES_ROW.match(str(error)) if last - first > 1 else None
        if named is None and last - first > 1:
            raise error
        row, reason = (first + int(named[1]), named[2]) if named else (first, str(error))
        if row >= last:
            raise error
        if not self._plan.error_column:
            advice = 'with on_error="column" such rows get their reason in a column'
            raise type(error)(
                f"{self._plan.model} rejects row {start + row} of a partition: {reason}; {advice}"
            ) from None
        return row, reason

    def _check(self, data: Any, values: list[Any], errors: dict[int, str]) -> None:
        """Rule 3. Raises InvalidArgument."""
        for first, last in _windows(data, errors):
            try:
                differing = _differing(values[first:last], alone := self._request(data, first, last))
                # A field that differs between two equal requests is random.
                if differing and differing - _differing(alone, self._request(data, first, last)):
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
