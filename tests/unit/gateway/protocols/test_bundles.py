# Concurrent requests of one row travel as one, and no client can tell.
from __future__ import annotations

import asyncio
import json
from typing import Any

import msgspec
import pytest

from idunno.base.errors import DeadlineExceeded, InvalidArgument, ModelFailed
from idunno.features.accuracy.core.segments import Chunk
from idunno.gateway.access.core.keys import Key, Keys
from idunno.gateway.control.messages import Address
from idunno.gateway.inference.core.request import Outputs, RoundTrip
from idunno.gateway.inference.service import InferenceService
from idunno.gateway.protocols.common.bundles import REQUESTS_MAX
from idunno.gateway.server import HttpServer
from idunno.wire.http_keys import hash_key, make_key
from tests.support.fake_models import FakePredictions
from tests.unit.gateway.transport import Client

NATIVE, TENSORS = "/models/digits", "/v2/models/digits/infer"


def tensor(row: list[float], **more: Any) -> dict[str, Any]:
    return {"inputs": [{"name": "image", "shape": [1, 1, 2, 2], "datatype": "FP32", "data": row}], **more}


def rows(count: int = 3) -> list[list[float]]:
    return [[n, 0.5 * 10 ** (n % 3), -1, 2] for n in range(count)]  # of different lengths


class World:
    """A gateway whose model has just run two requests in one batch."""

    def __init__(self, *, key: Key | None = None, compute_s: float = 0.0001, merged: bool = True) -> None:
        self.now, self.model, keys = 100.0, FakePredictions(holds=True), Keys()
        self.keys = keys
        route = self.model.routes["digits"]
        signature = msgspec.structs.replace(route.signature, batched=True, merged=merged)
        self.model.routes["digits"] = msgspec.structs.replace(route, signature=signature)
        self.service, self._compute_s = InferenceService(self.model, lambda: self.now), compute_s
        keys.change([key] if key else [])
        address = Address("", key is not None)
        self.site = HttpServer(self.model, lambda: self.now, service=self.service, address=address, keys=keys)._site
        self.site.clock = lambda: self.now

    async def send(self, path: str, bodies: list[Any], headers: str = "") -> list[Client]:
        """Each on a connection of its own, within one iteration of the loop."""
        clients = [Client(self.site) for _ in bodies]
        for client, value in zip(clients, bodies, strict=True):
            body = json.dumps(value).encode()
            head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {len(body)}\r\n\r\n"
            client.send(head.encode() + body)
        await asyncio.sleep(0)
        return clients

    async def send_twice(self, path: str, bodies: list[Any], headers: str = "") -> list[Client]:
        """The first time they take the ordinary path, whose responses become `expected`."""
        first = await self.send(path, bodies, headers)
        assert set(self.run()) == {1}
        self.expected = responses(first)
        return await self.send(path, bodies, headers)

    def run(self) -> list[int]:
        """Run what waits as one batch. Returns how many requests each part stands for."""
        batch, self.model.asked, trip = self.model.asked, [], RoundTrip(self.now, self.now, self._compute_s)
        for request in batch:
            request.trip = trip
            self.model.go(request)
        return [request.count for request in batch]


def responses(clients: list[Client]) -> list[object]:
    answers = [answer for client in clients for answer in client.answers()]
    return [(status, headers | {"x-request-id": ""}, body) for status, headers, body in answers]


@pytest.mark.parametrize(
    ("path", "bodies"),
    [
        (NATIVE, rows()),
        (NATIVE + "?unknown=100%25", rows()),
        (TENSORS, [tensor(row) for row in rows()]),
        (TENSORS, [tensor(row, id='%b "data":[1]', outputs=[{"name": "scores"}] * 2) for row in rows()]),
        (TENSORS, [tensor(row, parameters={"timeout": 10**9, "unknown": 1}) for row in rows()]),
    ],
)
async def test_a_bundle_gives_the_responses_of_the_ordinary_path(path: str, bodies: list[Any]) -> None:
    world = World()
    clients = await world.send_twice(path, bodies, "Connection: keep-alive\r\n")
    assert world.run() == [3]
    assert responses(clients) == world.expected


@pytest.mark.parametrize(("path", "bodies"), [(NATIVE, rows()), (TENSORS, [tensor(row) for row in rows()])])
@pytest.mark.parametrize("is_tracked", [True, False])
async def test_a_tracked_model_keeps_each_response_by_its_id(path: str, bodies: list[Any], is_tracked: bool) -> None:
    world, chunks = World(), list[Chunk]()
    world.model.routes["digits"] = msgspec.structs.replace(world.model.routes["digits"], is_tracked=is_tracked)
    world.service.kept.send = lambda model, chunk: chunks.append(msgspec.msgpack.decode(chunk, type=Chunk))
    clients = await world.send_twice(path, bodies)
    assert world.run() == [3]
    world.service.kept.flush()
    entries = [
        (f"{one.gateway}{number:x}", rest) for one in chunks for number, *rest in msgspec.msgpack.decode(one.entries)
    ]
    assert [id_ for id_, _ in entries[3:]] == [
        client.answers()[0][1]["x-request-id"] for client in clients
    ] * is_tracked
    assert [rest for _, rest in entries[3:]] == [rest for _, rest in entries[:3]]


