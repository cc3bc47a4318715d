"""Runs a table's rows through a new version, and compares its outputs (decision 27)."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from idunno.base.errors import InvalidArgument, ModelFailed, TooLarge
from idunno.base.text import some_of
from idunno.features.expect.client import variations
from idunno.features.expect.client.inputs import Inputs, possible_inputs, request_of
from idunno.features.expect.client.names import is_id, may_be_output
from idunno.features.expect.client.outcome import Outcome
from idunno.features.expect.client.outputs import ServedOutputs
from idunno.features.expect.client.pairing import UnpairedColumn, comparisons, has_type_of, named_like
from idunno.features.expect.client.table import ExpectedTable
from idunno.features.expect.client.values import Place, changed_places
from idunno.features.notebook.client.gate import Encode, Gate
from idunno.inputs.common.column_matching import column_spec
from idunno.inputs.common.fields import as_spelled_in, fields_of
from idunno.models.batching import how_to_declare
from idunno.models.signature import Signature, takes_raw
from idunno.scheduler.api.example_check import STEP_BYTES_MAX, STEP_S, ExampleAnswer

REQUEST_ROWS: Final = 4_096
"""The most that a request may have."""
REQUEST_FILES: Final = 8
TRIAL_ROWS: Final = (1, 16, 256)
"""The sizes of the requests that show how many rows fit into one."""
OUTPUT_BYTES_MAX: Final = 128 * 1024 * 1024
"""For the JSON of all outputs, which are in memory together."""
EXTRA_S: Final = 10.0
"""For sending rows alone, and again for finding unused columns. A user waits for the deploy."""
ALONE_ROWS_MIN: Final = 8
SEE_DOCS: Final = "see `idunno docs expected-outputs`"


class _Way(NamedTuple):
    """How rows were sent, in the words of a refusal."""

    when: str = ""
    advice: str = ""


_AS_GIVEN: Final = _Way()
_ALONE: Final = _Way(
    " when sent alone",
    "; a request of one row would be wrong: use the categories and statistics of the training, not those of the "
    f"batch, or, if rows are meant to affect each other, {how_to_declare('request')}",
)
_BACKWARDS: Final = _Way(
    " when the rows are in another order",
    "; return the outputs in the order of the rows, which sorting, grouping and merging may change",
)
_REORDERED: Final = _Way(
    " when the keys are in another order",
    "; select columns by name, or list those of a DataFrame as `columns` in model.toml",
)


class _Trial(NamedTuple):
    """The model's outputs for one choice of input columns."""

    inputs: Inputs
    request_rows: int
    values: list[Any]
    outcome: Outcome

    def is_better_than(self, other: _Trial) -> bool:
        return self.outcome.covers(other.outcome) and len(self.outcome.differing) < len(other.outcome.differing)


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
        run = _Run(gate, signature, table, self._encode)
        try:
            trial = await run.best_trial()
            self._report(trial.outcome.columns_in_words())
            self._refuse_differences(gate, trial.outcome)
            if suspects := await run.suspect_inputs(trial):
                self._report(
                    f"warning: {table.name}: {some_of(suspects)} went to the model, but may be expected of it: to "
                    f"compare a column, give it its output's name ({some_of([one.name for one in trial.outcome.unchecked])})"
                )
            if not signature.stepwise:  # its rows were alone already, and each may take minutes
                await self._try_to_refute(gate, signature, trial)
        except InvalidArgument as error:
            raise InvalidArgument(
                f"{gate.name} is refused, because it cannot be checked with {table.name}: {error}; {SEE_DOCS}"
            ) from None
        count = len(table.rows)
        return f"reproduces {count:,} of {count:,} rows of {table.name}: {trial.outcome.tolerance_in_words()}"

    async def _try_to_refute(self, gate: Gate, signature: Signature, trial: _Trial) -> None:
        """Send the rows again as clients do. Raises what `check` raises."""
        table = await gate.compute(variations.as_json, self.table, trial.inputs, signature)
        inputs, count, done = trial.inputs, trial.request_rows, []

        async def compare(rows: Sequence[int], changed: ExpectedTable, inputs: Inputs, way: _Way) -> None:
            """`changed` has these rows of the table, for one request."""
            outputs = await _Run(gate, signature, changed, self._encode, way).outputs(inputs, range(count), count)
            await self._compare_again(gate, signature, trial, dict(zip(rows, outputs, strict=True)), way)

        # Without that declaration, code may mix rows by mistake, as `get_dummies` does.
        if signature.batching.is_specified and signature.batching.rows_interact:
            done.append("no row was sent alone, since model.toml says that rows belong together")
        else:
            alone = await _Run(gate, signature, table, self._encode, _ALONE).outputs_alone(inputs)
            await self._compare_again(gate, signature, trial, alone, _ALONE)
            backwards = range(count)[::-1]
            await compare(backwards, table.with_rows(backwards), inputs, _BACKWARDS)
            done.append(f"{len(alone):,} of its rows also agree when sent alone")

        if not variations.is_positional(inputs, signature):
            orders = await gate.compute(variations.other_key_orders, table.with_rows(range(count)), inputs, signature)
            for reordered in orders:
                await compare(range(count), *reordered, _REORDERED)
            done += ["the order of the keys does not matter"] if orders else []
        elif len(inputs.columns) > 1:
            done.append("the model takes its columns by position, so clients must keep their order")
        self._report(f"{table.name}: {'; '.join(done)}")

    async def _compare_again(
        self, gate: Gate, signature: Signature, trial: _Trial, outputs: dict[int, Any], way: _Way
    ) -> None:
        """Refuse the version unless these outputs, by row, agree with the trial's columns."""
        values = [outputs.get(row, value) for row, value in enumerate(trial.values)]
        if values == trial.values:
            return
        with suppress(InvalidArgument):  # then no column can be paired
            outcome = await gate.compute(_outcome, self.table, trial.inputs, values, signature)
            if outcome.pairs == trial.outcome.pairs:
                self._refuse_differences(gate, outcome, way)
                return
        row = next(row for row, value in outputs.items() if value != trial.values[row])
        raise gate.refusal(
            f"its outputs for {self.table.name} have other fields or types{way.when}, first in row {row}{way.advice}; "
            f"{SEE_DOCS}"
        )

    def _refuse_differences(self, gate: Gate, outcome: Outcome, way: _Way = _AS_GIVEN) -> None:
        if not outcome.differing:
            return
        self._report(outcome.differences_in_words())
        raise gate.refusal(
            f"{len(outcome.differing):,} of {len(self.table.rows):,} rows of {self.table.name} differ{way.when}, first "
            f"{outcome.row_in_words(outcome.differing[0])}; it must give {outcome.tolerance_in_words()}{way.advice}; "
            f"{SEE_DOCS}"
        )


