# The process of one stream. Its node writes an Assignment to its standard input with each
# confirmation of the claim, and reads its Progress from standard output.
#
# Rule 1: the pump blocks, so it has a thread. The main thread's event loop has the node.
# Rule 2: when standard input closes, the batch gets STOP_S to end, which saves its duplicates.
# Rule 3: without a lease, the brokers are closed, since another node may have the stream.
# Rule 4: only our own texts are reported. Those of other exceptions may hold secrets.
from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Sequence
from concurrent import futures
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final, NoReturn

import msgspec
from msgspec.structs import replace

from idunno.base.errors import IdunnoError, InvalidArgument, Unavailable
from idunno.client.api import Cluster, connect_async
from idunno.features.streams.api import PREDICT_EACH, Assignment, Input, Outcome, PredictEach, Progress
from idunno.features.streams.core.addresses import parse
from idunno.features.streams.main.pump import Pump
from idunno.models.timeouts import TIMEOUT_MAX_S
from idunno.plugins.connectors.registry import connector_for
from idunno.wire.calls import receive_all, send_all

REPORT_S: Final = 0.5
STOP_S: Final = 4.0
AGAIN_S: Final = 2.0
CALL_S: Final = 2 * TIMEOUT_MAX_S
"""Longer than any request. Each has a timeout of its own in the gateway."""
PROBLEM_CHARACTERS_MAX: Final = 1_000
_decode: Final = msgspec.msgpack.Decoder(list[Outcome]).decode


class Stopped(Exception):
    pass


class LeaseLost(Exception):
    pass


class Process:
    """Implements pump.Host."""

    def __init__(self, cluster: Cluster, assignment: Assignment) -> None:
        self._cluster, self._loop = cluster, asyncio.get_running_loop()
        self.assignment, self.progress, self.stopping = assignment, Progress(), threading.Event()

    def now(self) -> float:
        return time.monotonic()

    def pause(self, seconds: float) -> None:
        if self.stopping.wait(seconds):
            raise Stopped
        self.check_lease()

    def check_lease(self) -> None:
        if self.now() >= self.assignment.until_s:
            raise LeaseLost

    def predict(self, inputs: Sequence[Input]) -> futures.Future[list[Outcome]]:
        return asyncio.run_coroutine_threadsafe(self._predict(msgspec.msgpack.encode(inputs)), self._loop)

    async def _predict(self, data: bytes) -> list[Outcome]:
        spec = self.assignment.spec
        request = PredictEach(spec.model, spec.name, self.assignment.owners)
        async with self._cluster.session.open(PREDICT_EACH, request, timeout_s=CALL_S) as call:
            await send_all(call.send, data)
            await call.end()
            return _decode(await receive_all(call))

    def run(self) -> None:
        """Pump until the process must end."""
        while not self.stopping.is_set():
            try:
                self._pump()
            except Stopped:
                return
            except LeaseLost:
                self._report("its node cannot confirm that it has the stream: see `idunno status`", is_local=False)
            except IdunnoError as error:
                self._report(str(error), is_local=isinstance(error, (Unavailable, InvalidArgument)))
            self.stopping.wait(AGAIN_S)

    def _pump(self) -> None:
        self.check_lease()
        spec, attempt = self.assignment.spec, self.assignment.attempt
        with ExitStack() as opened:
            target = opened.enter_context(closing(connector_for(spec.target).producer(spec.target)))
            try:
                dead_letters = connector_for(spec.dead_letters).producer(spec.dead_letters)
            except IdunnoError as error:  # most users have never named this topic
                raise type(error)(f"{error}; this is the topic for bad messages, which --dead-letters sets") from error
            opened.callback(dead_letters.close)
            source = opened.enter_context(closing(connector_for(spec.source).consumer(spec, attempt)))
            pump = Pump(spec, parse(spec.source).name, self, source, target, dead_letters)
            while not self.stopping.is_set():
                pump.step()

    def _report(self, problem: str, *, is_local: bool) -> None:
        self.progress = replace(self.progress, problem=problem, is_local=is_local, is_of_model=False, lag=None)


def _print(progress: Progress) -> None:
    line = msgspec.json.encode(replace(progress, problem=progress.problem[:PROBLEM_CHARACTERS_MAX]))
    with suppress(BrokenPipeError):  # the node has ended, so standard input is closed too
        os.write(1, line + b"\n")


class _Warnings(logging.Handler):
    """Passes them to the node, which discards standard error."""

    def __init__(self, process: Process) -> None:
        super().__init__(logging.WARNING)
        self._process = process

    def emit(self, record: logging.LogRecord) -> None:
        _print(replace(self._process.progress, warning=record.getMessage()[:PROBLEM_CHARACTERS_MAX]))


def _follow_node(process: Process) -> None:
    for line in sys.stdin.buffer:
        process.assignment = msgspec.json.decode(line, type=Assignment)
    process.stopping.set()
    time.sleep(STOP_S)
    os._exit(0)


async def run(node: Path) -> NoReturn:
    assignment = msgspec.json.decode(sys.stdin.buffer.readline(), type=Assignment)
    process = Process(await connect_async(node), assignment)
    logging.getLogger("idunno.kafka").addHandler(_Warnings(process))
    threading.Thread(target=_follow_node, args=[process], daemon=True).start()
    pumping = asyncio.ensure_future(asyncio.to_thread(process.run))
    while not pumping.done():
        await asyncio.wait([pumping], timeout=REPORT_S)
        _print(process.progress)
    if (error := pumping.exception()) is not None:
        place = traceback.extract_tb(error.__traceback__)[-1]
        problem = f"its process crashed with {type(error).__name__} in {Path(place.filename).name}:{place.lineno}"
        _print(replace(process.progress, problem=problem, is_local=True))
    os._exit(error is not None)  # a thread still reads standard input
