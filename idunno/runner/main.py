# The process that holds one model. The agent starts it in a sandbox (sandbox/child/launcher.py).
#
# Rule 1: the process dies with the agent. A signal kills it when the agent's process ends, and it
#         also ends when its stdin does.
# Rule 2: stdin and stdout belong to the protocol. Whatever a model prints goes to stderr.
# Rule 3: the process runs at a lower priority than the node, leaves no core file, and has no
#         secrets in its environment.
# Rule 4: a request that fails gets one error, and the child lives on. If a failure kills the child,
#         the agent reports how it ended.
# Rule 5: the process reports to nobody but the agent: the telemetry of runtimes is off.
# Rule 6: this process is its own composition root. In this package, only the code that runs in it
#         reads the clock and the file system.
from __future__ import annotations

import gc
import os
import random
import select
import sys
import time
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from operator import attrgetter
from typing import Any, Final

import msgspec

from idunno.base.errors import Cancelled, DiskFailed, IdunnoError, InvalidArgument, ModelFailed
from idunno.base.latency import TimingTotal
from idunno.base.malloc import give_back_free_memory
from idunno.base.text import NOTE_CHARACTERS_MAX, one_line
from idunno.features.drift.runner import Sampler
from idunno.inputs.common.rows import HEAD_ROWS, Bad, Budget, Chunk, Reader, RowId
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.ipc import control
from idunno.ipc.activity import Activity
from idunno.ipc.chunk_size import ChunkSize
from idunno.ipc.control import (
    SOURCES_MAX,
    Count,
    Counted,
    Load,
    Loaded,
    Ran,
    Ready,
    Refused,
    Request,
    Response,
    Run,
    Settle,
    Stop,
)
from idunno.ipc.packets import Ended, Packets, inherited_socket
from idunno.ipc.sample_page import SamplePage
from idunno.models.kinds import import_object, kind
from idunno.models.signature import rules_of
from idunno.runner import merging
from idunno.runner.agent_pipe import AgentPipe
from idunno.runner.interface.model import Model, Rejected, RowOutput, Watcher, sample_indices
from idunno.runner.predictor.model import load_model
from idunno.runner.requests import RequestHandler
from idunno.runner.tally import Tally, has_no_errors
from idunno.runner.task_output import TaskOutput
from idunno.runner.time_slicer import TimeSlicer
from idunno.sandbox.child.launcher import PACKAGES

NICE: Final = 5
"""The node has priority: its heartbeats and the syncs of its log must not wait for a model."""
GC_THRESHOLD: Final = 200_000
"""Allocations between garbage collections. By default they take a quarter of the time."""
FREE_S: Final = 10.0
"""How long a process without work keeps the memory of its last calls for reuse."""
GIL_SWITCH_S: Final = 0.001
"""How long a request may wait for a thread that reads an input (ServeLoop.in_thread)."""
LINGER_S: Final = 0.001
"""After a response, wait this long for the next request before resuming a task. Otherwise each
request of a single client would wait for a chunk of the task."""


_OUTPUT: Final = attrgetter("output")


class _OutputLine(msgspec.Struct, frozen=True, gc=False):
    query: RowId
    output: object


class _ErrorLine(msgspec.Struct, frozen=True, gc=False):
    query: RowId
    error: str


