"""The choice between a compiled form and its library, on a fake clock."""

import random

import numpy as np
import pytest

from idunno.plugins.runtimes.compiled import race
from idunno.plugins.runtimes.compiled.faster import Faster


class World:
    """A model whose paths take these microseconds, as functions of the number of rows."""

    def __init__(self, monkeypatch, compiled_us, library_us, speedup=1.0):
        self.compiled_us, self.library_us = compiled_us, library_us
        self.cpu_s = self.waited_s = self.library_waits_s = self.library_error = 0.0
        self.library_calls = 0
        self.model = Faster(self._compiled, self._library, speedup)
        monkeypatch.setattr(race, "now", lambda: race.Timing(self.cpu_s, self.cpu_s + self.waited_s))

    def _compiled(self, arrays):
        self.cpu_s += self.compiled_us(len(arrays["x"])) / 1e6
        return arrays

    def _library(self, arrays):
        self.cpu_s += self.library_us(len(arrays["x"])) / 1e6
        self.waited_s += self.library_waits_s
        self.library_calls += 1
        return {"x": arrays["x"] + self.library_error}

    def library_share(self, calls, rows=1):
        self.library_calls, arrays = 0, {"x": np.ones(rows)}
        assert all(self.model(arrays)["x"][0] == 1 for _ in range(calls))
        return self.library_calls / calls


def test_each_size_of_batch_gets_its_faster_path(monkeypatch):
    world = World(monkeypatch, lambda rows: 50 + rows, lambda rows: 20 + 2 * rows)
    assert world.library_share(1000) > 0.9
    assert world.library_share(1000, rows=500) < 0.01
    assert world.library_share(50) == 1


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("library_us", [70, 140])
def test_noise_and_pauses_do_not_change_the_winner(monkeypatch, seed, library_us):
    draw = random.Random(seed)

    def noisy(usual_us):
        return lambda rows: usual_us * draw.uniform(1, 1.5) + 3000 * (draw.random() < 0.05)

    assert round(World(monkeypatch, noisy(100), noisy(library_us)).library_share(500)) == (library_us < 100)


def test_a_verdict_is_revised(monkeypatch):
    world = World(monkeypatch, lambda rows: 100, lambda rows: 90)
    assert world.library_share(1000) > 0.9
    world.compiled_us = lambda rows: 20
    world.library_share(2000)
    assert world.library_share(500) == 0


@pytest.mark.parametrize("library_us", [120, 250, 1000, 10_000])
def test_timing_a_slower_library_costs_under_a_percent(monkeypatch, library_us):
    world = World(monkeypatch, lambda rows: 100, lambda rows: library_us)
    world.library_share(20_000)
    assert world.cpu_s < 1.01 * 20_000 * 100e-6


def test_a_job_does_not_wait_for_a_library_that_was_far_slower_in_the_check(monkeypatch):
    assert World(monkeypatch, lambda rows: rows, lambda rows: 5 * rows, speedup=5).library_share(300, rows=1000) == 0


def test_a_library_does_not_win_by_leaving_its_work_to_other_threads(monkeypatch):
    world = World(monkeypatch, lambda rows: 100, lambda rows: 10)
    world.library_waits_s = 0.01
    assert world.library_share(1000) < 0.05


def test_a_faster_library_with_other_bits_never_answers(monkeypatch):
    world = World(monkeypatch, lambda rows: 100, lambda rows: 10)
    world.library_error = 1e-15
    assert world.library_share(1000) == 1 / 1000


def test_calls_beside_a_timed_one_go_to_the_winner_and_errors_are_not_timed():
    shared = race.Race(race.FEW_ROWS, 1.0)
    with shared.trial(1) as by_library:
        assert not by_library
    for _ in range(20):
        with pytest.raises(KeyError), shared.trial(1) as by_library, shared.trial(1) as other_by_library:
            raise KeyError
        assert (by_library, other_by_library) == (True, False)
