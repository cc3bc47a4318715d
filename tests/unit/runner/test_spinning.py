"""A process spins only for a client that calls without a pause, and wastes a bounded share."""

from __future__ import annotations

from itertools import cycle, islice

from idunno.runner.spinning import SPIN_S, WASTE_SHARE, Spinner


class Client:
    """Each request comes a gap after the response before. A poll that does not block takes time."""

    def __init__(self):
        self.now_s = self.due_s = self.spun_s = 0.0
        self.sleeps = 0

    def poll(self, timeout_ms):
        if timeout_ms == 0:
            self.now_s += SPIN_S / 20
            self.spun_s += SPIN_S / 20
        else:
            self.now_s, self.sleeps = max(self.now_s, self.due_s), self.sleeps + 1
        return [(3, 1)] if self.now_s >= self.due_s else []

    def call(self, gaps_s):
        spinner = Spinner(self.poll, lambda: self.now_s)
        for gap_s in islice(cycle(gaps_s), 1000):
            self.due_s = self.now_s + gap_s
            assert spinner.poll(None) == [(3, 1)]
        return self


def test_requests_in_quick_succession_find_the_process_awake():
    assert Client().call([SPIN_S / 2]).sleeps == 1


def test_a_client_that_pauses_causes_no_spinning():
    assert Client().call([2 * SPIN_S]).spun_s == 0


def test_spins_that_find_nothing_take_a_bounded_share():
    client = Client().call([0, 2 * SPIN_S])
    assert 0 < client.spun_s <= 1.1 * WASTE_SHARE * client.now_s
