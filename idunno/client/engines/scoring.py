# Turns the rows of one partition into requests.
#
# Rule 1: a request takes about PIECE_S, so that a slow model meets its timeout, and online traffic
#         gets its turn.
# Rule 2: an error that names a row belongs to that row. Any other error fails the partition.
from __future__ import annotations

import io
import itertools
import logging
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache
from typing import Any, Final

import pyarrow as pa

from idunno.base.errors import Conflict, IdunnoError, InvalidArgument, ModelFailed, TooLarge
from idunno.client.engines.backends import Backend
from idunno.client.engines.pieces import Scores
from idunno.client.engines.requests import Plan
from idunno.client.serving.pieces import kind_of_piece, rows_of
from idunno.client.serving.predictions import ROWS_MAX, encoded
from idunno.client.serving.python_input import takes_arrow
from idunno.client.serving.tables import MemoryTable, partition_of, table_of, write_arrow
from idunno.formats.values import count_of
from idunno.inputs.common.column_matching import column_spec, find_column, fold_name, is_text_name, match_columns
from idunno.inputs.common.fields import as_spelled_in
from idunno.models.columns import listed
from idunno.models.signature import COMPILED, IMAGE, declared_columns, takes_files, takes_frame

PIECE_S: Final = 1.0
FIRST_ROWS: Final = 16
GROWTH: Final = 4
"""A request has at most this many times the rows of the one before."""
BLOCK_ROWS: Final = 8 * ROWS_MAX
"""Outputs may be Python objects for so many rows at once. They take hundreds of bytes each."""

log = logging.getLogger("idunno.client")


def kept_names(plan: Plan, names: Sequence[Any]) -> list[Any]:
    """The columns that the results repeat. Raises InvalidArgument."""
    if missing := [name for name in plan.chosen.keep if name not in names]:
        raise InvalidArgument(f"{listed(missing)} cannot be kept: the columns are {listed(list(map(str, names)), 20)}")
    return list(names if plan.chosen.keep_all else plan.chosen.keep)


def model_columns(plan: Plan) -> tuple[str, ...]:
    """The columns that the model names. Raises InvalidArgument."""
    return column_spec(plan.signature, plan.sent).names


def inputs_of(plan: Plan, partition: MemoryTable) -> Any:
    """The columns that the model gets, as in a job. Raises InvalidArgument."""
    signature, header = plan.signature, list(map(str, partition.labels))
    want = column_spec(signature, plan.chosen)
    is_media = takes_files(signature) or signature.inputs[0].meaning == IMAGE
    hidden = {find_column(header, name) for name in want.drop}
    if not want.is_open or is_media:
        kept = (at for at, name in enumerate(partition.labels) if name in want.keep)
        hidden.update(at for at in kept if not (want.is_one_text and is_text_name(header[at])))
        if want.keep and want.width is None and not (want.names or want.is_nested or want.is_one_text or is_media):
            match_columns(header, want)  # an array of any width would take the rest without an error
    named = {fold_name(name) for name in (*want.names, *want.inputs)}
    named |= {fold_name(str(column.name)) for column in declared_columns(as_spelled_in(header, signature))}
    names = [name for at, name in enumerate(partition.labels) if at not in hidden or fold_name(header[at]) in named]
    if not names:
        raise InvalidArgument("all columns are kept or dropped, so none is left for the model: use keep_all=True")
    return _files(partition.cells(names[0])) if is_media and len(names) == 1 else partition.select(names)


def _files(cells: Any) -> Any:
    """Among the contents of files, a missing one is an empty file, and so an error of its row."""
    if getattr(cells, "ndim", 1) == 1 and all(cell is None or isinstance(cell, (bytes, bytearray)) for cell in cells):
        return [bytes(cell or b"") for cell in cells]
    return cells


