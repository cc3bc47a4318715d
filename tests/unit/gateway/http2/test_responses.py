"""Responses over HTTP/2: their heads, flow control, and their end."""

from __future__ import annotations

import asyncio
import gc
import random
import weakref

import pytest

from idunno.base.errors import ModelFailed
from idunno.gateway.http import config
from idunno.gateway.http2.connection import LAST_STREAM
from tests.unit.gateway.http2.browser import PRIVATE, begin, end, respond

BODY = random.Random(1).randbytes(300_000)


@pytest.mark.parametrize(("method", "status"), [("HEAD", 200), ("GET", 204), ("GET", 304)])
async def test_some_responses_have_no_body(browser, method, status):
    browser.set_window(0)
    reply = browser.ask(method=method)
    respond(browser.calls[0], b"abc", (b"content-length", b"3"), status=status)
    browser.exchange()
    assert (reply.outcome, reply.body, await browser.is_clean()) == (status, b"", True)
    assert ((b"content-length", b"3") in reply.headers) == (method == "HEAD")


@pytest.mark.parametrize("size", [0, *range(32_700, 32_706), 50_000])
async def test_a_head_of_any_size_keeps_its_lines(browser, size):
    headers = [(b"set-cookie", b"a=1"), (b"set-cookie", b"b=2"), (b"date", b"x: " + b"0" * (size - 20) + b"1")]
    reply = browser.ask()
    browser.server.h2.encoder.encode = _without_huffman(browser.server.h2.encoder.encode)
    respond(browser.calls[0], b"a\r\n\r\nb", *headers)
    browser.exchange()
    assert (reply.outcome, reply.headers, reply.body) == (200, headers, b"a\r\n\r\nb")


def _without_huffman(encode):
    """It takes a second for a large head."""
    return lambda headers: encode(headers, huffman=False)


@pytest.mark.parametrize(("window", "room"), [(1_000, 1 << 30), (65_535, 1), (1 << 20, 40_000)])
async def test_a_large_response_arrives_whole(little_credit, browser, window, room):
    browser.set_window(window)
    browser.link.room, reply = room, browser.ask()
    respond(browser.calls[0], BODY, (b"content-length", b"%d" % len(BODY)))
    assert browser.site.memory.used >= len(BODY)
    assert browser.server.is_transferring
    browser.exchange()
    assert (reply.outcome, reply.body == BODY, await browser.is_clean()) == (200, True, True)


async def test_small_responses_count_until_they_are_sent(browser):
    browser.set_window(0)
    for _ in range(10):
        browser.ask()
        respond(browser.calls[-1], BODY[:20_000])
    assert browser.site.memory.used == 200_000


async def test_a_full_connection_counts_for_its_app(browser):
    browser.link.room = 1
    browser.ask()
    respond(browser.calls[0], BODY)
    assert browser.site.memory.share("shop").responses.used == browser.site.memory.used


@pytest.mark.parametrize("room", [1, 1 << 30])
async def test_streams_take_turns(browser, room):
    browser.set_window(1 << 20)
    browser.link.room, replies = room, [browser.ask() for _ in range(3)]
    for call in browser.calls:
        respond(call, BODY)
    browser.exchange()
    assert [reply.body == BODY for reply in replies] == [True] * 3
    assert all(browser.frames[:20].count(reply.number) >= 4 for reply in replies)


async def test_a_blocked_stream_delays_no_other_and_is_reset_alone(browser):
    blocked, live = browser.ask(), browser.ask()
    browser.unread.add(blocked.number)
    respond(browser.calls[0], BODY)
    begin(browser.calls[1])
    for second in range(int(config.PAUSE_S) + 2):
        browser.calls[1].request.send_chunk(b"x")
        await browser.wait(1)
        assert len(live.body) == second + 1
        assert not blocked.outcome or second > 60
    end(browser.calls[1])
    browser.exchange()
    assert (blocked.outcome, live.outcome, await browser.is_clean()) == ("INTERNAL_ERROR", 200, True)


async def test_a_stream_that_waits_for_its_turn_is_not_stalled(browser):
    browser.link.room, replies = 1, [browser.ask() for _ in range(5)]
    for call in browser.calls:
        respond(call, BODY[:40_000])
    for _ in range(10):
        await browser.wait(30, reads=False)
        browser.read()
        browser.send()
    browser.exchange()
    assert [(reply.outcome, len(reply.body)) for reply in replies] == [(200, 40_000)] * 5


async def test_a_client_that_reads_nothing_is_dropped(browser):
    browser.link.room = 1
    browser.ask()
    respond(browser.calls[0], BODY)
    await browser.wait(60, reads=False)
    assert not browser.link.closed
    await browser.wait(15, reads=False)
    assert browser.link.closed


@pytest.mark.parametrize("size", [10, len(BODY)])
@pytest.mark.parametrize("is_sized", [False, True])
async def test_a_broken_response_is_a_reset(browser, is_sized, size):
    reply = browser.ask()
    (call,) = browser.calls
    begin(call, *[(b"content-length", b"%d" % size)] * is_sized)
    call.request.send_chunk(BODY[:size])
    call.finish(ModelFailed("it has died"))
    browser.exchange()
    assert (reply.has_ended, reply.reset, await browser.is_clean()) == (False, "INTERNAL_ERROR", True)


async def test_a_stop_waits_until_the_client_has_read_all(browser):
    browser.set_window(1 << 20)
    browser.h2.increment_flow_control_window(1 << 20)
    first = browser.ask()
    browser.server.shut_down()
    second = browser.ask(host=PRIVATE)  # it has crossed the GOAWAY
    late = browser.ask()
    assert browser.h2.last_streams == [LAST_STREAM, second.number]
    assert (second.outcome, late.outcome) == (401, "REFUSED_STREAM")
    respond(browser.calls[0], BODY)
    await browser.wait(60, reads=False)
    assert not browser.link.closed  # the client's window updates would be answered with a reset
    browser.exchange()
    assert (first.outcome, first.body == BODY, browser.link.closed) == (200, True, True)


@pytest.mark.parametrize("answers", [False, True])
async def test_an_idle_connection_goes_away(browser, answers):
    browser.ask()
    await browser.wait(100)  # a quiet app is no idleness
    respond(browser.calls[0])
    browser.exchange()
    await browser.wait(config.IDLE_S)
    assert not browser.h2.last_streams
    for _ in range(int(config.LINGER_S) + 2):
        await browser.wait(1, reads=answers)
        browser.read()
    assert (browser.h2.last_streams, browser.link.closed) == ([LAST_STREAM, 1], True)


async def test_a_node_that_stops_soon_keeps_no_connection(browser):
    browser.site.is_unready = True
    await browser.wait(1)
    assert (browser.h2.error, browser.link.closed) == (0, True)


async def test_a_finished_stream_needs_no_collector(browser):
    reply = browser.post(1, host="other.test")
    stream = weakref.ref(browser.server.streams[reply.number])
    browser.h2.reset_stream(reply.number)
    gc.disable()
    try:
        browser.exchange()
        await asyncio.sleep(0)
        assert stream() is None
    finally:
        gc.enable()
