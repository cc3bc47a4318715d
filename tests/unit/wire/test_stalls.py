"""A stall timeout waits for a slow link, but not for a silent peer or a dead link."""

import asyncio
import itertools

import pytest

from idunno.wire.calls import BODY_BYTES_MAX, Empty, Method, Role
from idunno.wire.client_session import TRACKED_BYTES
from idunno.wire.rpc import connect_unix
from idunno.wire.stalls import ECHO, ECHO_REPLY, MOVED_BYTES, RECEIPT, StallTimeout, Traffic
from tests.unit.wire.support import LOOPS, TOLD, WHO, Text, serving_unix, until

LIMIT_S = 3.0


async def seconds_until_stall(*, queue_s, moves_for_s, bytes_per_s=250_000):
    """The stream stays silent. Others bring `bytes_per_s`, and an echo takes `queue_s`."""
    loop, stalls = asyncio.get_running_loop(), []
    traffic = Traffic(lambda header: None, lambda header: loop.call_later(queue_s, traffic.heard, ECHO_REPLY))
    began_s = loop.time()
    for tenth in range(int(10 * moves_for_s)):
        loop.call_later(tenth / 10, traffic.received, bytes_per_s // 10)
    with pytest.raises(TimeoutError):
        async with StallTimeout(LIMIT_S, lambda: traffic, lambda: stalls.append(loop.time())):
            await asyncio.Event().wait()
    assert len(stalls) == 1
    return loop.time() - began_s


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    "link",
    [
        pytest.param({"queue_s": 0.01, "moves_for_s": 100}, id="busy and fast"),
        pytest.param({"queue_s": 1_000, "moves_for_s": 0}, id="dead"),
        pytest.param({"queue_s": 1_000, "moves_for_s": 100, "bytes_per_s": 100}, id="a trickle"),
    ],
)
async def test_without_a_moving_queue_it_is_a_plain_timeout(link):
    assert await seconds_until_stall(**link) == pytest.approx(LIMIT_S, abs=0.01)


@pytest.mark.virtual_time
async def test_it_lasts_for_several_rounds_of_a_slow_queue_and_no_more():
    assert 3 * 20 < await seconds_until_stall(queue_s=20, moves_for_s=300) < 7 * 20


@pytest.mark.virtual_time
async def test_it_ends_soon_after_a_slow_link_has_died():
    assert await seconds_until_stall(queue_s=1_000, moves_for_s=50) == pytest.approx(50 + LIMIT_S, abs=0.5)


@pytest.mark.virtual_time
async def test_a_receiver_returns_echoes_in_turn_and_sends_few_receipts():
    at_once, in_turn = [], []
    traffic = Traffic(at_once.append, in_turn.append)
    for _ in range(200):
        traffic.received(MOVED_BYTES)
        await asyncio.sleep(0.01)
    traffic.heard(ECHO)
    assert (at_once, in_turn) == ([RECEIPT] * 4, [ECHO_REPLY])


@pytest.mark.parametrize("loop", LOOPS)
async def test_streams_that_wait_for_a_connection_send_one_item_each_in_turn(loop):
    method, arrivals = Method("test.take", Empty, Empty, Role.READER), []

    async def take(call):
        while (item := await call.receive()) is not None:
            arrivals.append(item.note)
        return Empty()

    async def send(name):
        async with connection.open(method, Empty(), timeout_s=10) as stream:
            for _ in range(3):
                await stream.send(bytes(BODY_BYTES_MAX), name)
            await stream.end()
            await stream.response()

    async with serving_unix() as (path, server, _), await connect_unix(path, 5) as connection:
        server.register(method, take)
        link = connection._link
        link.pause_writing()
        senders = asyncio.gather(*map(send, (b"a", b"b", b"c")))
        await until(lambda: link._senders_waiting == 3)
        link.resume_writing()
        await senders
    assert all(first != second for first, second in itertools.pairwise(arrivals[:6]))


@pytest.mark.parametrize("loop", LOOPS)
async def test_a_large_notification_is_repeated_only_after_it_has_arrived(loop):
    first, second = (Text(letter * TRACKED_BYTES) for letter in "ab")
    async with serving_unix() as (path, _, story), await connect_unix(path, 5) as connection:
        for request in (first, first, second, first, second, Text("small"), Text("small")):
            assert connection.notify(TOLD, request)
        await until(lambda: story.told.count("small") == 2)
        assert [text[0] for text in story.told] == ["a", "b", "s", "s"]
        for _ in range(2):  # each echo returns within a call
            await connection.call(WHO, Empty(), timeout_s=5)
        connection.notify(TOLD, second)
        await until(lambda: story.told[-1] == second.text)
