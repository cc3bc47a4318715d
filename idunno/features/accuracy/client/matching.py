# Finds the prediction for each row of a table of labels, and counts what becomes of the rows.
#
# Rule 1: of rows with the same id or key, the last one with a label counts.
# Rule 2: a label is never given to a row by a guess.
# Rule 3: a labelled row without a prediction is stored too. Otherwise a version would look better
#         for each hard row on which it returns null.
# Rule 4: a blind sender, a limited key, gets no error that quotes an output or a key of the job.
from __future__ import annotations

import re
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import batched, chain, islice, repeat
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument
from idunno.features.accuracy.api import REGRESSION, SCORES_MAX, Feedback, Score, Tracking
from idunno.features.accuracy.client import compare, tables
from idunno.features.accuracy.core.segments import OTHER_ROW, Entry, Segment
from idunno.features.accuracy.core.sheets import JOB_ROWS, Errors
from idunno.inputs.common.cells import is_missing
from idunno.models import results
from idunno.models.columns import listed
from idunno.models.results import Block

IDS_SHOWN: Final = 10
NO_ROW: Final = -1
_DECORATION: Final = re.compile(r"^[+0]+(?=\d)|(?<=\d)\.0+$|(?<=\d)[ T]00:00:00$")
"""What spreadsheets and pandas add to a key, or take from it."""

type Sheet = str | int
"""A segment's name, or the number of a part of a job."""


@dataclass
class _Rows:
    """The labelled predictions of one version, as columns."""

    sheets: list[Sheet] = field(default_factory=list)
    keys: list[int] = field(default_factory=list)
    predictions: list[compare.Value] = field(default_factory=list)
    labels: list[Any] = field(default_factory=list)


