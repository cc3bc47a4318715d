# A model that keeps failing is refused at once, and tried again now and then.
from __future__ import annotations

import pytest

from idunno.base.errors import DeadlineExceeded, Exhausted, InvalidArgument, ModelFailed, NotReady
from idunno.gateway.inference.core.breaker import FAILURES, PAUSE_MAX_S, PAUSE_S, QUICK_S, SLOW_S, Breaker
from tests.support.fake_gateway import World


def broken() -> Breaker:
    breaker = Breaker()
    for _ in range(FAILURES):
        breaker.check("m", 0.0)
        breaker.record_failure(ModelFailed("index 77 of alice"), 0.1, 0.0)
    return breaker


def test_one_request_is_let_through_after_each_pause() -> None:
    breaker = broken()
    with pytest.raises(NotReady, match=r"failed the last 10 requests to this node.* 1\.0 s"):
        breaker.check("m", 0.0)
    breaker.check("m", PAUSE_S)
    with pytest.raises(NotReady) as caught:
        breaker.check("m", PAUSE_S)
    assert "alice" not in str(caught.value)
    breaker.record_failure(ModelFailed("no"), 0.1, PAUSE_S)
    with pytest.raises(NotReady):
        breaker.check("m", 2.9 * PAUSE_S)
    breaker.check("m", 3 * PAUSE_S)
    breaker.record_success()
    for _ in range(3):
        breaker.check("m", 3 * PAUSE_S)


def test_a_try_whose_client_left_is_followed_by_another_and_pauses_stay_short() -> None:
    breaker, now = broken(), 0.0
    for _ in range(20):
        now += PAUSE_MAX_S
        breaker.check("m", now)
        breaker.record_failure(ModelFailed("no"), 0.1, now)
    breaker.check("m", now + PAUSE_MAX_S)  # nobody hears what becomes of this one
    breaker.check("m", now + 2 * PAUSE_MAX_S)


def test_only_the_models_own_failures_in_a_row_count() -> None:
    breaker = Breaker()
    for _ in range(2 * FAILURES):
        for error in (InvalidArgument("no"), Exhausted("full"), DeadlineExceeded("you gave it a moment")):
            assert not breaker.record_failure(error, 0.1, 0.0)
        breaker.record_failure(ModelFailed("no"), 0.1, 0.0)
        breaker.record_success()
    assert [breaker.record_failure(DeadlineExceeded("silent"), SLOW_S, 0.0) for _ in range(FAILURES)][-1]


def test_rows_that_a_working_model_rejects_at_once_lock_nobody_out() -> None:
    breaker = Breaker()
    breaker.record_success()
    for _ in range(2 * FAILURES):
        breaker.record_failure(ModelFailed("the model rejects this row"), 0.01, 0.0)
        breaker.check("m", 0.0)
    assert [breaker.record_failure(ModelFailed("it died"), QUICK_S, 0.0) for _ in range(FAILURES)][-1]


def test_a_model_that_fails_all_requests_is_not_asked_any_more(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    world.predictions.error = ModelFailed("index 77 is out of range")
    found = [world.ask("POST", "/models/digits", b"[1, 2, 3, 4]") for _ in range(FAILURES + 5)]
    assert [status for status, _ in found] == [found[0][0]] * FAILURES + [503] * 5
    assert len(world.predictions.asked) == FAILURES
    assert [vars(record)["code"] for record in caplog.records] == ["model-failed"]
    assert "index 77" not in str([found[-1], *map(vars, caplog.records)])  # it may quote another user's request
    assert world.ask("POST", "/models/steps", b"[[[1, 2]], [[1, 2]], [[1, 2]]]")[1]["code"] == "model-failed"
    world.now += PAUSE_S
    world.predictions.error = None
    assert [world.ask("POST", "/models/digits", b"[1, 2, 3, 4]")[0] for _ in range(3)] == [200] * 3
