# Samples the day's inputs and outputs, in the model process.
#
# Rule 1: each row of the day is equally likely, whether it came in a request or a job. Otherwise a
#         sorted table would look like another distribution.
# Rule 2: the next row to draw is known in advance (Li's algorithm L), so most batches cost one
#         comparison. Of a million rows about 4,400 are read.
# Rule 3: images, long vectors and strings are reduced to a few statistics. Their names are stored
#         and compared across days, so they never change.
from __future__ import annotations

import math
import random
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import numpy as np

from idunno.inputs.common.rows import Array
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import Group
from idunno.ipc.sample_page import ROWS, Cell, SampledRow, SamplePage
from idunno.models.signature import IMAGE, STD, Signature, TensorSpec, row_size

DAY_S: Final = 86_400
COLUMNS_MAX: Final = 200
OUTPUTS_MAX: Final = 16
VALUES_MAX: Final = 1024
"""An image's mean and std are computed from about this many of its values."""
LABEL_CHARACTERS_MAX: Final = 40
LONG_TEXT: Final = "(a long text)"


class Sampler:
    """`wall_time`: seconds since 1970."""

    def __init__(self, page: SamplePage, wall_time: Callable[[], float], rng: random.Random) -> None:
        self._page, self._wall_time, self._rng = page, wall_time, rng
        self._day = self._rows = self._next = 0
        self._share = 1.0  # about the share of the day's rows that is in the sample

    def saw(self, signature: Signature, group: Group, outputs: Callable[[int], Mapping[str, Any]]) -> None:
        """Implements the Watcher callback."""
        day = int(self._wall_time() // DAY_S)
        if day != self._day:
            self._day, self._rows, self._next, self._share = day, 0, 0, 1.0
        first = self._rows
        self._rows += len(group.indices)
        if self._next < self._rows:
            drawn = self._draw()
            places = [row - first for row in drawn.values()]
            for slot, place, inputs in zip(drawn, places, _inputs(signature, group, places), strict=True):
                self._page.put(slot, SampledRow(inputs, output_cells(outputs(place), signature.labels)))
        self._page.count(day, self._rows)

    def _draw(self) -> dict[int, int]:
        """The rows of this batch that enter the sample, by their slots."""
        drawn, chance = {}, self._rng.random
        while self._next < self._rows:
            drawn[self._next if self._next < ROWS else int(chance() * ROWS)] = self._next
            self._next += 1
            if self._next >= ROWS:
                self._share *= (1 - chance()) ** (1 / ROWS)
                self._next += int(math.log(1 - chance()) / math.log1p(-min(self._share, 1 - 1e-12)))
        return drawn


def _inputs(signature: Signature, group: Group, places: list[int]) -> list[dict[str, Cell | list[Cell]]]:
    rows: list[dict[str, Cell | list[Cell]]] = [{} for _ in places]
    room = COLUMNS_MAX
    for spec in signature.inputs:
        if spec.name in group.rows:
            table, chosen = group.rows[spec.name], places
        elif spec.name in group.shared:
            table, chosen = group.shared[spec.name][None], [0] * len(places)
        else:
            continue
        if isinstance(table, Frame):
            table, chosen = np.fromiter(_records(table[chosen]), object, len(chosen)), list(range(len(chosen)))
        if table.size and room > 0:
            table = table.reshape(len(table), -1)
            for name, column in _columns(spec, table, chosen, room, is_alone=len(signature.inputs) == 1).items():
                room -= len(column[0]) if isinstance(column[0], list) else 1
                for row, cell in zip(rows, column, strict=True):
                    row[name] = cell
    return rows


def _records(frame: Frame) -> list[Any]:
    """As `frame.records()`, which takes milliseconds, but a missing value may be NaN or NA."""
    if not frame.columns or any(type(name) is int or one.dtype.kind in "mM" for name, one in frame.columns.items()):
        return frame.records()
    rows = zip(*(column.tolist() for column in frame.columns.values()), strict=True)
    return [dict(zip(frame.columns, row, strict=True)) for row in rows]


def _columns(spec: TensorSpec, table: Array, places: list[int], room: int, *, is_alone: bool) -> dict[str, list[Any]]:
    """Each column's values in the rows at `places`. `room`: how many more columns fit."""
    width, name = table.shape[1], spec.name
    if table.dtype.kind not in "biuf":
        rows = table[places, :room].tolist()
        if width == 1 and all(isinstance(one, dict) for (one,) in rows):  # JSON objects
            keys = list(dict.fromkeys(key for (one,) in rows for key in islice(one, room)))[:room]
            return {_name(key): [_cell(one.get(key)) for (one,) in rows] for key in keys}
        columns: dict[str, list[Any]] = {name: [[_cell(value, spec.missing) for value in row] for row in rows]}
        if is_alone and width == 1:
            columns[f"length of {name}"] = [len(one) if isinstance(one, str | bytes) else None for (one,) in rows]
        return columns
    is_open = row_size(spec) is None
    if spec.columns or (spec.meaning != IMAGE and not is_open and width <= room):
        return {name: table[places, :room].astype(np.float64).tolist()}
    values = table[places, :: width // VALUES_MAX | 1].astype(np.float64)
    with np.errstate(all="ignore"):  # what is not finite counts as missing
        columns = {f"mean of {name}": values.mean(1).tolist(), f"{STD} of {name}": values.std(1).tolist()}
    return columns | {f"length of {name}": [width] * len(places)} if is_open else columns


def _name(key: object) -> str:
    return str(key)[:LABEL_CHARACTERS_MAX].encode(errors="replace").decode()


def _cell(value: object, missing: str | None = None) -> Cell:
    if isinstance(value, str):
        if not value or value == missing:
            return None
        return value.encode(errors="replace").decode() if len(value) <= LABEL_CHARACTERS_MAX else LONG_TEXT
    if isinstance(value, int | float):
        return float(value) if abs(value) < 1e300 else None
    return None if value is None or type(value).__name__ in ("NAType", "NaTType") else f"({type(value).__name__})"


def output_cells(outputs: Mapping[str, Any], labels: Sequence[str]) -> dict[str, Cell]:
    """The same cells, whether the outputs are tensors or JSON values."""
    cells: dict[str, Cell] = {}
    for name, value in islice(_parts(outputs), OUTPUTS_MAX):
        if isinstance(value, np.ndarray | np.generic):
            value = np.squeeze(value)
            value = value.tolist() if value.ndim < 2 else [None] * len(value)
        while isinstance(value, list) and len(value) == 1:
            value = value[0]
        if (best := _best(value, labels)) is not None:
            cells[name], cells[f"highest of {name}"] = _cell(best[0]), _cell(best[1])
        elif isinstance(value, list | dict):
            cells[f"length of {name}"] = len(value)
        else:  # an integer is usually a class
            cells[name] = _cell(str(value) if isinstance(value, int) and abs(value) < 1e18 else value)
    return cells


def _parts(outputs: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """An object is split into its fields, unless it holds class probabilities."""
    for name, value in outputs.items():
        if isinstance(value, dict) and not _are_shares(value.values()):
            yield from ((_name(key if len(outputs) == 1 else f"{name}.{key}"), part) for key, part in value.items())
        else:
            yield _name(name), value


def _are_shares(values: Collection[Any]) -> bool:
    return all(isinstance(value, float) for value in values) and abs(sum(values) - 1) < 0.01


def _best(value: object, labels: Sequence[str]) -> tuple[str, object] | None:
    """The label with the highest score, and that score. None: these are not scores."""
    first = value[0] if isinstance(value, list) and value else value
    if isinstance(first, dict) and first.keys() == {"label", "score"}:
        return str(first["label"]), first["score"]
    if not isinstance(value, list | dict) or not value:
        return None
    scores = value if isinstance(value, list) else list(value.values())
    if not set(map(type, scores)) <= {int, float}:
        return None
    at = scores.index(highest := max(scores))
    names = list(value) if isinstance(value, dict) else labels if len(labels) == len(scores) else range(len(scores))
    return str(names[at]), highest
