"""What counts as a repeated load and as a blocked loop."""

import asyncio
import gc
import io
import pickle
import sys
import warnings
import weakref
from pathlib import Path

import pytest

from idunno.base.garbage import thread_frames
from idunno.runner.hints import loads
from idunno.runner.hints.board import Board, Traffic
from idunno.runner.hints.loads import Loads, Place
from idunno.runner.hints.loop import handler_of
from idunno.runner.hints.stalls import FOLLOW_S, STALLS_MIN, Beat, Handler, Sample, Stalls
from idunno.runner.interface.tracebacks import print_traceback


class Model:
    def predict(self): ...


class Process:
    """Each request takes a second of CPU time."""

    def __init__(self):
        self.traffic, board, self.hints = Traffic(), Board(), []
        board.report = lambda hints: setattr(self, "hints", hints)
        self.loads = Loads(self.traffic, board, lambda: self.traffic.begun)

    def serve(self, count, handler):
        for number in range(count):
            self.traffic.begun += 1
            handler(number)
            self.traffic.ended += 1
        return self.hints

    def load(self, source="m.pkl", thread=0):
        self.loads.saw(Place("pickle.load", "app.py", 7), source, thread, 0.5)


def test_a_load_in_each_request_gets_a_hint_with_its_share():
    process = Process()
    [hint] = process.serve(100, lambda number: process.load(thread=number % 2))
    assert (hint.file, hint.line, round(hint.share, 1)) == ("app.py", 7, 0.5)


@pytest.mark.parametrize(
    "handler",
    [
        pytest.param(lambda load, number: number or [load() for _ in range(9)], id="in the first request"),
        pytest.param(lambda load, number: number < 40 and load(thread=number), id="once in each thread"),
        pytest.param(lambda load, number: load(source=number), id="once for each tenant"),
        pytest.param(lambda load, number: number % 50 or load(), id="refreshed"),
    ],
)
def test_lazy_loads_get_no_hint(handler):
    process = Process()
    assert not process.serve(300, lambda number: handler(process.load, number))


@pytest.fixture
def watched(monkeypatch):
    process = Process()
    monkeypatch.setattr(loads, "TRAFFIC", process.traffic)
    for name in ("load", "loads"):
        monkeypatch.setattr(pickle, name, getattr(pickle, name))
    loads._Watch(str(Path(__file__).parent), process.loads).wrap("load loads absent Absent.load", pickle)
    return process


@pytest.mark.parametrize(("saved", "count"), [(Model(), 1), ({"model": Model()}, 1), ({"user": "a"}, 0), (None, 0)])
def test_only_pickles_of_models_count(watched, saved, count):
    hints = watched.serve(9, lambda _: pickle.load(io.BytesIO(pickle.dumps(saved))))
    assert [(one.name, one.file) for one in hints] == [("pickle.load", "test_hints.py")] * count


def test_a_wrapped_builtin_can_still_be_pickled_and_be_a_class_attribute(watched):
    class Serializer:
        read = pickle.loads

    assert Serializer().read(pickle.dumps(pickle.loads)) is pickle.loads


class Outdated:
    def __init__(self):
        self.version = 1

    def __setstate__(self, state):
        warnings.warn("an old format", stacklevel=2)


def test_a_warning_of_a_loader_names_its_caller(watched):
    with pytest.warns(UserWarning, match="an old format") as warned:
        pickle.loads(pickle.dumps(Outdated()))
    assert warned[0].filename == __file__


def test_the_traceback_of_a_failed_load_has_its_caller(watched, capsys):
    saved = pickle.dumps(Outdated())
    with warnings.catch_warnings(action="error"), pytest.raises(UserWarning) as raised:
        pickle.loads(saved)
    print_traceback(raised.value)
    assert "pickle.loads(saved)" in capsys.readouterr().err


def stalled(*, steps=9, samples=6, gap_s=FOLLOW_S, cpu_s=0.0, others_s=0.0, is_asleep=False, before_s=0.0, requests=1):
    """The hint after steps with these times between their samples."""
    stalls = Stalls()
    for _ in range(steps):
        handler, beat = Handler("predict", "app.py", 9, object()), Beat(0.0, -before_s, 0)
        for at in range(samples):
            stalls.add(Sample(handler, beat, at * gap_s, at * cpu_s, at * (cpu_s + others_s), is_asleep, requests))
        hint = stalls.add(None)
    return hint


def test_a_handler_that_computes_sleeps_or_holds_the_gil_blocks_the_loop():
    assert stalled(cpu_s=0.004).name == "predict"
    assert stalled(is_asleep=True, cpu_s=0.0001)
    assert stalled(is_asleep=True, gap_s=0.05, others_s=0.05)
    assert stalled(samples=1, before_s=0.1)


def test_a_handler_is_not_blamed_for_what_else_delays_the_loop():
    assert not stalled(gap_s=0.1), "it waits for a core"
    assert not stalled(is_asleep=True, cpu_s=0.00001, others_s=FOLLOW_S), "it waits for the GIL"
    assert not stalled(is_asleep=True, cpu_s=0.00001, gap_s=0.1), "the GIL's holder waits for a core"
    assert not stalled(samples=1, before_s=0.1, requests=64), "many short steps in one turn"
    assert not stalled(steps=STALLS_MIN - 1, cpu_s=1.0), "lazy loads"


def test_a_sample_does_not_keep_the_variables_of_a_handler_alive():
    """Code that leaves a file or a database open relies on their end."""

    async def predict():
        connection = Model()
        return weakref.ref(connection), here(), here()

    def here():
        return handler_of(sys._getframe(), str(Path(__file__).parent), asyncio.current_task())

    async def requests():
        return await asyncio.gather(predict(), predict())

    (connection, first, again), (_, other, _) = asyncio.run(requests())
    assert connection() is None
    assert first.request == again.request != other.request


def test_no_garbage_is_collected_while_the_threads_are_listed(monkeypatch):
    monkeypatch.setattr(sys, "_current_frames", lambda: {"collects": gc.isenabled()})
    was_enabled = gc.isenabled()
    assert thread_frames() == {"collects": False}
    assert gc.isenabled() == was_enabled
