# A request that is sent until it is answered: one loop for clients and nodes.
from __future__ import annotations

import asyncio
import random

import pytest

from idunno.base.errors import Cancelled, Conflict, ConnectionLost, DeadlineExceeded, IdunnoError, NoQuorum, Unavailable
from idunno.wire.attempts import LAST_ATTEMPT_S, PAUSE_MAX_S, PAUSE_MIN_S, Attempts, may_pass, pause_s


def ask(*errors: IdunnoError, time_s: float = 10.0, changes: bool = True) -> tuple[str, list[float]]:
    """What comes of a request whose attempts end with `errors` and then well, and the pauses. Only
    pauses move the clock."""
    now_s, pauses, left = 0.0, list[float](), list(errors)

    async def pause(seconds: float) -> None:
        nonlocal now_s
        pauses.append(seconds)
        now_s += seconds

    async def story() -> str:
        attempts = Attempts("file.delete", lambda: time_s - now_s, changes=changes, pause=pause)
        async for _ in attempts:
            if not left:
                return "done"
            attempts.failed(error := left.pop(0), passes=may_pass(error))
        raise attempts.late()

    return asyncio.run(story()), pauses


def test_a_request_is_sent_again_after_what_may_pass_with_pauses_that_double() -> None:
    answer, pauses = ask(*[Unavailable("n1 is gone")] * 7)
    assert (answer, pauses) == ("done", [0.05, 0.1, 0.2, 0.4, 0.8, PAUSE_MAX_S, PAUSE_MAX_S])


def test_a_node_that_stops_is_no_reason_to_give_up() -> None:
    assert ask(Cancelled("model.ls was stopped on node n1"))[0] == "done"


def test_a_refusal_ends_it_and_is_certain_only_if_no_answer_was_lost() -> None:
    with pytest.raises(Conflict, match="version 3"):
        ask(NoQuorum("an election"), Conflict("version 3 is there"))
    with pytest.raises(
        DeadlineExceeded,
        match=r"file.delete was sent, but .* refused: version 3",
    ):
        ask(ConnectionLost("cut"), Conflict("version 3 is there"))
    with pytest.raises(Conflict, match="version 3"):  # a question changes nothing
        ask(ConnectionLost("cut"), Conflict("version 3 is there"), changes=False)


def test_at_the_end_of_the_time_the_last_reason_is_told() -> None:
    with pytest.raises(NoQuorum, match="2 of 5"):
        ask(*[NoQuorum("2 of 5 nodes answer")] * 100, time_s=3.0)
    with pytest.raises(DeadlineExceeded, match=r"file.delete was sent, but .* within 3 s \(2 of 5") as told:
        ask(ConnectionLost("cut"), *[NoQuorum("2 of 5 nodes answer")] * 100, time_s=3.0)
    assert isinstance(told.value.__cause__, NoQuorum)
    with pytest.raises(DeadlineExceeded, match=r"no time left for file\.delete"):
        ask(time_s=0.0)


def test_there_is_no_last_attempt_for_which_no_time_is_left() -> None:
    with pytest.raises(Unavailable, match="first"):
        ask(Unavailable("first"), Unavailable("second"), time_s=PAUSE_MIN_S + LAST_ATTEMPT_S / 2)


def test_pauses_of_many_clients_spread() -> None:
    rng = random.Random(1)
    pauses = [pause_s(3, rng=rng) for _ in range(100)]
    assert 0.2 <= min(pauses) < 0.25 < 0.35 < max(pauses) <= 0.4