async def test_each_request_of_a_bundle_is_counted_and_traced() -> None:
    world, count = World(), REQUESTS_MAX + 2
    clients = await world.send_twice(NATIVE, rows(count))
    assert world.run() == [REQUESTS_MAX, 2]
    stats, past = world.service.endpoint("digits").stats, world.service.history.last("n1", limit=count)
    assert (stats.answered, stats.rows, sum(stats.classes)) == (2 * count,) * 3
    assert [one.request for one in reversed(past)] == [client.answers()[0][1]["x-request-id"] for client in clients]
    assert {(one.model, one.version, one.client, one.rows) for one in past} == {("digits", 3, "127.0.0.1", 1)}
    assert (len({one.request for one in past}), world.site.memory.used) == (count, 0)


@pytest.mark.parametrize(
    ("path", "other"),
    [
        *((NATIVE, other) for other in ([1, 2, 3], [1, 2, 3, None], rows(2), [1, 2, 3, 1e39])),
        *((TENSORS, other) for other in (tensor([1, 2, 3]), tensor([1, 2, 3, 4], id="mine"))),
    ],
)
async def test_another_body_stays_outside(path: str, other: Any) -> None:
    world, (first, second) = World(), rows(2) if path == NATIVE else map(tensor, rows(2))
    clients = await world.send_twice(path, [first, other, second, first])
    assert world.run()[-1] == 3
    assert responses(clients) == world.expected


@pytest.mark.parametrize(
    ("more", "header"),
    [
        ({"merged": False}, ""),
        ({"compute_s": 0.1}, ""),
        ({}, f"Traceparent: 00-{'1' * 32}-{'2' * 16}-01\r\n"),
        ({}, f"X-B3-TraceId: {'1' * 16}\r\nX-B3-SpanId: {'2' * 16}\r\n"),
        ({}, "Cache-Control: no-cache\r\n"),
    ],
)
async def test_some_requests_are_never_bundled(more: dict[str, Any], header: str) -> None:
    world = World(**more)
    await world.send_twice(NATIVE, rows(), header)
    assert world.run() == [1, 1, 1]


@pytest.mark.parametrize(("rate", "counts", "statuses"), [(0, [3], [200] * 3), (5, [1, 1], [200, 200, 429])])
async def test_a_key_keeps_its_user_and_its_rate_limit(rate: int, counts: list[int], statuses: list[int]) -> None:
    secret = make_key()[0]
    world = World(key=Key("k1", hash_key(secret.encode()), "shop", "user", rate))
    clients = await world.send_twice(NATIVE, rows(), f"Authorization: Bearer {secret}\r\n")
    assert world.run() == counts
    assert [client.answers()[0][0] for client in clients] == statuses
    assert {one.client for one in world.service.history.last("n1")} == {"shop"}
    assert [state.requests for state in world.keys] == [6]


@pytest.mark.parametrize("outcome", [ModelFailed("row 1: no"), Outputs(3, (b"1",) * 3, note="a note"), Outputs(3)])
async def test_after_an_error_or_a_note_each_waiting_request_gets_its_own_outcome(outcome: Any) -> None:
    world = World()
    clients = await world.send_twice(NATIVE, rows())
    bundle, world.now = world.model.asked.pop(), 101.0
    bundle.failed_attempts = 1
    clients[0].leave()
    (bundle.done if isinstance(outcome, Outputs) else bundle.failed)(outcome)
    assert [(one.deadline, one.failed_attempts) for one in world.model.asked] == [(130.0, 1)] * 2
    world.model.asked.pop(0).failed(InvalidArgument("no"))
    world.run()
    assert (clients[1].answers()[0][0], responses(clients[2:])) == (400, world.expected[2:])
    await world.send_twice(NATIVE, rows())
    assert world.run() == [1, 1, 1]


async def test_binary_outputs_are_written_by_the_ordinary_path() -> None:
    world = World()
    clients = await world.send_twice(TENSORS, [tensor(row, parameters={"binary_data_output": True}) for row in rows()])
    assert (world.run(), world.run()) == ([3], [1, 1, 1])
    assert responses(clients) == world.expected


async def test_a_bundle_times_out_as_its_requests_do() -> None:
    world = World()
    clients = await world.send_twice(NATIVE, rows())
    world.model.error = DeadlineExceeded("too late")
    assert (world.run(), world.model.asked) == ([3], [])
    assert [client.answers()[0][0] for client in clients] == [504] * 3
    assert world.service.endpoint("digits").stats.failed == 3


async def test_limited_key_is_bundled_until_it_nears_its_rate_limit() -> None:
    secret = make_key()[0]
    header = f"Authorization: Bearer {secret}\r\n"
    world = World(key=Key("k1", hash_key(secret.encode()), "shop", "user", 300, ("predict",), ("*",)))
    await world.send_twice(NATIVE, rows(), header)
    assert world.run() == [3]
    await world.send(NATIVE, rows() * 100, header)
    assert sum(world.run()) == 300 - 6
