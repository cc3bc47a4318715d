"""Runs a table's rows through a new version, and compares its outputs (decision 27)."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, Final

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed, TooLarge
from idunno.base.text import some_of
from idunno.features.expect.client.inputs import Inputs, possible_inputs, request_of
from idunno.features.expect.client.names import may_be_output
from idunno.features.expect.client.outcome import Outcome
from idunno.features.expect.client.outputs import MissingOutput, ServedOutputs, comparisons
from idunno.features.expect.client.table import ExpectedTable
from idunno.features.notebook.client.gate import Encode, Gate
from idunno.inputs.common.column_matching import column_spec
from idunno.models.signature import Signature
from idunno.scheduler.api.example_check import STEP_BYTES_MAX, STEP_S, ExampleAnswer

REQUEST_ROWS: Final = 4_096
"""The most that a request may have."""
REQUEST_FILES: Final = 8
TRIAL_ROWS: Final = (1, 16, 256)
"""The sizes of the requests that show how many rows fit into one."""
OUTPUT_BYTES_MAX: Final = 128 * 1024 * 1024
"""For the JSON of all outputs, which are in memory together."""
SEE_DOCS: Final = "see `idunno docs expected-outputs`"


class Expectation:
    """The check of a version against a table. `report` gets the details."""

    def __init__(self, table: ExpectedTable, encode: Encode, report: Callable[[str], None]) -> None:
        self.table, self._encode, self._report = table, encode, report

    async def check(self, gate: Gate) -> str:
        """Raises ModelFailed, TooLarge, OSError, and InvalidArgument if the table does not fit."""
        table, signature = self.table, gate.signature
        if signature is None:
            raise gate.refusal("it has no signature, so its outputs cannot be compared")
        if table.note:
            self._report(f"{table.name}: {table.note}")
        try:
            outcome = await _Run(gate, signature, table, self._encode).best_outcome()
        except InvalidArgument as error:
            raise InvalidArgument(
                f"{gate.name} is refused, because it cannot be checked with {table.name}: {error}; {SEE_DOCS}"
            ) from None
        count, columns, tolerance = len(table.rows), outcome.columns_in_words(), outcome.tolerance_in_words()
        self._report(columns)
        if not outcome.differing:
            return f"reproduces {count:,} of {count:,} rows of {table.name}: {tolerance}"
        self._report(outcome.differences_in_words())
        raise gate.refusal(
            f"{len(outcome.differing):,} of {count:,} rows of {table.name} differ, first "
            f"{outcome.row_in_words(outcome.differing[0])}; it must give {tolerance}; {SEE_DOCS}"
        )


class _Run:
    """One check, on the worker that waits at the gate."""

    def __init__(self, gate: Gate, signature: Signature, table: ExpectedTable, encode: Encode) -> None:
        self._gate, self._signature, self._table, self._encode = gate, signature, table, encode
        self._rows = range(len(table.rows))

    async def best_outcome(self) -> Outcome:
        """That of the first inputs that the model takes, unless others cover it and fit better."""
        best: Outcome | None = None
        errors = list[Exception]()
        for inputs in possible_inputs(self._table, self._signature):
            try:
                outcome = await self._outcome(inputs)
            except (InvalidArgument, ModelFailed) as error:
                if isinstance(error, MissingOutput) and best is None:  # it must not pass for an input
                    raise
                errors.append(error)
                continue
            if best is None or (outcome.covers(best) and len(outcome.differing) < len(best.differing)):
                best = outcome
            if not best.differing:
                break
        if best is None:
            raise errors[0]
        return best

    async def _outcome(self, inputs: Inputs) -> Outcome:
        size = await self._request_rows(inputs)
        values = await self._outputs(inputs, size)
        served = await self._gate.compute(ServedOutputs, values, self._signature)
        if not column_spec(self._signature).names:
            # A column named like an output is no input if the model answers alike without it.
            unsure = [name for name in inputs.columns if served.has(name) or may_be_output(name)]
            for names in (unsure, *([name] for name in unsure)):
                fewer = inputs.without(names)
                if fewer.columns and fewer != inputs and await self._gives(fewer, size, values):
                    inputs = fewer
        spare = [name for name in self._table.columns if name not in inputs.columns]
        return Outcome(self._table, inputs.columns, await self._gate.compute(comparisons, self._table, spare, served))

    async def _gives(self, inputs: Inputs, size: int, values: list[Any]) -> bool:
        try:
            return await self._outputs(inputs, size) == values
        except ModelFailed:
            return False

    async def _request_rows(self, inputs: Inputs) -> int:
        """How many rows a request gets. As many as possible, because the type of a column may
        depend on all its cells, and an output on the other rows."""
        if self._signature.stepwise:
            return 1
        size = most = min(len(self._rows), REQUEST_FILES if inputs.are_files else REQUEST_ROWS)
        for count in TRIAL_ROWS:
            if count >= size:
                break
            began_s = time.monotonic()
            answer = await self._answer(inputs, range(count))
            share = max((time.monotonic() - began_s) / (STEP_S / 3), len(answer.outputs) / STEP_BYTES_MAX)
            size = max(1, min(most, int(count / share)))
            if size == most:
                break
        return size

    async def _outputs(self, inputs: Inputs, size: int) -> list[Any]:
        values, total_bytes, gate, name = list[Any](), 0, self._gate, self._table.name
        while rows := self._rows[len(values) : len(values) + size]:
            answer = await self._answer(inputs, rows)
            if answer.is_too_large and len(rows) > 1:
                size = len(rows) // 2
                continue
            if answer.is_too_large:
                raise TooLarge(
                    f"{gate.name} is refused, because row {rows[0]} of {name} cannot be compared: on this worker, a row "
                    f"may have {gate.request_bytes_max:,} bytes, and its output {STEP_BYTES_MAX:,}"
                )
            if answer.error:
                raise gate.refusal(
                    f"it fails on rows {rows[0]} to {rows[-1]} of {name}, with the inputs {some_of(inputs.columns)}: "
                    f"{answer.error}"
                )
            if (total_bytes := total_bytes + len(answer.outputs)) > OUTPUT_BYTES_MAX:
                raise TooLarge(f"{gate.name} is refused, because its outputs are large: give at most {rows[0]:,} rows")
            some = msgspec.json.Decoder().decode_lines(answer.outputs)
            if len(some) != len(rows):
                raise gate.refusal(f"it gives {len(some):,} outputs for {len(rows):,} rows, which cannot be compared")
            values += some
        return values

    async def _answer(self, inputs: Inputs, rows: range) -> ExampleAnswer:
        request = await self._gate.compute(request_of, self._table, inputs, rows, self._signature, self._encode)
        return await self._gate.answer(*request)
