"""Adds to each chunk of an input what its format says about the cells."""

from __future__ import annotations

from dataclasses import replace

from idunno.inputs.common.rows import Budget, Chunk, Origin, Planned, Reader
from idunno.models.plans import Plan


class WithOrigin:
    """A Reader."""

    def __init__(self, source: Reader, origin: Origin) -> None:
        self._source, self._origin = source, origin
        self.count, self.close = source.count, source.close

    @property
    def note(self) -> str:
        return self._source.note  # it grows when the columns are typed

    def plan(self) -> Plan:
        return self._source.plan() if isinstance(self._source, Planned) else Plan()

    def read(self, first: int, last: int, budget: Budget) -> Chunk:
        return replace(self._source.read(first, last, budget), origin=self._origin)