class ModelRunner:
    """The process's state: a model and the inputs read last. `handle` serves one request.

    `pause` is called before each chunk of a task, and returns whether the task must end.
    `in_thread` runs slow work that does not need the model.
    """

    def __init__(
        self,
        pause: Callable[[], bool] = lambda: False,
        slicer: TimeSlicer | None = None,
        in_thread: Callable[[Callable[[], Any]], Any] = lambda work: work(),
    ) -> None:
        self._pause, self._slicer, self._in_thread = pause, slicer or TimeSlicer(), in_thread
        self._model: Model | None = None
        self._agents_verdict: bool | None = None  # Signature.batched, as the agent knows it
        self._is_job_checked = True  # whether the job that is being planned has been checked
        self.watcher: Watcher | None = None
        self._chunk_size = ChunkSize()
        self._sources: dict[tuple[str, str, str], Reader] = {}
        self._json = msgspec.json.Encoder()

    def handle(self, request: Request) -> Response:
        try:
            match request:
                case Load():
                    model = load_model(
                        request.runtime, request.folder, request.threads, request.signature, prove=request.prove
                    )
                    model.watcher = self.watcher
                    self._model, self._chunk_size = model, ChunkSize()
                    self._agents_verdict = (request.signature or model.signature).batched
                    return Loaded(model.summary, model.signature)
                case Settle():
                    model = self.model()
                    model.settle(request.signature)
                    self._agents_verdict = request.signature.batched
                    return Loaded(model.summary, model.signature)
                case Count():
                    return self._count(request)
                case Run():
                    ran = self._run(request)
                    more = self._run_more(request) if request.more and ran.content else []
                    return msgspec.structs.replace(ran, more=more) if more else ran
                case Stop():
                    raise AssertionError("a stop has no response")
        except IdunnoError as error:
            return Refused(error.code, one_line(str(error)))
        except OSError as error:
            return Refused(
                DiskFailed.code, one_line(f"disk error on the worker: {error.strerror or type(error).__name__}")
            )
        except MemoryError:
            return Refused(ModelFailed.code, "out of memory in the model's process: use a smaller batch")

    def free_memory(self) -> None:
        """Give the memory that the largest task so far needed back to the machine."""
        if self._model is not None:
            self._model.free_memory()
        gc.collect(0)  # garbage of failed requests
        give_back_free_memory()

    def _open_source(self, path: str, kind: str, rules: str) -> Reader:
        key = (path, kind, rules)
        source = self._sources.pop(key, None)
        if source is None:
            while len(self._sources) >= SOURCES_MAX:
                oldest = next(iter(self._sources))
                self._sources.pop(oldest).close()
            signature = self.model().signature
            source = self._in_thread(lambda: open_source(path, kind, rules=rules, signature=signature))
        self._sources[key] = source  # least recently used first
        return source

    def model(self) -> Model:
        if self._model is None:
            raise AssertionError("a request before a model was loaded")
        return self._model

    def _count(self, request: Count) -> Counted:
        rules = rules_of(self.model().signature) if request.rules else ""
        source = self._open_source(request.path, request.kind, rules)
        count: int = self._in_thread(source.count)
        self._is_job_checked = not rules  # the first release's readers give other rows
        if not rules or not count:
            return Counted(count, rules)
        model = self.model()
        first = min(count, HEAD_ROWS, model.rows_max)

        def head() -> Chunk:
            chunk: Chunk = self._in_thread(lambda: source.read(0, first, Budget()))
            return chunk

        notes = (source.note, model.note(head))
        return Counted(count, rules, one_line("; ".join(filter(None, notes)), characters_max=NOTE_CHARACTERS_MAX))

    def _check_rules(self, rules: str) -> None:
        """Raises InvalidArgument if the input signature differs from the one the job began with."""
        if rules and rules != rules_of(self.model().signature):
            raise InvalidArgument("the model's input signature changed while the job was running: submit the job again")

    def _run(self, task: Run) -> Ran:
        model = self.model()
        self._check_rules(task.rules)
        source = self._open_source(task.path, task.kind, task.rules)
        if not 0 <= task.first < task.last:
            raise InvalidArgument(f"a task has at least one row, not [{task.first}, {task.last})")
        if task.only_timed and task.last > 1 and model.signature.batched is None and not self._is_job_checked:
            self._check_sample(model, source)
        tally = Tally()
        budget, timing = Budget(), TimingTotal()
        with TaskOutput(task.out_path, task.inline) as out:
            first = task.first
            while first < task.last:
                if self._pause():
                    raise Cancelled("the task was cancelled")
                started = time.perf_counter_ns()
                rows = model.rows_max if task.only_timed else self._chunk_rows(model)  # time exactly one call
                last = min([first + rows, task.last, *(i for i in task.bad if i > first)])
                known_error = task.bad.get(first)
                chunk = source.read(first, last if known_error is None else first + 1, budget)
                if not chunk.ids:
                    raise InvalidArgument(f"the input ends before row {first} of the task")
                outputs: list[RowOutput | Bad] = [Rejected(known_error, known_error)] if known_error is not None else []
                outputs = outputs or self._predict(model, chunk, task)
                tally.add(first, outputs)
                each_us = (time.perf_counter_ns() - started) // 1000 // len(outputs)
                timing.measure(each_us, len(outputs))
                first += len(outputs)
                for block in self._encode(chunk, outputs):
                    out.write(block)
                took_s = (time.perf_counter_ns() - started) / 1e9
                self._slicer.on_chunk(took_s, time.monotonic())
                if known_error is None:
                    self._chunk_size.took(len(outputs), took_s)
        tally.check()
        new = model.signature if model.signature.batched is not self._agents_verdict else None
        self._agents_verdict = model.signature.batched
        return Ran(tally.done, tally.errors, out.size, timing.record(), new, tally.out_of_memory, out.content)

    def _check_sample(self, model: Model, source: Reader) -> None:
        """Run the batch-invariance check on rows sampled from a new job's whole input."""
        self._is_job_checked, budget = True, Budget()
        indices = sample_indices(source.count())[: model.rows_max]
        found = self._in_thread(lambda: [feeds(source.read(i, i + 1, budget), model.signature)[0] for i in indices])
        sample: merging.Groups = [(group, group.indices) for groups in found for group in groups]
        for group, _ in merging.merge([sample], model.signature)[:1]:
            model.check(group, add_missing=True)

    def _predict(self, model: Model, chunk: Chunk, task: Run) -> list[RowOutput | Bad]:
        model.watcher = None if task.only_timed else self.watcher
        try:
            return model.predict(chunk, task.rules)
        finally:
            model.watcher = self.watcher

    def _run_more(self, task: Run) -> list[Ran]:
        outputs: list[Ran] = []
        for first, last in task.more:
            # Without a path, an output that is not inline is an OSError.
            part = msgspec.structs.replace(task, first=first, last=last, out_path="", more=[])
            try:
                outputs.append(self._run(part))
            except (IdunnoError, OSError, MemoryError):  # it is run again alone, and reports its error then
                break
        return outputs

    def _chunk_rows(self, model: Model) -> int:
        """How many rows to read and run next."""
        if model.signature.batched is None:  # more rows make the check more reliable
            return model.rows_max
        batch, seconds = model.signature.batch or 1, self._slicer.chunk_s(time.monotonic())
        return min(model.rows_max, -(-self._chunk_size.rows(seconds) // batch) * batch)

    def _encode(self, chunk: Chunk, outputs: list[RowOutput | Bad]) -> Iterator[bytes]:
        """The outputs as blocks of JSON lines. NaN and infinities become null."""
        for i in range(0, len(outputs), 1024):
            ids, part = chunk.ids[i : i + 1024], outputs[i : i + 1024]
            lines: list[_OutputLine | _ErrorLine]
            if has_no_errors(part):
                lines = list(map(_OutputLine, ids, map(_OUTPUT, part)))
            else:
                lines = [
                    _ErrorLine(name, output.error) if isinstance(output, Bad) else _OutputLine(name, output.output)
                    for name, output in zip(ids, part, strict=True)
                ]
            try:
                yield self._json.encode_lines(lines)
            except (TypeError, ValueError, UnicodeEncodeError, RecursionError) as error:
                raise ModelFailed(f"an output cannot be written as JSON: {error}") from error


class ServeLoop:
    """The loop of the process: it waits for the agent and the gateway at once."""

    def __init__(self, pipe: AgentPipe, free_memory: Callable[[], None]) -> None:
        self.slicer = TimeSlicer()
        self._pipe, self._free_memory = pipe, free_memory
        self._channel: RequestHandler | None = None
        self._poll = select.poll()
        self._poll.register(pipe, select.POLLIN)

    def open(self, channel: RequestHandler) -> None:
        self._channel = channel
        self._poll.register(channel, select.POLLIN)

    def requests(self) -> Iterator[Request]:
        """The agent's requests. Those of the gateway are served in between.

        Memory is freed after FREE_S without work. A busy model would have to fault it all in again.
        """
        has_worked = False
        while True:
            arrived = self._poll.poll(FREE_S * 1000 if has_worked else None)
            has_worked = bool(arrived)
            if not arrived:
                self._free_memory()
                has_worked = self._channel is not None and self._channel.expire_streams()
                continue
            is_from_agent = self._pipe.fileno() in dict(arrived)
            if self._channel is not None and len(arrived) > is_from_agent:
                self._serve(self._channel)
            if is_from_agent:
                request = self._pipe.read()
                if request is None:
                    return
                if not isinstance(request, Stop):  # a late Stop, sent before our response arrived
                    yield request

    def pause(self) -> bool:
        """Serve online requests before the next chunk of a task. Returns whether it must stop."""
        wait_s = 0.0
        while self._channel is not None and not self.slicer.is_due(time.monotonic()):
            if not select.select([self._channel], [], [], wait_s)[0]:
                break
            self._serve(self._channel)
            wait_s = LINGER_S
        return self._pipe.stopped()

    def in_thread(self, work: Callable[[], Any]) -> Any:
        """Run `work`, which may read gigabytes, in a thread. Serve online requests meanwhile."""
        if self._channel is None:
            return work()
        ended, end = os.pipe()
        try:
            with ThreadPoolExecutor(1) as thread:
                result = thread.submit(work)
                result.add_done_callback(lambda _: os.write(end, b"."))
                while self._channel is not None:
                    arrived, _, _ = select.select([ended, self._channel.fileno()], [], [])
                    if ended in arrived:
                        break
                    self._serve(self._channel)
                return result.result()
        finally:
            os.close(ended)
            os.close(end)

    def _serve(self, channel: RequestHandler) -> None:
        try:
            if channel.serve_next():
                self.slicer.on_request(time.monotonic())
        except Ended:  # the node has ended, and ends this process, too
            self._poll.unregister(channel)
            self._channel = None


def main() -> None:
    # The protocol uses a copy of stdout that no other code knows. What a model writes to descriptor
    # 1 goes to stderr.
    responses = os.fdopen(os.dup(1), "wb")
    os.set_inheritable(responses.fileno(), False)
    os.dup2(2, 1)
    pipe = AgentPipe(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    if PACKAGES not in os.environ:
        import onnxruntime  # a warm process has its runtime imported before there is a model

        import_object(kind("onnx").load)  # these imports are half of the time of a small load
        # Some builds do not know the variable that the sandbox sets.
        onnxruntime.disable_telemetry_events()
    # Pillow's warnings are about EXIF and other things beside the pixels.
    warnings.filterwarnings("ignore", module="PIL")
    # Outputs are millions of small values without cycles, which the collector would scan.
    gc.freeze()
    gc.set_threshold(GC_THRESHOLD, 50, 100)
    # After the imports, so that busy models cannot delay the start of this process.
    os.nice(NICE)
    work = ServeLoop(pipe, lambda: runner.free_memory())
    runner = ModelRunner(work.pause, work.slicer, work.in_thread)
    if len(sys.argv) > 1:
        channel, page = map(int, sys.argv[1:])
        sys.setswitchinterval(GIL_SWITCH_S)
        work.open(RequestHandler(Packets(inherited_socket(channel)), runner.model, Activity(page)))
        runner.watcher = Sampler(SamplePage(page), time.time, random.Random()).saw
        os.close(page)
    responses.write(control.encode(Ready()))
    responses.flush()
    for request in work.requests():
        responses.write(control.encode(runner.handle(request)))
        responses.flush()
