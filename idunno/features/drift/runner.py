# Samples the day's inputs and outputs, in the model process.
#
# Rule 1: each row of the day is equally likely, whether it came in a request or a job. Otherwise a
#         sorted table would look like another distribution.
# Rule 2: the next row to draw is known in advance (Li's algorithm L), so most batches cost one
#         comparison. Of a million rows about 4,400 are read.
from __future__ import annotations

import math
import random
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any, Final

import numpy as np

from idunno.inputs.tensors.feeds import Group
from idunno.inputs.tensors.row_cells import cell_name, input_cells, to_cell
from idunno.ipc.sample_page import ROWS, Cell, SampledRow, SamplePage
from idunno.runner.interface.model import CallContext

DAY_S: Final = 86_400
OUTPUTS_MAX: Final = 16


class Sampler:
    """`wall_time`: seconds since 1970."""

    def __init__(self, page: SamplePage, wall_time: Callable[[], float], rng: random.Random) -> None:
        self._page, self._wall_time, self._rng = page, wall_time, rng
        self._day = self._rows = self._next = 0
        self._share = 1.0  # about the share of the day's rows that is in the sample

    def saw(self, context: CallContext, group: Group, outputs: Callable[[int], Mapping[str, Any]]) -> None:
        """An Observer."""
        day = int(self._wall_time() // DAY_S)
        if day != self._day:
            self._day, self._rows, self._next, self._share = day, 0, 0, 1.0
        first = self._rows
        self._rows += len(group.indices)
        if self._next < self._rows:
            drawn, signature = self._draw(), context.signature
            places = [row - first for row in drawn.values()]
            for slot, place, inputs in zip(drawn, places, input_cells(signature, group, places), strict=True):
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
            cells[name], cells[f"highest of {name}"] = to_cell(best[0]), to_cell(best[1])
        elif isinstance(value, list | dict):
            cells[f"length of {name}"] = len(value)
        else:  # an integer is usually a class
            cells[name] = to_cell(str(value) if isinstance(value, int) and abs(value) < 1e18 else value)
    return cells


def _parts(outputs: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    """An object is split into its fields, unless it holds class probabilities."""
    for name, value in outputs.items():
        if isinstance(value, dict) and not _are_shares(value.values()):
            yield from ((cell_name(key if len(outputs) == 1 else f"{name}.{key}"), part) for key, part in value.items())
        else:
            yield cell_name(name), value


def _are_shares(values: Collection[Any]) -> bool:
    return len(values) > 1 and all(isinstance(value, float) for value in values) and abs(sum(values) - 1) < 0.01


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
