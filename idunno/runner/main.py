# The process that holds one model. The agent starts it in a sandbox (sandbox/child/launcher.py).
#
# Rule 1: the process dies with the agent. A signal kills it when the agent's process ends, and it
#         also ends when its stdin does. Only the agent's End begins an orderly stop.
# Rule 2: stdin and stdout belong to the protocol. Whatever a model prints goes to stderr.
# Rule 3: the process runs at a lower priority than the node, leaves no core file, and has none
#         of the node's secrets in its environment.
# Rule 4: a request that fails gets one error, and the child lives on. If a failure kills the child,
#         the agent reports how it ended.
# Rule 5: the process reports to nobody but the agent: the telemetry of runtimes is off.
# Rule 6: this process is its own composition root. In this package, only the code that runs in it
#         reads the clock and the file system.
from __future__ import annotations

import faulthandler
import gc
import math
import os
import random
import sys
import threading
import time
import warnings
from collections.abc import Callable, Generator
from contextlib import nullcontext
from functools import cached_property, partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from idunno.base.errors import DiskFailed, IdunnoError, ModelFailed, RowsInteract
from idunno.base.garbage import lasting
from idunno.base.malloc import give_back_free_memory
from idunno.base.text import one_line
from idunno.features.drift.runner import Sampler
from idunno.features.gpus.runner.sessions import GpuLoad
from idunno.features.refusals.runner.hooks import watch_refusals
from idunno.features.replay.runner import Outputs, Recorder, replay
from idunno.features.secrets.runner import published, set_variables, take_variables
from idunno.inputs.tensors.feeds import Group
from idunno.ipc import control
from idunno.ipc.activity import Activity
from idunno.ipc.control import (
    MODEL_NICE,
    STACK_SIGNAL,
    WORKING_FOLDER,
    Answer,
    Continue,
    Count,
    Direct,
    Direction,
    FixOutputs,
    Inspect,
    Load,
    Loaded,
    OpenLog,
    Paused,
    Prepare,
    Ready,
    Refused,
    Replay,
    Request,
    Response,
    Resume,
    Rewrite,
    Run,
    Sample,
    SelfTest,
    SelfTested,
    Settle,
    Stop,
    Survey,
    UniteKept,
    Upcoming,
)
from idunno.ipc.packets import Packets, inherited_socket
from idunno.ipc.replay_page import ReplayPage
from idunno.ipc.sample_page import SamplePage
from idunno.ipc.thread_variables import THREAD_VARIABLES
from idunno.jobs.datasets.pieces import Scoring
from idunno.models import model_toml, objects
from idunno.models.hosted import link_advice
from idunno.models.hosted.execution import ModelPart
from idunno.models.hosted.stopping import EXIT_WORK_CUT
from idunno.models.hosted.web import WEB
from idunno.models.kinds import import_object, kind
from idunno.models.kinds.run_files import RunFiles
from idunno.models.requirements import RELAX
from idunno.models.signature import Signature, takes_frame
from idunno.runner import relaxed
from idunno.runner.agent_pipe import AgentPipe
from idunno.runner.batching.batched_model import BatchedModel
from idunno.runner.early_imports import EarlyImports
from idunno.runner.health.path import READY_S, HealthPath
from idunno.runner.health.self_test import self_test
from idunno.runner.health.streaks import Streaks
from idunno.runner.hints.board import BOARD
from idunno.runner.hints.loads import watch_loads
from idunno.runner.interface import timeouts
from idunno.runner.interface.model import CallContext, Observer
from idunno.runner.interface.tracebacks import Tracebacks
from idunno.runner.interface.web import WebApp
from idunno.runner.jobs import threads
from idunno.runner.jobs.ahead import Ahead
from idunno.runner.jobs.late_imports import import_for_tables
from idunno.runner.jobs.planning import plan_job, survey
from idunno.runner.jobs.sources import InThread
from idunno.runner.jobs.tasks import Tasks
from idunno.runner.jobs.time_slicer import TimeSlicer
from idunno.runner.jobs.turns import Turns
from idunno.runner.load import import_libraries, load_model
from idunno.runner.load_failures import where_it_recurs
from idunno.runner.requests import RequestHandler, answer_example
from idunno.runner.serve_loop import ServeLoop
from idunno.runner.signatures.stored_images import with_former_image_rule
from idunno.runner.stop.ending import ENDING
from idunno.runner.watchdog import Watchdog
from idunno.runner.web import main_thread
from idunno.sandbox.child.launcher import HAS_CONTAINER, PACKAGES
from idunno.sandbox.child.packages import keep_own_defaults

