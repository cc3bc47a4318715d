# What stands for a model's child process: a declared cost instead of a
# computation.
#
# Rule 1: inputs are `.jsonl`, a query a line. The answer to a line is a function of the line alone
#         (`answer_to`), so that a checker can tell whether a query was answered, by whomever, with
#         its own answer.
# Rule 2: it reads and writes the machine's simulated disk, and takes the time that its `Cost` says.
from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import msgspec

from idunno.base.disk import Disk
from idunno.base.errors import ModelFailed
from idunno.base.latency import TimingTotal
from idunno.ipc.activity import Symptom
from idunno.ipc.control import (
    Continue,
    Count,
    Direct,
    Direction,
    FixOutputs,
    Inspect,
    Inspected,
    Load,
    Loaded,
    LogOpened,
    OpenLog,
    RowCount,
    Run,
    Sample,
    Sampled,
    TaskResult,
)
from idunno.jobs.datasets.pieces import GROUPED, Layout, Scoring, TextRange, Types
from idunno.models.signature import Signature
from idunno.worker.hosting.channels import ProcessChannels
from idunno.worker.processes.runner import ModelDied, NextTurn, ProcessRole
from tests.simulation.fakes.requests import SimChannel, answer_to

READ_MAX = 1 << 30
END_S = 0.02
"""For a process to exit."""
BROKEN, SIGNS = b"broken", b"signed "
"""How the weights of a model begin that cannot be loaded, and of one that signs its answers with
them."""
SLOWER = b"slower "
"""Weights of this and a number make a model whose rows take so many times as long."""


@dataclass(slots=True)
class Cost:
    start_s: float = 0.3
    load_s: float = 0.4
    query_s: float = 0.01
    request_s: float = 0.05
    """The longest time for a batch of online requests, or for a chunk."""
    noise: float = 0.2
    """Relative, of each task."""
    crash: float = 0.0
    """The chance that a task kills the process."""
    refuses: bool = False
    """Every task is refused at once, and the process lives on: a worker without enough memory."""


class SimRunner:
    """worker.runner.Runner."""

    def __init__(self, prefix: str, disk: Disk, cost: Cost, rng: random.Random, counts: Counter[str]) -> None:
        self._prefix, self._disk, self._cost, self._rng, self._counts = prefix, disk, cost, rng, counts
        self._alive = True
        self._signature: dict[str, str] = {}
        self._slowdown = 1

    @property
    def alive(self) -> bool:
        return self._alive

    memory_bytes = command_bytes = stored_bytes = 0
    cores_used = 0.0
    last_request_s = 0.0
    cpu_s = 0.0
    pid = 0
    has_long_work = False
    is_stopping = False
    exit_reason = "signal 9 (killed)"

    def note(self, line: str) -> None:
        pass

    def on_measured(self, other_bytes: int) -> None:
        """It has no files."""

    async def unsaved_files(self) -> list[str]:
        return []

    async def cpu_times(self):
        return {}

    async def prepare(self, runtime: str, threads: int) -> None:
        raise AssertionError("these models are never timed, so they have no spare of their own")

    async def load(self, request: Load, role: ProcessRole, *, timeout_s: float) -> Loaded:
        model, folder = role.model, request.folder
        await self._take(self._cost.load_s, timeout_s)
        files = await self._disk.list(self._path(folder))
        if not files:
            raise ModelFailed(f"model {model} has no files in {folder}")
        weights = await self._disk.read_all(f"{self._path(folder)}/{files[0].name}", bytes_max=READ_MAX)
        if weights.startswith(BROKEN):
            raise ModelFailed(f"model {model} cannot be read")
        if weights.startswith(SIGNS):
            self._signature = {"by": weights.decode()}
        if weights.startswith(SLOWER):
            self._slowdown = int(weights.removeprefix(SLOWER))
        return Loaded("line -> number")

    async def self_test(self, *, timeout_s: float) -> bool:
        return True

    def symptoms(self) -> list[Symptom]:
        return []

    async def settle(self, signature: Signature, *, timeout_s: float) -> Loaded:
        raise AssertionError("these models have no contract")

    async def inspect(self, request: Inspect, *, timeout_s: float) -> Inspected:
        """Of a whole file. Each line is a block."""
        await self._take(0.01, timeout_s)
        sizes = [len(line) + 1 for line in await self._lines(request.path)]
        return Inspected(Layout([1] * len(sizes), sizes, TextRange(0, 0, sum(sizes), 0)))

    async def open_log(self, request: OpenLog, out_path: str, *, timeout_s: float) -> LogOpened:
        raise AssertionError("these datasets are no Delta tables")

    async def sample(self, request: Sample | FixOutputs, *, timeout_s: float) -> Sampled:
        await self._take(0.05, timeout_s)
        return Sampled(Types(), int(self._cost.query_s * self._slowdown * 1e9), 80)

    async def direct(self, request: Direct | Continue, out_path: str, *, timeout_s: float) -> Direction:
        raise AssertionError("these models are in no application")

    async def count(self, request: Count, *, timeout_s: float) -> RowCount:
        await self._take(0.01, timeout_s)
        return RowCount(len(await self._lines(request.path, request.split)), request.rules)

    async def run(self, request: Run, *, timeout_s: float) -> TaskResult:
        return await self.run_in_turns(request, None, timeout_s=timeout_s)

    async def _score(self, rows: int, took_s: float, turn_s: float, next_turn: NextTurn, timeout_s: float) -> None:
        """Each turn is one chunk."""
        row_s = took_s / max(1, rows)
        while rows:
            count = min(rows, max(1, int(turn_s / row_s)))
            await self._take(count * row_s, timeout_s)
            self._counts[f"rows of cost {self._slowdown}"] += count
            rows, timeout_s = rows - count, timeout_s - count * row_s
            if rows:
                turn_s = await next_turn(count)

    def announce(self, upcoming: object) -> None:
        pass

    async def run_in_turns(self, request: Run, next_turn: NextTurn | None, *, timeout_s: float) -> TaskResult:
        first, split = request.first, request.split
        lines = (await self._lines(request.path, split))[first : request.last]
        if self._cost.refuses:
            self._counts["task refused"] += 1
            raise ModelFailed("Failed to allocate memory for requested buffer of size 3200000000")
        took_s = self._cost.query_s * self._slowdown * len(lines) * (1.0 + self._cost.noise * self._rng.random())
        if request.only_timed:  # the tries meet a busy machine, so jobs without a batch size are cut anew
            took_s *= 10
        if next_turn is None:
            await self._take(took_s, timeout_s)
        else:
            await self._score(len(lines), took_s, request.turn_s, next_turn, timeout_s)
        if self._cost.crash and self._rng.random() < self._cost.crash:
            self._counts["model crashed"] += 1
            self.die()
            raise ModelDied("model died: signal 9 (killed)", "signal 9 (killed)", killed=True)
        encode = msgspec.json.encode
        out = b"".join(
            encode({**_row_key(number, split), "output": answer_to(line), **self._signature}) + b"\n"
            for number, line in enumerate(lines, first)
        )
        file = await self._disk.open(self._path(request.out_path), create=True)
        await file.truncate(0)
        await file.write(0, [out])
        await file.close()
        timing = TimingTotal()
        timing.measure(int(took_s / max(1, len(lines)) * 1e6), len(lines))
        return TaskResult(len(lines), 0, len(out), timing.record())

    async def close(self) -> None:
        self.is_stopping = True
        self.die()

    async def close_when_done(self) -> None:
        await self.close()

    async def withdraw_if_idle(self, since_s: float) -> bool:
        return True

    def die(self) -> None:
        self._alive = False

    async def _lines(self, path: str, split: Scoring | None = None) -> list[bytes]:
        lines = (await self._disk.read_all(self._path(path), bytes_max=READ_MAX)).splitlines()
        if split is None or (span := split.piece.span) is None:
            return lines
        return lines[span.first - span.text.row : span.last - span.text.row]

    async def _take(self, seconds: float, timeout_s: float) -> None:
        try:
            await asyncio.sleep(min(seconds, timeout_s))
        except asyncio.CancelledError:
            self.die()  # who stops waiting has killed the process
            raise
        if seconds > timeout_s:
            self.die()
            raise ModelFailed(f"killed after {timeout_s:g} s")

    def _path(self, absolute: str) -> str:
        assert absolute.startswith(self._prefix), f"{absolute} is not below {self._prefix}"
        return absolute[len(self._prefix) :]


