"""The mix of processes and threads that a load gets."""

import math

import pytest

from idunno.worker.threads.policy import MEMORY_S, Period, ThreadPolicy


class App:
    def __init__(self, cores, load_s=2):
        self.policy, self.load_s, self.now_s, self.changes = ThreadPolicy(cores), load_s, 0, 0

    @property
    def threads(self):
        return self.policy.choice.threads

    def run(self, seconds, requests, *, rate=10, room=99, rivals=()):
        """Returns its processes, and the threads of each."""
        for _ in range(int(seconds) // 3):
            self.now_s += 3
            before = self.threads
            self.policy.observe(Period(3, min(requests, 1), requests, rate, room, rivals), self.load_s, self.now_s)
            self.changes += self.threads != before
        return self.policy.choice[:2]


@pytest.mark.parametrize(
    ("cores", "load", "mix"),
    [
        (16, {"requests": 1}, (1, 16)),
        (2, {"requests": 1.9}, (2, 1)),
        (3, {"requests": 8}, (3, 1)),
        (16, {"requests": 4}, (4, 4)),
        (16, {"requests": 9}, (8, 2)),
        (16, {"requests": math.inf, "rate": 0}, (16, 1)),
        (16, {"requests": 50, "room": 3}, (3, 5)),
        (2, {"requests": 4, "rivals": (1.5,)}, (1, 1)),
        (16, {"requests": 1, "rivals": (14,)}, (1, 8)),
        (16, {"requests": 1, "rivals": (1,)}, (1, 16)),
        (16, {"requests": 0, "rivals": (16,)}, (1, 16)),
    ],
)
def test_a_steady_load_gets_its_mix_by_at_most_one_restart(cores, load, mix):
    app = App(cores)
    assert app.run(600, **load) == mix
    assert app.changes <= 1


def test_a_lone_app_fills_the_cores_and_never_exceeds_them():
    for cores in range(1, 33):
        for requests in range(1, 40):
            assert 0.8 * cores <= math.prod(App(cores).run(6, requests)) <= cores


def test_a_burst_that_is_shorter_than_a_load_restarts_nothing():
    app = App(4, load_s=20)
    for _ in range(5):
        app.run(15, requests=9)
        app.run(3, requests=1)
    assert app.changes == 0


def test_one_client_gets_all_cores_back_but_not_after_a_short_lull():
    app = App(4)
    app.run(30, requests=9)
    assert app.run(20, requests=1) == (4, 1)
    assert app.run(20, requests=1) == (1, 4)


def test_a_queue_that_the_change_ends_causes_few_restarts():
    app = App(2)
    while app.now_s < 3600:
        app.run(3, requests=5 if app.threads == 2 else 1)
    assert app.changes < 20


def test_a_change_that_lowers_the_rate_is_undone_and_tried_again_much_later():
    app = App(4)
    assert app.run(6, requests=8, rate=10) == (4, 1)
    assert app.run(600, requests=8, rate=6) == (1, 4)
    assert app.changes == 2
    assert app.run(MEMORY_S, requests=8) == (4, 1)


@pytest.mark.parametrize("load", [{"requests": 4}, {"requests": 8, "rivals": (2,)}])
def test_a_lower_rate_under_another_load_undoes_nothing(load):
    app = App(4)
    app.run(6, requests=8, rate=10)
    app.run(600, rate=6, **load)
    assert app.threads == 1


@pytest.mark.parametrize(("running", "mix"), [([], (1, 4)), ([4, 1], (1, 4)), ([2, 1, 1], (2, 2)), ([1] * 3, (3, 1))])
def test_a_choice_from_the_running_processes_fits_the_cores(running, mix):
    policy = ThreadPolicy(4)
    policy.start_from(running)
    assert policy.choice[:2] == mix


def test_a_failed_return_from_a_slower_mix_is_tried_again():
    policy, period = ThreadPolicy(4), Period(seconds=100, cores=4, requests=8, rate=50, processes_max=4)
    policy.observe(period._replace(rate=100), 1, 100)
    policy.observe(period, 1, 200)
    policy.start_from([1] * 4)
    policy.observe(period, 1, 2000)
    assert policy.choice.threads == 4