if TYPE_CHECKING:
    from idunno.runner.datasets.splits import Splits

GC_THRESHOLD: Final = 200_000
"""Allocations between garbage collections. By default they take a quarter of the time."""
GIL_SWITCH_S: Final = 0.001
"""How long a request may wait for a thread that reads an input (ServeLoop.in_thread)."""
WEB_GIL_SWITCH_S: Final = 0.005
WEB_GC_THRESHOLDS: Final = 2_000, 10, 10
"""Python's defaults: an app has many threads, and its cycles may hold large bodies."""


class ModelRunner:
    """The process's state: a model and its tasks. `handle` serves one request of the agent. The
    arguments are those of Tasks."""

    def __init__(
        self,
        pause: Callable[[], bool] = lambda: False,
        slicer: TimeSlicer | None = None,
        in_thread: InThread = lambda work: work(),
        turns: Turns | None = None,
        ahead: Ahead | None = None,
    ) -> None:
        self._new_tasks = partial(Tasks, pause, slicer or TimeSlicer(), in_thread, turns, ahead)
        self._tasks = self._new_tasks()
        self._model: BatchedModel | None = None
        self._directing: Generator[Direction, bytes, None]  # the last task of an application
        self.observer: Observer | None = None
        self.web: WebApp | None = None
        self.health_path: HealthPath | None = None
        self.streaks = Streaks(lambda symptom: None)
        self.is_working = False  # for the agent
        self._loaded: Load
        self._early_imports: EarlyImports | None = None
        self.on_web_app: Callable[[WebApp], None] = lambda app: None
        self.close_requests: Callable[[], bool] = lambda: False  # as WebServer.close
        self.on_mismatch: Callable[[], None] = lambda: None
        self.on_parts: Callable[[list[ModelPart]], None] | None = None

    def handle(self, request: Request) -> Response:
        self.is_working = True
        self._tasks.turns.begin(request.turn_s if isinstance(request, Run) else math.inf)
        try:
            match request:
                case Prepare():
                    _prepare(request)
                    self._early_imports = None if kind(request.runtime).libraries else EarlyImports()
                    return Ready()
                case Load():
                    return self._load(request)
                case Settle():
                    self._adopt(request.signature)
                    return Loaded(summary(self.model().signature), self.model().signature)
                case Survey():
                    return survey(self.model(), request, self._tasks.sources, self._tasks.in_thread)
                case Inspect():
                    from idunno.runner.datasets.inspection import inspect

                    return inspect(request)
                case OpenLog():
                    from idunno.runner.datasets.delta.log import open_log

                    return open_log(request)
                case Rewrite():
                    from idunno.runner.datasets.rewriting import rewrite

                    return rewrite(request)
                case UniteKept():
                    from idunno.runner.datasets.kept_columns import unite

                    return unite(request)
                case Sample():
                    from idunno.runner.datasets.sampling import Sampler as DatasetSampler

                    request = replace(request, has_volume=bool(self._loaded.volume))
                    return DatasetSampler(self._tasks, self.model(), request).run()
                case FixOutputs():
                    from idunno.runner.datasets.sampling import fix_outputs

                    return fix_outputs(request)
                case Direct():
                    from idunno.runner.pipelines.director import direct

                    self._directing = direct(request)
                    return next(self._directing)
                case Continue():
                    return self._directing.send(request.content or Path(request.path).read_bytes())
                case Count(split=Scoring() as split):
                    return self._splits.count(self.model(), request, split)
                case Run(split=Scoring() as split):
                    ran = self._splits.run(self.model(), request, split, self.observer)
                    self._adopt(ran.signature)
                    return ran
                case Count():
                    counted = plan_job(self.model(), request, self._tasks.sources, self._tasks.in_thread)
                    self._adopt(counted.signature)
                    return counted
                case Run():
                    ran = self._tasks.run(self.model(), request, self.observer)
                    for one in (ran, *ran.more):
                        self._adopt(one.signature)
                    return ran
                case Answer():
                    return answer_example(self.model(), request)
                case Replay():
                    return replay(self.model(), request.record)
                case SelfTest():
                    is_called = self_test(self.model(), Path(self._loaded.folder), has_effects=self._loaded.may_write)
                    return SelfTested(is_called or self.health_path is not None)
                case Stop() | Resume() | Upcoming():
                    raise AssertionError("only a running task reads these")
        except IdunnoError as error:
            recurs = where_it_recurs(error, request) if isinstance(request, Load) else ""
            return Refused(error.code, one_line(str(error)), recurs, isinstance(error, RowsInteract))
        except OSError as error:
            return Refused(
                DiskFailed.code, one_line(f"disk error on the worker: {error.strerror or type(error).__name__}")
            )
        except MemoryError:
            return Refused(ModelFailed.code, "out of memory in the model's process: use a smaller batch")
        finally:
            self.is_working = False

    def free_memory(self) -> None:
        """Give the memory that the largest task so far needed back to the machine."""
        self._tasks.ahead.cancel()
        if self._model is not None:
            self._model.free_memory()
        gc.collect(0)  # garbage of failed requests
        give_back_free_memory()

    def model(self) -> BatchedModel:
        if self._model is None:
            raise AssertionError("a request before a model was loaded")
        return self._model

    @cached_property
    def _splits(self) -> Splits:
        from idunno.runner.datasets.splits import Splits  # with pyarrow, which many models never need

        return Splits(self._tasks)

    def _load(self, request: Load) -> Loaded:
        asked_s, ENDING.folder = timeouts.load_clock_s(), request.folder
        timeouts.settings, timeouts.model = request.timeouts, request.model
        link_advice.current = link_advice.Caller(
            request.model, request.keyless_ports, request.secret_values, request.likely_target, request.served_at
        )
        variables = _container_variables(request)
        if variables is None and os.path.basename(request.folder) == WORKING_FOLDER:
            _allow_large_writes(request)
        if variables is None and request.volume:
            from idunno.runner.volume import link_volume  # few models need it

            link_volume(request)
        threads_variable = _prepare(request) if variables is None else ""
        began_s = _unhindered_s()
        is_new = request.signature is None
        own_defaults = PACKAGES in os.environ and _has_own_defaults(request)
        if own_defaults:
            keep_own_defaults(os.environ[PACKAGES])
        on_gpu = None if request.gpu is None else GpuLoad(request.gpu)
        model = load_model(
            request.runtime,
            request.folder,
            request.threads,
            request.signature,
            prove=request.prove,
            has_effects=request.may_write,
            hosts=request.hosts,
            health=request.health,
            variables=variables,
            migrates=request.migrates,
            watchdog=_watchdog(request).call if is_new else nullcontext,
            on_mismatch=self.on_mismatch,
            on_parts=self.on_parts,
            needs_saved_releases=not (request.is_checked and relaxed.mode(Path(request.folder)) == RELAX),
            to_gpu=None if on_gpu is None else on_gpu.move,
        )
        if self._early_imports is not None:
            self._early_imports.check(Path(request.folder))
        if is_new and kind(request.runtime).runs_code:
            signature = replace(model.signature, own_defaults=own_defaults)
            model = BatchedModel(model.inner, published(signature, Path(request.folder), request.secrets))
        if is_new and request.is_of_first_release:
            model = BatchedModel(model.inner, with_former_image_rule(model.signature))
        device = None if on_gpu is None else on_gpu.verify(model, Path(request.folder))
        model.inner.on_error = Tracebacks().show  # only now: synthetic rows are expected to fail
        self._tasks.sources.close()
        self._model, self._tasks = model, self._new_tasks()
        self._loaded, self.streaks.has_network, self.web = request, request.has_effects, model.inner.web
        self.streaks.may_write = request.may_write
        if self.web is not None:
            if request.health:
                self.health_path = HealthPath(self.web, request.health, request.hosts)
                self.health_path.await_ready(_ready_s(model.signature, timeouts.load_clock_s() - asked_s))
            self.on_web_app(self.web)
            threads_variable = threads_variable or self.web.threads_variable
        else:
            import_for_tables(takes_frame=takes_frame(model.signature))
        took_ms = max(1, round(1000 * (_unhindered_s() - began_s)))
        return Loaded(summary(model.signature), model.signature, took_ms, device, threads_variable)

    def _adopt(self, signature: Signature | None) -> None:
        """Serve all later requests and jobs with this signature, and so with its policy."""
        if signature is not None:
            self._model = BatchedModel(self.model().inner, signature)


