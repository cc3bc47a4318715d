# Answers that are kept, and equal requests that are asked as one.
from __future__ import annotations

import pytest
from msgspec.structs import replace

from idunno.base.errors import DeadlineExceeded
from idunno.gateway.inference.core import cache
from idunno.gateway.inference.core.cache import max_age
from idunno.gateway.inference.core.request import LOAD_WAIT_NOTE, Outputs
from tests.support.fake_gateway import World

AGE = {"cache_control": "max-age=60"}
ROW, OTHER = b"[1, 2, 3, 4]", b"[5, 2, 3, 4]"


def test_only_who_wants_an_old_answer_gets_one() -> None:
    world = World()
    first = world.ask("POST", "/models/digits", ROW, **AGE)
    assert world.ask("POST", "/models/digits", ROW, **AGE) == first
    assert len(world.predictions.asked) == 1
    world.ask("POST", "/models/digits", OTHER, **AGE)
    world.ask("POST", "/models/digits", ROW)
    assert len(world.predictions.asked) == 3
    world.now += 61
    assert world.ask("POST", "/models/digits", ROW, **AGE) == first
    assert len(world.predictions.asked) == 4


def test_requests_to_a_version_with_a_network_are_neither_cached_nor_merged() -> None:
    world = World(holds=True)
    world.predictions.routes["digits"] = replace(world.predictions.routes["digits"], has_network=True)
    for _ in range(2):
        world.send("POST", "/models/digits", ROW, **AGE)
    world.predictions.go(world.predictions.asked[0])
    world.send("POST", "/models/digits", ROW, **AGE)
    assert len(world.predictions.asked) == 3


def test_equal_requests_are_one_until_the_last_client_has_left() -> None:
    world = World(holds=True)
    for _ in range(2):
        world.send("POST", "/models/digits", ROW, **AGE)
    (asked,) = world.predictions.asked
    world.predictions.go(asked)
    (first, second) = world.client.answers()
    assert first[2] == second[2]
    assert first[0] == 200

    world.send("POST", "/models/digits", OTHER, **AGE)
    world.client.leave()
    assert world.predictions.asked[-1] in world.predictions.cancelled


@pytest.mark.parametrize("note", ["", "columns were guessed"])
def test_a_kept_answer_says_how_the_input_was_read_but_not_that_it_waited(note: str) -> None:
    world, first = World(holds=True), "; ".join(filter(None, (note, LOAD_WAIT_NOTE.format(12.5))))
    world.send("POST", "/models/digits", ROW, **AGE)
    world.predictions.asked[0].done(Outputs(3, (b"1",), note=first))
    assert first.encode() in world.client.answers()[0][2]
    assert world.ask("POST", "/models/digits", ROW, **AGE)[1].get("note", "") == note


def test_who_has_time_left_is_asked_for_again() -> None:
    world = World(holds=True)
    world.send("POST", "/models/digits", ROW, **AGE)
    world.now += 10
    world.send("POST", "/models/digits", ROW, **AGE)
    world.now += 20
    world.predictions.asked[0].failed(DeadlineExceeded("late"))
    assert len(world.predictions.asked) == 2
    world.predictions.go(world.predictions.asked[1])
    assert [status for status, _, _ in world.client.answers()] == [504, 200]


def test_the_oldest_answers_make_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "BYTES_MAX", 2 * cache.OVERHEAD_BYTES + 200)
    world = World()
    for first in (1, 2, 3, 1):
        world.ask("POST", "/models/digits", b"[%d, 2, 3, 4]" % first, **AGE)
    assert len(world.predictions.asked) == 4
    world.ask("POST", "/models/digits", b"[3, 2, 3, 4]", **AGE)
    assert len(world.predictions.asked) == 4


@pytest.mark.parametrize(
    ("header", "seconds"),
    [(b"max-age=60", 60), (b"Max-Age=5, min-fresh=1", 5), (b"max-age=0", 0), (b"no-cache", 0), (b"s-max-age=9", 0)],
)
def test_the_header_is_that_of_http(header: bytes, seconds: int) -> None:
    assert max_age(header) == seconds
