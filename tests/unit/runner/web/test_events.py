"""A response's events have the size that the gateway allows."""

import json
import random
import tracemalloc

import pytest

from idunno.ipc.inference import WebEvent
from idunno.models.hosted.web import WebRequest
from idunno.runner.web.call import EVENT_BYTES, WHOLE_BYTES_MAX, AppCall
from idunno.runner.web.unsent import SHARED_BYTES_MIN, Unsent
from tests.unit.runner.web.gateway import GET, sending, served

pytestmark = pytest.mark.real_time
JSON = [(b"content-type", b"application/json")]


async def call_with(*chunks):
    call = AppCall(1, GET, b"", False, lambda *_: None)
    await sending(*chunks)({}, call.receive, call.send)
    return call


@pytest.mark.parametrize("seed", range(5))
def test_bytes_leave_the_queue_in_their_order_whatever_the_sizes(seed):
    rng, unsent, expected, taken = random.Random(seed), Unsent(), bytearray(), []
    sizes = [1, 7, SHARED_BYTES_MIN - 1, SHARED_BYTES_MIN, 5 * SHARED_BYTES_MIN]
    for _ in range(500):
        if rng.random() < 0.5:
            unsent.add(chunk := rng.randbytes(rng.choice([0, *sizes])))
            expected += chunk
        else:
            limit = rng.choice(sizes)
            taken.append((unsent.take(limit), expected[:limit]))
            del expected[:limit]
        assert unsent.size == len(expected)
    assert all(data == wanted for data, wanted in taken)


@pytest.mark.parametrize(("size", "first"), [(WHOLE_BYTES_MAX, WHOLE_BYTES_MAX), (WHOLE_BYTES_MAX + 1, EVENT_BYTES)])
async def test_an_earlier_gateway_gets_no_announcement(size, first):
    event, data = (await call_with(bytes(size))).event(0, 0)
    assert (event, len(data)) == (WebEvent(200, [], is_last=size == first), first)


async def test_a_first_event_that_fits_is_not_announced():
    assert (await call_with(b"ab", b"c")).event(0, 3) == (WebEvent(200, [], is_last=True), b"abc")


async def test_no_step_gets_more_than_a_whole_response_may_have():
    call = await call_with(bytes(WHOLE_BYTES_MAX + 5))
    assert call.event(0, 2 * WHOLE_BYTES_MAX) == (WebEvent(waiting=WHOLE_BYTES_MAX + 5), b"")
    assert call.event(0, 2 * WHOLE_BYTES_MAX)[0] == WebEvent(200, waiting=5)


async def test_after_one_announcement_come_pieces_that_may_be_asked_for_again():
    async with served(sending(b"abcdef", headers=JSON)) as gateway:
        assert await gateway.step("open", request=GET, bytes_max=5) == (WebEvent(waiting=6), b"")
        for _ in range(2):
            assert await gateway.step("next", bytes_max=2) == (WebEvent(200, JSON, waiting=4), b"ab")
        assert await gateway.step("next", sequence=1, bytes_max=1) == (WebEvent(200, waiting=3), b"c")
        assert await gateway.step("next", sequence=2, bytes_max=9) == (WebEvent(200, is_last=True), b"def")


async def test_a_row_that_comes_whole_after_an_announcement_is_observed_once():
    output = list(range(2_000))
    body, row = json.dumps(output).encode(), WebRequest("POST", b"/predict", headers=JSON)
    async with served(sending(body, headers=JSON)) as gateway:
        assert await gateway.step("open", body=b"{}", request=row, bytes_max=9) == (WebEvent(waiting=len(body)), b"")
        for _ in range(2):
            assert await gateway.step("next", bytes_max=len(body)) == (WebEvent(200, JSON, is_last=True), body)
        assert gateway.rows == [{"output": output}]


async def test_slow_readers_share_the_body_of_the_app():
    body, calls = bytes(WHOLE_BYTES_MAX), []
    tracemalloc.start()
    try:
        for _ in range(20):
            calls.append(call := await call_with(body))
            call.event(0, EVENT_BYTES)
            assert len(call.event(0, EVENT_BYTES)[1]) == EVENT_BYTES
        assert tracemalloc.get_traced_memory()[1] < len(body) / 4
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("kind", [lambda buffer: buffer, memoryview])
async def test_the_app_may_reuse_its_buffer(kind):
    buffer = bytearray(SHARED_BYTES_MIN)
    call = await call_with(kind(buffer))
    buffer[0] = 1
    assert call.event(0, 0)[1] == bytes(SHARED_BYTES_MIN)