def _has_own_defaults(request: Load) -> bool:
    """An object from a notebook was fitted beside idunno's client, and so beside what is lent."""
    if request.signature is not None:
        return request.signature.own_defaults
    return not Path(request.folder, objects.NAME).exists()


def _watchdog(request: Load) -> Watchdog:
    return Watchdog(request.timeouts.over(model_toml.timeouts(Path(request.folder))))


def _ready_s(signature: Signature, loaded_in_s: float) -> float:
    """How long an app may take to pass its health path. It gives up before its load times out."""
    load_s = timeouts.settings.load_s or signature.load_timeout_s
    return load_s - loaded_in_s - 1 if load_s else READY_S


def _container_variables(request: Load) -> dict[str, str] | None:
    """They stay out of this process's environment. None: the version has no container."""
    folder = Path(request.folder)
    if request.runtime != WEB or RunFiles.in_folder(folder).launch.container is None:
        return None
    return request.offline | take_variables(
        folder, request.secrets, request.variables, request.name_secrets, request.ceded
    )


def _prepare(request: Prepare | Load) -> str:
    """Returns `Loaded.threads_variable`."""
    threads_variable = ""
    if kind(request.runtime).runs_code:
        os.environ.update(dict.fromkeys(THREAD_VARIABLES, str(request.threads)))
        if isinstance(request, Load):
            os.environ.update(request.offline)
            threads_variable = set_variables(
                Path(request.folder), request.secrets, request.variables, request.name_secrets, request.ceded
            )
            if request.offline:
                _go_offline(Path(request.folder))
            watch_refusals(request.folder, request.secret_values)
            if BOARD.report is not None:
                watch_loads(request.folder)
    import_libraries(kind(request.runtime))
    return threads_variable


