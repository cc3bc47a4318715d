# The last requests of a gateway, and what its node hears of them.
from __future__ import annotations

from idunno.gateway.control.messages import ControlResponse, encode, from_gateway
from idunno.gateway.inference.core import history
from idunno.gateway.inference.core.history import Stages
from idunno.gateway.inference.core.request import RoundTrip
from idunno.scheduler.api.applications import Application, Stage, Variant
from tests.support.fake_gateway import World

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def test_a_request_is_found_by_the_id_in_its_response_with_the_time_of_each_stage() -> None:
    world = World(holds=True)
    world.client.send(b"POST /models/digits HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n")
    world.now += 1
    world.client.send(b"[1,2,3,4]")
    (asked,) = world.predictions.asked
    asked.trip = RoundTrip(sent=world.now + 2, returned=world.now + 9, compute_s=4, worker="n2")
    world.now += 14
    world.predictions.go(asked)
    ((_, headers, _),) = world.client.answers()
    (past,) = world.models.history.last("n1")
    assert past.request == headers["x-request-id"]
    assert (past.model, past.version, past.client, past.worker, past.status) == ("digits", 3, "127.0.0.1", "n2", 200)
    assert (past.seconds, past.stages) == (15, Stages(read=1, wait=2, way=3, compute=4, answer=5))


def test_failed_and_traced_requests_outlast_many_others() -> None:
    world = World()
    world.ask("POST", "/models/digits", b"[1, 2]")
    world.ask("POST", "/models/digits", b"[1, 2, 3, 4]", traceparent=PARENT)
    world.ask("POST", "/models/digits", b"[1, 2, 3, 4]", traceparent="00-<b>")
    for _ in range(history.KEPT_MAX):
        world.send("POST", "/models/digits", b"[1, 2, 3, 4]")
    *others, traced, failed = world.models.history.last("n1", limit=10_000)
    assert len(others) == history.KEPT_MAX
    assert (failed.status, traced.traceparent) == (400, PARENT)
    assert "shape" in failed.error
    assert [one.number for one in world.models.history.last("n1", only_traced=True)] == [traced.number]
    assert len(world.models.history.last("n1", after=others[2].number)) == 2


def test_the_node_hears_requests_and_stats() -> None:
    world = World()
    world.ask("POST", "/models/digits", b"[[1, 2, 3, 4], [5, 6, 7, 8]]")
    world.ask("POST", "/models/digits", b"[1, 2]")
    seen = from_gateway(encode(ControlResponse(1, world.models.history.last("n1"), world.models.counts())))
    assert [past.status for past in seen.requests] == [400, 200]
    (stats,) = [counts.stats for counts in seen.counts if counts.model == "digits"]
    assert (stats.answered, stats.rows, stats.failures) == (1, 2, {"invalid-argument": 1})


def test_requests_to_an_application_are_counted_through_its_changes() -> None:
    world = World()
    for labels in ({}, {"team": "a"}):
        world.models.applications.change([Application("digits", [Stage([Variant("digits")])], labels)], [])
        world.models.resolve("digits").stats.add(1, 0.0, 0.1)
    answered = {one.model: one.stats.answered for one in world.models.all_counts()}
    assert (answered["digits"], answered["app:digits"]) == (0, 2)
