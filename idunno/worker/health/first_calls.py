"""Calls the versions that a node has loaded for its proofs (proofs.py).

Rule 1: a version gets its health path, its example or a synthetic row. Without any, it gets rows
        that it has answered, which other nodes have in memory.
Rule 2: a failed call is a problem, but ends no process: only the example may be outdated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from idunno.base.errors import IdunnoError, ModelFailed
from idunno.coordinator.state_machine.schema.records import ModelRecord, ports_of
from idunno.ipc.replay_page import Record
from idunno.models.signature import Signature, call_timeout_s
from idunno.scheduler.state.printed_lines import without_lines
from idunno.worker.core.model_memory import Key
from idunno.worker.hosting.loads import SetupFailure
from idunno.worker.processes.runner import Runner

RECORDS_MAX: Final = 3
UNCALLED_MS: Final = 3_600_000
"""How long the check names a version that was not called: longer than a rolling upgrade."""

type RecordsOf = Callable[[ModelRecord], Awaitable[list[Record]]]


class FirstCalls:
    """The outcomes of the calls since this node's start."""

    def __init__(self, records_of: RecordsOf) -> None:
        self._records_of = records_of
        self.failures: dict[Key, SetupFailure] = {}
        self._uncalled_ms: dict[Key, int] = {}

    def uncalled(self) -> list[Key]:
        self._uncalled_ms = {key: at for key, at in self._uncalled_ms.items() if _now_ms() < at + UNCALLED_MS}
        return list(self._uncalled_ms)

    def skip(self, key: Key) -> None:
        """The version has no process to call. An earlier failure stays."""
        if key in self.failures:
            self.failures[key] = self.failures[key]._replace(last_ms=_now_ms())
        else:
            self._uncalled_ms[key] = _now_ms()

    async def call(self, record: ModelRecord, runner: Runner, signature: Signature | None) -> None:
        key, timeout_s = (record.model, record.version), call_timeout_s(signature)
        if record.configured.has_volume:  # the call might write to it
            self.failures.pop(key, None)
            self.skip(key)
            return
        self._uncalled_ms.pop(key, None)
        try:
            is_called = await _self_test(runner, signature)
            if not is_called and runner.alive and _may_replay(record, signature):
                is_called = await self._replay(record, runner, timeout_s)
        except IdunnoError as error:
            since_ms = self.failures[key].since_ms if key in self.failures else _now_ms()
            self.failures[key] = SetupFailure(without_lines(str(error)), since_ms, _now_ms())
            return
        self.failures.pop(key, None)
        if not is_called:
            self.skip(key)

    async def _replay(self, record: ModelRecord, runner: Runner, timeout_s: float) -> bool:
        """False: no node has rows. Raises ModelFailed, with a text that quotes none."""
        samples = [one for one in await self._records_of(record) if one.rows][:RECORDS_MAX]
        for sample in samples:
            try:
                replayed = await runner.replay(sample.content, timeout_s=timeout_s)
            except IdunnoError:
                break
            if sum(replayed.errors.values()) < sample.rows:
                return True
        if samples:
            raise ModelFailed(f"it fails rows that it has answered before; see `idunno logs --model {record.model}`")
        return False


async def _self_test(runner: Runner, signature: Signature | None) -> bool:
    """A synthetic row that it has never answered may end a sound model's process."""
    try:
        return await runner.self_test(timeout_s=call_timeout_s(signature))
    except IdunnoError:
        if runner.alive or (signature is not None and (signature.answers_synthetic or signature.example)):
            raise
        return False


def _may_replay(record: ModelRecord, signature: Signature | None) -> bool:
    """Rows must have no effects, and end soon."""
    if signature is None or signature.stepwise:
        return False
    return signature.declares_rows or not ports_of(record)


def _now_ms() -> int:
    return int(asyncio.get_running_loop().time() * 1000)