class Matches[K: Hashable]:
    """Add the predictions, and then take the errors."""

    def __init__(self, ids: Iterable[K], labels: Sequence[Any], tracking: Tracking, is_blind: bool = False) -> None:
        self.tracking, self.is_blind = tracking, is_blind
        self.classes: dict[int, Sequence[str]] = {}  # by version
        self.wanted = {one: label for one, label in zip(ids, labels, strict=True) if label is not None}
        """The labels that have no prediction yet."""
        self.empty = labels.count(None)
        self.repeated = len(labels) - self.empty - len(self.wanted)
        self.unanswered = self.expired = 0
        self.matched: dict[Sheet, int] = {}
        self._rows: dict[tuple[int, bool], _Rows] = {}
        self._unanswered: dict[Sheet, Errors] = {}  # each as a mistake

    def add(self, version: int, is_shadow: bool, sheet: Sheet, key: int, output: Any, label: Any) -> None:
        try:
            value = compare.predicted(output, self.tracking, self.classes[version])
        except InvalidArgument:
            self._refuse_if_blind("the model's outputs do not fit the settings of `idunno track`")
            raise
        if value is None and is_missing(label) and label not in self.classes[version]:
            self.empty += not is_shadow
            return
        if value is None:
            self.unanswered += not is_shadow
            self._unanswered.setdefault(sheet, {}).setdefault(version, {})[key] = 1.0
            return
        if (rows := self._rows.get((version, is_shadow))) is None:
            rows = self._rows[version, is_shadow] = _Rows()
        rows.sheets.append(sheet)
        rows.keys.append(key)
        rows.predictions.append(value)
        rows.labels.append(label)

    def errors(self, new_classes: bool) -> dict[Sheet, Errors]:
        """Raises InvalidArgument."""
        found: dict[Sheet, Errors] = {}
        for (version, is_shadow), rows in self._rows.items():
            try:
                errors = compare.errors_of(
                    rows.predictions, rows.labels, self.tracking.task, self.classes[version], new_classes, self.is_blind
                )
            except InvalidArgument as error:
                classes = listed(list(self.classes[version]), 6) or "classes as the model writes them"
                wanted = "finite numbers" if self.tracking.task == REGRESSION else classes
                self._refuse_if_blind(f"the labels do not fit the model's outputs: give {wanted}")
                which = f"for version {version}, " if version else ""
                raise InvalidArgument(f"no label was stored; {which}{error}") from None
            for sheet, key, one in zip(rows.sheets, rows.keys, errors, strict=True):
                if one is not None:
                    found.setdefault(sheet, {}).setdefault(version, {})[key] = one
                    self.matched[sheet] = self.matched.get(sheet, 0) + (not is_shadow)
            self.empty += 0 if is_shadow else errors.count(None)
        return found

    def scores(self, model: str, job: str, new_classes: bool) -> list[tuple[Sheet, Score]]:
        """The calls that store the labels. Raises InvalidArgument."""
        errors, unanswered = self.errors(new_classes), self._unanswered
        if self.tracking.task != REGRESSION:  # no class is a wrong class, but no number has no error
            for sheet, by_version in unanswered.items():
                for version, rows in by_version.items():
                    errors.setdefault(sheet, {}).setdefault(version, {}).update(rows)
            unanswered = {}
        calls: list[tuple[Sheet, Errors, Errors]]
        calls = [(sheet, some, {}) for sheet, rows in errors.items() for some in in_calls(rows)]
        calls += [(sheet, {}, some) for sheet, rows in unanswered.items() for some in in_calls(rows)]
        return [
            (sheet, Score(model, some, "" if job else str(sheet), job, {at: list(rows) for at, rows in none.items()}))
            for sheet, some, none in calls
        ]

    def expire(self, sheet: Sheet) -> None:
        self.expired += self.matched.pop(sheet, 0)

    def feedback(self, model: str, job: str, note: str) -> Feedback:
        matched, unknown = sum(self.matched.values()), len(self.wanted) + self.expired
        shown = list(map(self._shown, islice(self.wanted, IDS_SHOWN)))
        if self.expired:
            note = "; ".join(filter(None, (note, f"the predictions for {self.expired:,} labels have expired")))
        if self.is_blind and self.tracking.task != REGRESSION and not all(self.classes[at] for at, _ in self._rows):
            note = "; ".join(filter(None, (note, "the model declares no classes, so a misspelled label is a mistake")))
        return Feedback(model, matched, unknown, self.empty, self.repeated, self.unanswered, shown, job, note)

    def _refuse_if_blind(self, why: str) -> None:
        if self.is_blind:
            raise InvalidArgument(
                f"no label was stored; {why}; the model's owner gets the details from `idunno feedback`"
            ) from None

    def _shown(self, key: K) -> str:
        raise NotImplementedError


class RequestMatches(Matches[tuple[str, int]]):
    def __init__(
        self,
        requests: Sequence[Any],
        rows: Sequence[Any] | None,
        labels: Sequence[Any],
        tracking: Tracking,
        is_blind: bool = False,
    ):
        numbers = repeat("") if rows is None else tables.texts(rows)
        super().__init__(
            map(_request_and_row, tables.texts(requests), numbers, strict=False), labels, tracking, is_blind
        )

    def requests(self) -> set[str]:
        return {request for request, _ in self.wanted}

    def add_entries(self, segment: Segment, requests: Mapping[int, str], entries: Sequence[Entry]) -> None:
        """`entries`: those of the segment for these requests. Raises InvalidArgument."""
        name, taken = segment.name, dict[int, dict[int, Any]]()
        for number, version, is_shadow, values, tensors in entries:
            request, outputs = requests[number], compare.outputs_of(values, tensors)
            # An application may call several versions. A label is counted for the first.
            new = {} if is_shadow else self._take(request, outputs)
            taken.setdefault(number, {}).update(new)
            for row, label in taken[number].items():
                output = outputs[row] if row < len(outputs) else None  # a shadow may return fewer
                if output != OTHER_ROW:
                    self.add(version, row not in new, name, segment.row_key(number, row), output, label)

    def _take(self, request: str, outputs: Sequence[Any]) -> dict[int, Any]:
        wanted, rows = self.wanted, len(outputs)
        own = (row for row, output in enumerate(outputs) if output != OTHER_ROW)
        found = {row: label for row in own if (label := wanted.pop((request, row), None)) is not None}
        if (label := wanted.pop((request, NO_ROW), None)) is not None:
            if rows > 1:
                raise InvalidArgument(f"request {request} had {rows} rows: add a column `row`, which counts from 0")
            self.repeated += len(found)
            if found.setdefault(0, label) != label:
                raise InvalidArgument(f"request {request} has two labels, with and without a row: keep one")
        return found

    def _shown(self, key: tuple[str, int]) -> str:
        return key[0][:100] + ("" if key[1] == NO_ROW else f":{key[1]}")


