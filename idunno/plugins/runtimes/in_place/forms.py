"""A compiled method that has passed its check, and is compared with its library on real rows."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeAlias

import numpy as np

from idunno.plugins.runtimes.compiled.guard import Sampling
from idunno.plugins.runtimes.compiled.parts import Declined, Unsupported
from idunno.plugins.runtimes.compiled.race import Stopwatch
from idunno.plugins.runtimes.in_place.arguments import Rows, rows_of
from idunno.plugins.runtimes.in_place.programs import Program
from idunno.plugins.runtimes.in_place.results import are_same, packer_like
from idunno.plugins.runtimes.interface.compiling import checking

Library: TypeAlias = Callable[..., Any]
"""The library's own method, which takes an estimator and its input."""


class Postponed(Unsupported):
    """These rows cannot serve for the check. Others of their kind may."""


class Mismatch(Unsupported):
    """A form has differed from its library on real rows."""


class Form:
    """A checked Program for rows of this kind. Raises Unsupported."""

    def __init__(self, program: Program, library: Library, model: Any, rows: Rows) -> None:
        self.how, self._compute, self._library, self._sampling = program.how, program.compute, library, Sampling()
        sample = rows_of(rows.sample())
        try:
            with checking.check() as self._warnings:
                expected = library(model, sample.given)
        except Exception as error:
            raise Postponed(f"the library rejected the input with {type(error).__name__}") from error
        for warning in self._warnings:
            if not warning.is_repeatable:
                raise Postponed(f"the library gave a {warning.category.__name__}")
        self._pack, probes = packer_like(expected), program.probes(rows)
        with self._sampling.comparing(), checking.check() as warned:
            stopwatch = Stopwatch()
            theirs = library(model, probes.given)
            library_s = stopwatch.lap_s()
        ours = self._compute(probes)
        self.speedup = library_s / stopwatch.lap_s()
        is_equal = are_same(packer_like(theirs)(ours, probes.given), theirs)
        with suppress(Declined, FloatingPointError):  # such rows go to the library
            is_equal &= are_same(self._result(sample), expected)
        if not is_equal or warned != self._warnings:
            raise Unsupported("its compiled form does not have the library's exact bits")

    def prepare(self, model: Any, rows: Rows) -> Any:
        """The part of a call that has no effects. If it raises, the library must get the call."""
        result = self._result(rows)
        if self._sampling.is_due(rows.count) and not checking.is_busy():
            with self._sampling.comparing(), checking.check():
                self._compare(model, rows_of(rows.sample()))
        return result

    def finish(self, prepared: Any, rows: Rows) -> Any:
        """The rest of the call. What it raises is the caller's."""
        for warning in self._warnings:
            warning.repeat()
        return prepared

    def _result(self, rows: Rows) -> Any:
        with np.errstate(over="raise", divide="raise", invalid="raise"):  # the library may warn of these
            return self._pack(self._compute(rows), rows.given)

    def _compare(self, model: Any, sample: Rows) -> None:
        try:
            expected = self._library(model, sample.given)
        except MemoryError:
            raise
        except Exception as error:
            raise Mismatch("its compiled form took rows that the library rejects") from error
        if not are_same(self._result(sample), expected):
            raise Mismatch("its compiled form differed from the library on real rows")