def _allow_large_writes(request: Load) -> None:
    """Only a process with such files pays for the hook. Call it before the kept files are there,
    which may be very many."""
    from idunno.sandbox.volumes.large_files import copy_on_write, has_links  # only a writable folder needs them

    if request.offline or has_links(request.folder):
        copy_on_write(Path(request.folder).parent)


def _go_offline(folder: Path) -> None:
    from idunno.runner.downloads.offline import use_fetched_files  # few models need them

    use_fetched_files(Path.home(), folder)


def summary(signature: Signature) -> str:
    """The model's inputs and outputs in one line, for users to read."""
    size = signature.batching.size
    names = ", ".join(spec.name for spec in signature.outputs)
    return f"{', '.join(map(str, signature.inputs))} -> {names}{f' ({size} rows a run)' if size else ''}"


def _unhindered_s() -> float:
    """A clock that stands still while this thread waits for a core, if the kernel counts that."""
    try:
        with open("/proc/self/schedstat", "rb") as file:
            return time.monotonic() - int(file.read().split()[1]) / 1e9
    except OSError:
        return time.monotonic()


def _observer(page: int) -> Observer:
    sample = Sampler(SamplePage(page), time.time, random.Random()).saw
    record = Recorder(ReplayPage(page), time.monotonic).saw
    lock = threading.Lock()  # a web app's loop has its own thread

    def saw(context: CallContext, group: Group, outputs: Outputs) -> None:
        with lock:
            sample(context, group, outputs)
            record(context, group, outputs)

    return saw


