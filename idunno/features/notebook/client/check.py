"""Compares a new version's answers with those of the object that it was made of (decision 27)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import msgspec
import numpy as np

from idunno.base.errors import InvalidArgument, TooLarge
from idunno.base.text import some_of
from idunno.features.notebook.client.example import as_json, dense, row_count, rows_of
from idunno.features.notebook.client.fitted import PIECE_ROWS, FittedObject
from idunno.features.notebook.client.gate import Encode, Gate
from idunno.models.options import Options
from idunno.models.signature import Signature
from idunno.scheduler.api.example_check import (
    OF_LARGEST,
    RELATIVE,
    STEP_BYTES_MAX,
    TOLERANCE,
)

ROWS_ALONE: Final = 8


class ExampleComparison:
    """The check of a version against the object that it was made of."""

    def __init__(self, fitted: FittedObject, encode: Encode) -> None:
        self._fitted, self._encode = fitted, encode
        self._largest: dict[str, float] = {}

    async def check(self, gate: Gate) -> str:
        """Raises ModelFailed, TooLarge."""
        rows = range(row_count(self._fitted.example))
        for first in rows[::PIECE_ROWS]:
            await self._compare(gate, rows[first : first + PIECE_ROWS], is_json=False)
        await self._compare(gate, rows[:PIECE_ROWS], is_json=True)
        for row in rows[:: math.ceil(len(rows) / ROWS_ALONE)]:
            with suppress(InvalidArgument):  # the object itself needs several rows
                await self._compare(gate, rows[row : row + 1], is_json=True)
        return (
            f"answers the {len(rows):,} rows of the example as the object does: the same labels, and numbers within "
            f"{TOLERANCE}"
        )

    async def _compare(self, gate: Gate, rows: range, *, is_json: bool) -> None:
        expected = await gate.compute(self._fitted.answers, rows)
        answer = await gate.answer(*await asyncio.to_thread(self._request, rows, gate.signature, is_json=is_json))
        if answer.is_too_large:
            if len(rows) == 1:
                raise TooLarge(f"row {rows[0]} of the example or its output exceeds {STEP_BYTES_MAX:,} bytes: omit it")
            await self._compare(gate, rows[: len(rows) // 2], is_json=is_json)
            await self._compare(gate, rows[len(rows) // 2 :], is_json=is_json)
            return
        if answer.error:
            why = f"it fails on the example's rows {rows[0]} to {rows[-1]}: {answer.error}"
        else:
            why = await asyncio.to_thread(self._difference, rows, expected, answer.outputs)
        if why:
            steps = some_of(self._fitted.code) if self._fitted.code else "a step"
            cause = "types that JSON lacks" if is_json else "chance, the time, other rows, or this machine"
            hint = f"see whether {steps} may depend on {cause}"
            raise gate.refusal(f"{why}; {hint}")

    def _request(self, rows: range, signature: Signature | None, *, is_json: bool) -> tuple[bytes, str]:
        data = dense(rows_of(self._fitted.example, rows))
        return (as_json(data), "json") if is_json else self._encode(data, signature, Options())

    def _difference(self, rows: range, expected: dict[str, Any], lines: bytes) -> str:
        outputs = msgspec.json.Decoder().decode_lines(lines)
        for name, array in expected.items():
            method = self._fitted.methods[name]
            if array.size == 1:
                array = array.reshape(1)
            if not len(rows) == len(outputs) == len(array):
                return f"{len(rows)} rows get {len(outputs)} outputs in the cluster, and {len(array)} here"
            if array.dtype.kind == "f":
                self._largest[name] = float(abs(array[np.isfinite(array)]).max(initial=self._largest.get(name, 0)))
            is_label = method == "predict" and self._fitted.has_labels
            margin = None if is_label else OF_LARGEST * self._largest.get(name, 0)
            for row, own, output in zip(rows, array.reshape(len(rows), -1).tolist(), outputs, strict=True):
                served = list(_cells(output.get(name) if name and isinstance(output, dict) else output))
                if why := difference(own, served, margin):
                    return f"for row {row} of the example, {method} gives {why}"
        return ""


def difference(own: list[Any], served: list[Any], margin: float | None) -> str:
    """How the values of one row differ; "" if they do not. `margin`: the absolute tolerance, or
    None for labels."""
    if len(own) != len(served):
        return f"{len(served)} values in the cluster, but {len(own)} here"
    for at, (here, there) in enumerate(zip(own, served, strict=True)):
        if not _equal(here, there, margin):
            where = f" as value {at}" if len(own) > 1 else ""
            limit = f" (the tolerance is {TOLERANCE})" if margin is not None and isinstance(here, float) else ""
            return f"{there!r:.80}{where} in the cluster, but {here!r:.80} here{limit}"
    return ""


def _equal(here: Any, there: Any, margin: float | None) -> bool:
    if type(here).__name__ in ("NAType", "NaTType") or (isinstance(here, float) and not math.isfinite(here)):
        return there is None  # as JSON has them
    if margin is not None and isinstance(here, float) and isinstance(there, int | float):
        return math.isclose(here, there, rel_tol=RELATIVE, abs_tol=margin)
    return bool((here.isoformat() if hasattr(here, "isoformat") else here) == there)


def _cells(output: Any) -> Iterator[Any]:
    if isinstance(output, list | dict):
        for part in output.values() if isinstance(output, dict) else output:
            yield from _cells(part)
    else:
        yield output
