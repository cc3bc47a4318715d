"""Compares a new version's answers with those of the object that it was made of (decision 68)."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from typing import Any, Final, TypeAlias

import msgspec
import numpy as np
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded, IdunnoError, InvalidArgument, ModelFailed, TooLarge
from idunno.base.text import some_of
from idunno.client.connection.base import POLL_PAUSE_S, Base, Deadline
from idunno.features.notebook.api import CHECK_EXAMPLE, STEP_BYTES_MAX, STEP_S, ExampleAnswer, ExampleStep
from idunno.features.notebook.client.example import as_json, dense, row_count, rows_of
from idunno.features.notebook.client.fitted import PIECE_ROWS, FittedObject
from idunno.models.options import Options
from idunno.models.signature import Signature
from idunno.scheduler.api.calls import ModelInfo

RELATIVE: Final = 1e-4
"""What another order of float32 operations may change."""
OF_LARGEST: Final = 1e-6
"""Of an output's largest value: a sum near zero has the rounding errors of its terms."""
ROWS_ALONE: Final = 8
REFUSE_S: Final = 2.0
TOLERANCE: Final = "0.01 %, or a millionth of the largest output"

Encode: TypeAlias = Callable[[Any, Signature | None, Options], tuple[bytes, str]]


class _WorkerGone(Exception):
    """Another worker will ask for the check."""


class ExampleComparison:
    """`encode`: makes a request's file of rows, as `predict` does."""

    def __init__(self, client: Base, fitted: FittedObject, encode: Encode, told: Callable[[str], None]) -> None:
        self._client, self._fitted, self._encode, self._told = client, fitted, encode, told
        self._signature: Signature | None = None
        self._largest: dict[str, float] = {}
        self._has_passed = False
        self._refusal: Exception | None = None

    async def during(self, deploy: Coroutine[Any, Any, ModelInfo], info: ModelInfo, deadline: Deadline) -> ModelInfo:
        """Answer the workers until the deploy has ended. Raises what it raises, or ModelFailed."""
        self._step = ExampleStep(info.model, info.version)
        self._deadline = deadline
        deploying, checking = asyncio.create_task(deploy), asyncio.create_task(self._serve_workers())
        try:
            await asyncio.wait([deploying, checking], return_when=asyncio.FIRST_COMPLETED)
            if self._refusal is not None:
                await asyncio.wait([deploying], timeout=REFUSE_S)  # so that the caller finds it failed
                raise self._refusal
            if not deploying.done():
                checking.result()
            info = deploying.result()
        except DeadlineExceeded as error:
            if self._has_passed:
                raise
            raise DeadlineExceeded(
                f"{self._step.model} version {self._step.version} was not checked on its example within "
                f"{self._deadline.total_s:g} s, so it will not serve: deploy it again, with a longer timeout"
            ) from error
        finally:
            deploying.cancel()
            checking.cancel()
            await asyncio.gather(deploying, checking, return_exceptions=True)
        self._told(
            f"version {info.version} answers the {row_count(self._fitted.example):,} rows of the example as the object "
            f"does: the same labels, and numbers within {TOLERANCE}"
        )
        return info

    async def _serve_workers(self) -> None:
        while True:
            with suppress(_WorkerGone):
                waiting = await self._send(node="")
                self._step, self._signature = replace(self._step, node=waiting.node), waiting.signature
                if not self._has_passed:  # after an election, a second worker may wait
                    await self._compare_or_refuse()
                    self._has_passed = True
                await self._send(passed=True)
            await asyncio.sleep(POLL_PAUSE_S)

    async def _send(self, **fields: Any) -> ExampleAnswer:
        answer = await self._client._call(CHECK_EXAMPLE, replace(self._step, **fields), self._deadline)
        if not answer.node:
            raise _WorkerGone
        return answer

    async def _compare_or_refuse(self) -> None:
        try:
            await self._compare_all()
        except _WorkerGone:
            raise
        except BaseException as error:
            self._refusal = error if isinstance(error, Exception) else None
            with suppress(IdunnoError):  # the worker takes silence for a refusal too
                await self._client.session.call(CHECK_EXAMPLE, replace(self._step, passed=False), timeout_s=REFUSE_S)
            raise

    async def _compare_all(self) -> None:
        rows = range(row_count(self._fitted.example))
        for first in rows[::PIECE_ROWS]:
            await self._compare(rows[first : first + PIECE_ROWS], is_json=False)
            self._deadline.renew_default()
        await self._compare(rows[:PIECE_ROWS], is_json=True)
        for row in rows[:: math.ceil(len(rows) / ROWS_ALONE)]:
            with suppress(InvalidArgument):  # the object itself needs several rows
                await self._compare(rows[row : row + 1], is_json=True)

    async def _compare(self, rows: range, *, is_json: bool) -> None:
        expected = await asyncio.to_thread(self._fitted.answers, rows)
        content, kind = await asyncio.to_thread(self._request, rows, is_json=is_json)
        answer = None if len(content) > STEP_BYTES_MAX else await self._send(rows=content, kind=kind, wait_s=STEP_S)
        if answer is None or answer.is_too_large:
            if len(rows) == 1:
                raise TooLarge(f"row {rows[0]} of the example or its output exceeds {STEP_BYTES_MAX:,} bytes: omit it")
            await self._compare(rows[: len(rows) // 2], is_json=is_json)
            await self._compare(rows[len(rows) // 2 :], is_json=is_json)
            return
        if answer.error:
            why = f"it fails on the example's rows {rows[0]} to {rows[-1]}: {answer.error}"
        else:
            why = await asyncio.to_thread(self._difference, rows, expected, answer.outputs)
        if why:
            steps = some_of(self._fitted.code) if self._fitted.code else "a step"
            cause = "types that JSON lacks" if is_json else "chance, the time, other rows, or this machine"
            hint = f"see whether {steps} may depend on {cause}"
            raise ModelFailed(f"{self._step.model} version {self._step.version} is refused, because {why}; {hint}")

    def _request(self, rows: range, *, is_json: bool) -> tuple[bytes, str]:
        data = dense(rows_of(self._fitted.example, rows))
        return (as_json(data), "json") if is_json else self._encode(data, self._signature, Options())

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