def _serve_web(work: ServeLoop, runner: ModelRunner, packets: Packets, activity: Activity, app: WebApp) -> None:
    """Hand the channel over to the app's loop."""
    from idunno.runner.web.server import WebServer  # with asyncio, which other models never need

    sys.setswitchinterval(WEB_GIL_SWITCH_S)
    gc.set_threshold(*WEB_GC_THRESHOLDS)
    server = WebServer(app, packets, activity, runner.model().context(observer=runner.observer), runner.streaks)
    runner.close_requests = server.close
    handler = RequestHandler(server, runner.model, activity, runner.observer, runner.streaks)
    server.on_hurry = handler.hurry
    work.open(handler)
    app.watch_gpus(activity.report_unopened_gpus)

    def is_busy() -> bool:
        return runner.is_working or activity.has_batch or server.has_requests

    if runner.health_path is not None:
        runner.health_path.watch(activity.report_path, is_busy)


def main() -> None:
    # The protocol uses a copy of stdout that no other code knows. What a model writes to descriptor
    # 1 goes to stderr.
    responses = os.fdopen(os.dup(1), "wb")
    os.set_inheritable(responses.fileno(), False)
    os.dup2(2, 1)
    faulthandler.register(STACK_SIGNAL, file=2, chain=True)
    pipe = AgentPipe(os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    if PACKAGES not in os.environ and HAS_CONTAINER not in os.environ:
        with lasting():
            import onnxruntime  # a warm process has its runtime imported before there is a model

            import_object(kind("onnx").load)  # these imports are half of the time of a small load
        # Some builds do not know the variable that the sandbox sets.
        onnxruntime.disable_telemetry_events()
    # Pillow's warnings are about EXIF and other things beside the pixels.
    warnings.filterwarnings("ignore", module="PIL")
    # Outputs are millions of small values without cycles, which the collector would scan.
    gc.set_threshold(GC_THRESHOLD, 50, 100)
    # After the imports, so that busy models cannot delay the start of this process.
    os.nice(MODEL_NICE)
    work = ServeLoop(pipe, lambda: runner.free_memory())

    def await_turn(rows: int) -> float | None:
        responses.write(control.encode(Paused(rows)))
        responses.flush()
        return work.await_turn()

    runner = ModelRunner(work.pause, work.slicer, work.in_thread, Turns(await_turn), work.ahead)
    if len(sys.argv) > 1:
        channel, page = map(int, sys.argv[1:])
        sys.setswitchinterval(GIL_SWITCH_S)
        runner.observer = _observer(page)
        packets, activity = Packets(inherited_socket(channel)), Activity(page)
        work.activity, runner.streaks = activity, Streaks(activity.report_requests)
        work.open(RequestHandler(packets, runner.model, activity, runner.observer, runner.streaks))
        runner.on_mismatch, runner.on_parts = activity.report_mismatch, activity.report_parts
        BOARD.report = activity.report_hints
        timeouts.load_clock_s = activity.load_clock_s
        runner.on_web_app = partial(_serve_web, work, runner, packets, activity)
        os.close(page)
    responses.write(control.encode(Ready()))
    responses.flush()

    def respond(request: Request) -> None:
        with threads.at_most(request.threads if isinstance(request, Run) else 0):
            responses.write(control.encode(runner.handle(request)))
        responses.flush()

    def serve_app(load: Load) -> None:
        for request in chain([load], requests):
            respond(request)
        if runner.close_requests():
            ENDING.status = EXIT_WORK_CUT
        if runner.web is not None:
            runner.web.close()
        ENDING.begin()  # if the app has not started

    with ENDING.armed():
        for request in (requests := work.requests()):
            if isinstance(request, Load) and request.runtime == WEB:
                main_thread.lend_during(partial(serve_app, request))
            else:
                respond(request)
        ENDING.begin()
