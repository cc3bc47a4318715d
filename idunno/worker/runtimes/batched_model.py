# idunno/worker/runtimes/batched_model.py: what models of all kinds do with their queries.
#
# Rule 1: the model's contract says which axis of each input and output is the queries, and whether
#         they may run together. While that is open, real queries decide it before they are
#         answered.
# Rule 2: a model with a fixed number of queries gets exactly that many in each run. If there are
#         too few, the last one is repeated.
from __future__ import annotations

import math
import os
from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np

from idunno.models.contract import Contract, Port
from idunno.worker.inputs.rows import Array, Bad
from idunno.worker.protocol import one_line
from idunno.worker.runtimes import (
    CHUNK_BYTES,
    Answered,
    BatchRejected,
    Watcher,
    batch_proof,
    named_outputs,
    outputs,
    rejections,
)
from idunno.worker.tensors.feeds import Group
from idunno.worker.tensors.values import type_of

ROWS_MAX: Final = 4_096
"""In one run, however small the rows are: their answers are Python values for a moment, about 1 KB
each. More of them leave the processor's cache, and take a quarter longer."""
FILE_BYTES_MAX: Final = 8 * 1024 * 1024
"""Of a file beside the model that may say something about it. The largest tokenizers have more, and
say nothing."""
FILES: Final = (".toml", ".json", ".txt", ".yaml", ".yml")
DECIDING: Final = 16
"""Real queries that are run both ways at once, while it is not known whether they may run
together."""


class BatchedModel(ABC):
    """The part of runtimes.Model that is the same for every library."""

    contract: Contract
    watcher: Watcher | None = None
    _rows_max: int
    _measured: frozenset[str] = frozenset()
    """The outputs whose batch axis the model's signature does not show."""

    @abstractmethod
    def _run(self, rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> list[Any]:
        """The outputs of a run, in the contract's order. Raises BatchRejected."""

    @abstractmethod
    def _answers(self, rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> list[object]:
        """The same as a JSON value for each query."""

    @property
    def rows_max(self) -> int:
        return self._rows_max

    @property
    def signature(self) -> str:
        batch = self.contract.batch
        rows = f" ({batch} rows a run)" if batch else ""
        names = ", ".join(port.name for port in self.contract.outputs)
        return f"{', '.join(map(str, self.contract.inputs))} -> {names}{rows}"

    def answer(self, group: Group) -> list[Answered | Bad]:
        """The answers to a group's queries."""
        answers: list[Answered | Bad] = []
        count = len(group.places)

        def answer(first: int, last: int) -> list[object]:
            rows = {name: array[first:last] for name, array in group.rows.items()}
            return self._answers(rows, group.whole, last - first)

        while len(answers) < count:
            first = len(answers)
            last = count
            if self.contract.batched is None:
                last = min(first + DECIDING, count)
                self._decide({name: array[first:last] for name, array in group.rows.items()}, group.whole)
            step = (self.contract.batch or last - first) if self.contract.batched else 1
            for at in range(first, last, step):
                answers += rejections.each(answer, at, min(at + step, last))
        if self.watcher is not None:
            self.watcher(self.contract, group, lambda row: named_outputs(self.contract, answers[row]))
        return answers

    def tensors(self, group: Group) -> list[Array | list[Any]]:
        count = len(group.places)
        if self.contract.batched is None:
            self._decide({name: array[:DECIDING] for name, array in group.rows.items()}, group.whole)
        step = (self.contract.batch or count) if self.contract.batched else 1
        parts: list[list[Array | list[Any]]] = []
        for first in range(0, count, step):
            rows = group.rows
            if step < count:
                rows = {name: array[first : first + step] for name, array in rows.items()}
            last = min(step, count - first)
            results, ran = self._run(rows, group.whole, last), self.contract.batch or last
            ports = self.contract.outputs
            parts.append([outputs.by_row(one, port, ran)[:last] for one, port in zip(results, ports, strict=True)])
        columns = parts[0]
        if len(parts) > 1:
            columns = [[value for part in column for value in part] for column in zip(*parts, strict=True)]
        if self.watcher is not None:
            self.watcher(
                self.contract,
                group,
                lambda row: {port.name: one[row] for port, one in zip(ports, columns, strict=True)},
            )
        return columns

    def _in_places(self, groups: Sequence[Group], bad: Mapping[int, Bad], count: int) -> list[Answered | Bad]:
        """The answers to a chunk of `count` queries, in its order."""
        if groups and groups[0].places == range(count):  # the usual case, in less time
            return self.answer(groups[0])
        answers: list[Answered | Bad] = [Bad("was not answered")] * count
        for place, error in bad.items():
            answers[place] = Bad(one_line(error.error))
        for group in groups:
            for place, answer in zip(group.places, self.answer(group), strict=True):
                answers[place] = answer
        return answers

    def _given(self, rows: Mapping[str, Array], whole: Mapping[str, Array], count: int) -> dict[str, Array]:
        """The inputs of a run, as the model wants them."""
        given = {}
        for port in self.contract.inputs:
            if port.batch_axis is None:
                given[port.name] = whole[port.name]
                continue
            array = rows[port.name]
            if count < self.contract.batch:
                array = np.concatenate([array, np.repeat(array[-1:], self.contract.batch - count, axis=0)])
            if port.batch_axis != 0:
                array = np.moveaxis(array, 0, port.batch_axis)
            given[port.name] = np.ascontiguousarray(array)
        return given

    # -- whether queries may run together ----------------------------------------------------------

    def _decide(self, rows: Mapping[str, Array], whole: Mapping[str, Array]) -> None:
        """Let real queries decide, before they are answered. Those that the model rejects alone
        have no say."""
        try:
            self._compare(rows, whole, range(max(map(len, rows.values()))))
        except BatchRejected:
            good = [at for at in range(max(map(len, rows.values()))) if self._takes(rows, whole, at)]
            if good:
                self._compare(rows, whole, good)

    def _compare(self, rows: Mapping[str, Array], whole: Mapping[str, Array], places: Sequence[int]) -> None:
        # If there is only one, a second one of the same shows the outputs' axes.
        chosen = list(places) * (2 if len(places) == 1 else 1)
        rows = {name: array[chosen] for name, array in rows.items()}
        self.contract = batch_proof.compare(self.contract, self._run, rows, whole, measured=self._measured)

    def _takes(self, rows: Mapping[str, Array], whole: Mapping[str, Array], at: int) -> bool:
        try:
            self._run({name: array[at : at + 1] for name, array in rows.items()}, whole, 1)
        except BatchRejected:
            return False
        return True


def rows_max(contract: Contract) -> int:
    """How many queries a run may have."""
    batch = contract.batch or 1
    return max(1, min(ROWS_MAX, CHUNK_BYTES // sum(map(_row_bytes, contract.inputs))) // batch) * batch


def _row_bytes(port: Port) -> int:
    """The size of one query's part. An open axis counts as 224, the side of a common image."""
    return type_of(port).itemsize * math.prod(224 if n is None else max(1, n) for n in port.row_shape)


def small_files(folder: str) -> dict[str, bytes]:
    """The files beside the model that may say something about it."""
    found = {}
    for entry in os.scandir(folder):
        if entry.name.endswith(FILES) and entry.is_file() and entry.stat().st_size <= FILE_BYTES_MAX:
            with open(entry.path, "rb") as file:
                found[entry.name] = file.read()
    return found