def _outcome(table: ExpectedTable, inputs: Inputs, values: list[Any], signature: Signature) -> Outcome:
    """Raises InvalidArgument."""
    served = ServedOutputs(values, signature)
    compared = comparisons(table, [name for name in table.columns if name not in inputs.columns], served)
    return Outcome(table, inputs.columns, compared, served.other_than([one.output for one in compared]))


class _Run:
    """The requests for one table, to the worker that waits at the gate."""

    def __init__(
        self, gate: Gate, signature: Signature, table: ExpectedTable, encode: Encode, way: _Way = _AS_GIVEN
    ) -> None:
        self._gate, self._signature, self._table, self._encode = gate, signature, table, encode
        self._rows, self._way = range(len(table.rows)), way
        self._volatile: set[Place] | None = None  # the outputs that change by themselves, such as a request's id

    async def best_trial(self) -> _Trial:
        """That of the first inputs that the model takes, unless others cover it and fit better."""
        best: _Trial | None = None
        errors = list[Exception]()
        for inputs in possible_inputs(self._table, self._signature):
            try:
                trial = await self._trial(inputs)
            except (InvalidArgument, ModelFailed) as error:
                if isinstance(error, UnpairedColumn) and best is None:  # it must not pass for an input
                    raise
                errors.append(error)
                continue
            if best is None or trial.is_better_than(best):
                best = trial
            if not best.outcome.differing:
                break
        if best is None:
            raise errors[0]
        return best

    async def _trial(self, inputs: Inputs) -> _Trial:
        size = await self._request_rows(inputs)
        values = await self.outputs(inputs, self._rows, size)
        if not column_spec(self._signature).names:
            # A column named like an output is no input if the model answers alike without it.
            unsure = await self._gate.compute(self._named_like_outputs, inputs, values)
            for names in (unsure, *([name] for name in unsure)):
                if await self._are_unused(names, inputs, size, values):
                    inputs = inputs.without(names)
        outcome = await self._gate.compute(_outcome, self._table, inputs, values, self._signature)
        return _Trial(inputs, size, values, outcome)

    def _named_like_outputs(self, inputs: Inputs, values: list[Any]) -> list[str]:
        served = ServedOutputs(values, self._signature)
        return [
            name
            for name in inputs.columns
            if served.has(name) or may_be_output(name) or named_like(self._table, name, served.fields)
        ]

    async def suspect_inputs(self, trial: _Trial) -> list[str]:
        """The inputs that may hold an unchecked output: they have its type, and either a similar
        name or no effect. Outputs are usually the last columns, so those are tried first."""
        if column_spec(self._signature).names or not takes_raw(self._signature):
            return []
        suspects, deadline_s = [], time.monotonic() + EXTRA_S
        fields = fields_of(as_spelled_in(trial.inputs.columns, self._signature))
        unchecked = [one for one in trial.outcome.unchecked if one.name not in trial.inputs.columns]  # no echoes
        for name in reversed(trial.inputs.columns):
            if time.monotonic() > deadline_s:
                break
            cells = self._table.cells(name)
            if is_id(name) or name in fields or not any(has_type_of(cells, one) for one in unchecked):
                continue
            is_similar = bool(named_like(self._table, name, unchecked))
            if is_similar or await self._are_unused([name], trial.inputs, trial.request_rows, trial.values):
                suspects.append(name)
        return suspects

    async def _are_unused(self, names: list[str], inputs: Inputs, size: int, values: list[Any]) -> bool:
        """Whether the model, which gave `values`, answers alike without these columns."""
        fewer = inputs.without(names)
        if not fewer.columns or fewer == inputs:
            return False
        try:
            changed = changed_places(values, await self.outputs(fewer, self._rows, size))
        except ModelFailed:
            return False
        if not changed:
            return True
        if self._volatile is None:
            self._volatile = changed_places(values, await self.outputs(inputs, self._rows, size))
        return changed <= self._volatile

    async def outputs_alone(self, inputs: Inputs) -> dict[int, Any]:
        """By row: its output in a request of its own, for as many as there is time."""
        rows = await self._gate.compute(variations.rows_to_send_alone, self._table, inputs)
        found, deadline_s = dict[int, Any](), time.monotonic() + EXTRA_S
        for row in rows:
            (found[row],) = await self.outputs(inputs, range(row, row + 1), 1)
            if len(found) >= ALONE_ROWS_MIN and time.monotonic() > deadline_s:
                break
        return found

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

    async def outputs(self, inputs: Inputs, wanted: range, size: int) -> list[Any]:
        """Those of the `wanted` rows, in requests of up to `size`."""
        values, total_bytes, gate, name = list[Any](), 0, self._gate, self._table.name
        while rows := wanted[len(values) : len(values) + size]:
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
                which = f"rows {rows[0]} to {rows[-1]}" if len(rows) > 1 else f"row {rows[0]}"
                raise gate.refusal(
                    f"it fails on {which} of {name}{self._way.when}, with the inputs {some_of(inputs.columns)}: "
                    f"{answer.error}{self._way.advice}"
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