class Scoring:
    """The requests for a predictor's partitions. It learns how many rows each should have.

    `tensors`: whether outputs may be arrays. `source`: what errors call the rows. The methods raise
    what `predict` raises.
    """

    def __init__(self, plan: Plan, backend: Backend, *, tensors: bool = True, source: str = "a partition") -> None:
        self._plan, self._backend, self._tensors, self._source = plan, backend, tensors, source
        # Of the next request; threads may overwrite each other's value.
        self._rows = ROWS_MAX if plan.signature.execution.startswith(COMPILED) else FIRST_ROWS

    def blocks(self, data: Any) -> Iterator[Scores]:
        """The scores of consecutive parts of `data`."""
        table = table_of(data)
        if table is not None and takes_arrow(table, self._plan.signature, self._plan.sent):
            data = table.to_arrow(with_index=takes_frame(self._plan.signature)) or data  # once for all requests
        step = len(data) if self._plan.per_partition else BLOCK_ROWS
        starts = range(0, len(data), step)

        def block(start: int) -> Scores:
            return self._of_block(rows_of(data, start, start + step), start)

        if len(starts) < 2 or (threads := self._backend.threads(self._plan)) < 2:
            yield from map(block, starts)
            return
        with ThreadPoolExecutor(threads, "idunno-predict") as pool:
            yield from pool.map(block, starts)

    def outputs(self, data: Any) -> Scores:
        """The scores of all rows."""
        return Scores.joined({at * BLOCK_ROWS: block for at, block in enumerate(self.blocks(data))})

    def of_request(self, content: bytes, kind: str) -> Scores:
        """The scores of one request, however many they are."""
        scores, note = self._backend.send(self._plan, content, kind, self._tensors)
        if note and next(_notes_of(self._plan.model, self._plan.version)) == 0:
            log.warning("%s: %s", self._plan.model, note)
        return scores

    def _of_block(self, data: Any, start: int) -> Scores:
        """The scores of the rows that begin at `start` in their partition."""
        if self._plan.per_partition:
            if len(data) > self._backend.rows_max:
                raise TooLarge(
                    f"a partition that is one request may have {ROWS_MAX} rows, not {len(data)}: use `infer`"
                )
            return self._request(data, range(len(data)))
        pieces: dict[int, Scores] = {}
        self._rows = max(2, self._rows)  # of two rows, an error says whose it is
        todo = [range(len(data))]
        while todo:
            if not (left := todo.pop()):
                continue
            rows, began_s = left[: self._rows], time.monotonic()
            try:
                pieces[rows.start] = self._request(data, rows)
            except (InvalidArgument, ModelFailed, TooLarge) as error:
                if len(rows) > 1 and isinstance(error, TooLarge):
                    self._rows = len(rows) // 2
                    todo.append(left)
                    continue
                at, reason = self._bad_row(error, rows, start)
                pieces[rows[at]] = Scores([], {0: reason})
                todo += [left[at + 1 :], left[:at]]
                self._rows = max(1, at)  # this node names one bad row at a time, so they shrink where many are
            else:
                todo.append(left[len(rows) :])
                self._adapt(len(rows), time.monotonic() - began_s)
        return Scores.joined(pieces)

    def _adapt(self, rows: int, took_s: float) -> None:
        if rows >= self._rows or took_s > PIECE_S:  # a short remainder says little
            most = min(self._backend.rows_max, BLOCK_ROWS, rows * GROWTH)
            self._rows = max(1, min(most, int(rows * PIECE_S / max(took_s, 1e-6))))

    def _request(self, data: Any, rows: range) -> Scores:
        """The scores of these rows, in one request. Raises Conflict unless each has one."""
        plan, part = self._plan, rows_of(data, rows.start, rows.stop)
        if isinstance(part, pa.Table) and takes_arrow(partition_of(part), plan.signature, plan.sent):
            file = io.BytesIO()
            write_arrow(file, part)
            content, kind = file.getvalue(), "arrow"
        else:
            content, kind = encoded(part, plan.signature, plan.sent)
        scores = self.of_request(content, kind if plan.per_partition else kind_of_piece(kind, plan.signature))
        count = count_of(scores.values) + len(scores.errors)
        if count != len(rows) or not all(0 <= row < count for row in scores.errors):
            raise Conflict(f"{plan.model} returned {count} outputs for {len(rows)} rows: use `infer`")
        return scores

    def _bad_row(self, error: IdunnoError, rows: range, start: int) -> tuple[int, str]:
        """Which of these rows has failed their request, and why. Raises unless it gets a cell."""
        bad_row = error.bad_row if len(rows) > 1 else (0, str(error))
        if bad_row is None or bad_row[0] >= len(rows):
            raise error
        if not self._plan.error_column:
            at, reason = bad_row
            advice = 'with on_error="column" such rows of a table get their reason in a column'
            raise type(error)(
                f"{self._plan.model} rejects row {start + rows[at]} of {self._source}: {reason}; {advice}"
            ) from None
        return bad_row


@lru_cache(maxsize=64)
def _notes_of(model: str, version: int) -> Iterator[int]:
    """Counts a model's notes in this process. Thousands of partitions would repeat the first."""
    return itertools.count()
