from types import SimpleNamespace

from idunno.gateway.inference.spinning import WASTE_SHARE, LoopSpinner

TURN_S = 0.00001


def awake_share(response_s, pause_s):
    """The share of the time in which the loop spins, for one client."""
    now_s, turns, ready = 0.0, 0, []
    spinner = LoopSpinner(lambda *call: ready.append(call), lambda: now_s)
    for _ in range(200):
        request, answered_s = SimpleNamespace(finished=False), now_s + response_s
        spinner.on_sent(request)
        while ready:
            now_s, turns = now_s + TURN_S, turns + 1
            request.finished = now_s >= answered_s
            callback, *arguments = ready.pop()
            callback(*arguments)
        now_s = max(now_s, answered_s) + pause_s
    return turns * TURN_S / now_s


def test_the_loop_spins_only_until_a_quick_response():
    assert 0.45 < awake_share(0.0002, 0.0002) < 0.55


def test_it_sleeps_for_a_slow_model_and_for_a_client_that_pauses():
    assert awake_share(0.005, 0) == awake_share(0.0002, 0.005) == 0


def test_fruitless_spins_are_limited():
    assert 0 < awake_share(0.0008, 0) < 1.1 * WASTE_SHARE