class JobMatches(Matches[tuple[str, ...]]):
    def __init__(
        self, keys: Mapping[str, Sequence[Any]], labels: Sequence[Any], tracking: Tracking, is_blind: bool = False
    ) -> None:
        """`keys`: the table's cells, by the name of the job's kept column."""
        super().__init__(zip(*map(tables.texts, keys.values()), strict=True), labels, tracking, is_blind)
        self._names, self._taken, self._others = list(keys), set[tuple[str, ...]](), list[tuple[str, ...]]()
        self._has_numbers = any(type(cell) in (int, float) for cells in keys.values() for cell in cells)

    def add_blocks(self, version: int, blocks: Iterable[Block]) -> None:
        """Raises InvalidArgument, Corrupt."""
        from idunno.client.tables.result_table import kept_columns

        for block in blocks:
            if not (kept := kept_columns(block)):  # its task has failed
                continue
            keys = zip(*(tables.texts(kept[name].to_pylist()) for name in self._names), strict=True)
            lines = (line for some in results.lines(block) for line in some.splitlines())
            for row, (key, line) in enumerate(zip(keys, lines, strict=True), block.first):
                if key in self._taken:
                    raise InvalidArgument(
                        f"the job has several rows with the key {self._shown(key)}: keep columns that identify a row"
                    )
                if any(key) and (label := self.wanted.pop(key, None)) is not None:
                    self._taken.add(key)
                    self.add(version, False, row // JOB_ROWS, row, msgspec.json.decode(line).get("output"), label)
                else:
                    self._others.append(key)

    def errors(self, new_classes: bool) -> dict[Sheet, Errors]:
        # A number may have lost its leading zeros, even if the job has it.
        doubtful = {_undecorated(key): key for key in chain(self.wanted, self._taken if self._has_numbers else ())}
        for key in chain(self._others, self._taken) if doubtful else ():
            if (near := doubtful.get(_undecorated(key), key)) != key:
                self._refuse_if_blind("the job writes some keys differently: copy them from its input, as text")
                raise InvalidArgument(
                    f"no label was stored; the labels have the key {self._shown(near)}, and the job {self._shown(key)}: "
                    "write the keys as in the job's input, and read them as text"
                )
        return super().errors(new_classes)

    def _shown(self, key: tuple[str, ...]) -> str:
        return ",".join(key)[:100]


def in_calls(errors: Errors) -> Iterator[Errors]:
    for version, rows in errors.items():
        for some in batched(rows.items(), SCORES_MAX, strict=False):
            yield {version: dict(some)}


def _request_and_row(request: str, row: str) -> tuple[str, int]:
    request, _, suffix = request.lower().partition(":")
    row = row.removesuffix(".0")
    if suffix and row and suffix != row:
        raise InvalidArgument(
            f"{request[:40]}:{suffix[:20]} names its row, but the column `row` has {row[:20]}: omit it"
        )
    if (row := row or suffix) and not (row.isascii() and row.isdigit() and len(row) < 10):
        raise InvalidArgument(f"{row[:40]!r} is not the number of a row in request {request[:40]}: count from 0")
    return request, int(row) if row else NO_ROW


def _undecorated(key: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(_DECORATION.sub("", one) for one in key)