def _row_key(number: int, split: Scoring | None) -> dict[str, object]:
    if split is None:
        return {"query": number}
    piece = split.piece
    if piece.kind in GROUPED:
        return {"file": piece.files[number][0], "row": 0, "model_version": split.model_version}
    first = piece.span.first if piece.span else 0
    return {"file": piece.files[0][0], "row": first + number, "model_version": split.model_version}


class ServingRunner(SimRunner):
    """Also serves the gateway. Opens, withdraws and ends its channel as ChildRunner does."""

    def __init__(self, *args: Any, channel: SimChannel, channels: ProcessChannels) -> None:
        super().__init__(*args)
        self._channel: Any = channel
        self._channels = channels
        self._ended: Callable[[bool], None] = lambda was_useful: None

    @property
    def last_request_s(self) -> float:  # type: ignore[override]
        return float(self._channel.last_request_s)

    async def prepare(self, runtime: str, threads: int) -> None:
        raise AssertionError("these models are never timed, so they have no spare of their own")

    async def load(self, request: Load, role: ProcessRole, *, timeout_s: float) -> Loaded:
        self._ended = self.on_exit
        loaded = await super().load(request, role, timeout_s=timeout_s)
        if not self.alive:
            raise ModelDied("model died: signal 9 (killed)", "signal 9 (killed)", killed=True)
        self._channel.model, self._channel.version = role.model, role.version
        self._channels.opened(self._channel, None)
        return loaded

    async def close(self) -> None:
        self.is_stopping = True
        await self._channels.withdraw(self._channel)
        await asyncio.sleep(END_S)
        self.die()

    async def close_when_done(self) -> None:
        await self._channels.withdraw(self._channel, without_deadline=True)
        await self.close()

    async def withdraw_if_idle(self, since_s: float) -> bool:
        if self.last_request_s > since_s or not await self._channels.withdraw_if_idle(self._channel):
            return False
        if self.alive and self.last_request_s > since_s:
            self._channels.opened(self._channel, None)
            return False
        return True

    def die(self) -> None:
        if self.alive:
            super().die()
            self._channels.ended(self._channel)
            self._channel.close()
            asyncio.get_running_loop().call_soon(self._ended, self._channel.last_request_s > 0)
