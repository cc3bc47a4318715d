"""Which requests over HTTP/2 reach an app, and how."""

from __future__ import annotations

import asyncio
import random

import pytest

from idunno.gateway.http import config
from idunno.gateway.http.memory import Memory
from idunno.gateway.http2.pages import FIRST_WINDOW_BYTES
from tests.unit.gateway.http2.browser import BEARER, PRIVATE, PUBLIC, begin, end, respond
from tests.unit.gateway.protocols.web.front import DOMAIN

BODY = random.Random(1).randbytes(1_200_000)


async def test_each_stream_is_authorized_by_its_own_authority(browser):
    browser.ask()
    browser.ask(BEARER, host=PRIVATE)
    assert len(browser.calls) == 2
    assert [browser.ask(host=host).outcome for host in (PRIVATE, f"{PRIVATE.upper()}:443")] == [401, 401]
    assert browser.ask(("host", PRIVATE), host="").outcome == 401
    assert len(browser.calls) == 2


async def test_a_host_that_is_no_longer_an_apps_ends_its_connection(browser):
    browser.ask()
    respond(browser.calls[0])
    browser.front.assign({})
    assert (browser.ask().outcome, browser.link.closed) == (421, True)


@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_other_hosts_are_misdirected(browser, method):
    hosts = (DOMAIN, f"absent.{DOMAIN}", "localhost", "127.0.0.1", f"a@{PUBLIC}", f"{PUBLIC} {DOMAIN}")
    assert {browser.ask(BEARER, method=method, host=host, path="/models").outcome for host in hosts} == {421}
    assert await browser.is_clean()


@pytest.mark.parametrize(
    ("headers", "options"),
    [
        ([("a", f"b\r\nhost: {PRIVATE}")], {}),
        ([("a", "b\nc: d")], {}),
        ([("a\r\nb", "c")], {}),
        ([("a: b", "c")], {}),
        ([(":public", "")], {}),
        ([("host", PRIVATE)], {}),
        ([("transfer-encoding", "chunked")], {}),
        ([("upgrade", "websocket")], {}),
        ([("content-length", "-1")], {}),
        ([], {"path": "/ HTTP/1.1\r\n\r\nGET /"}),
    ],
)
async def test_a_malformed_head_ends_the_connection(browser, headers, options):
    browser.ask(*headers, **options)
    assert (browser.calls, browser.h2.error, browser.link.closed) == ([], 1, True)


@pytest.mark.parametrize(
    ("headers", "options", "status"),
    [
        ([], {"path": f"https://{PRIVATE}/"}, 400),
        ([], {"path": "/a b"}, 400),
        ([], {"path": "/a\tb"}, 400),
        ([], {"method": "GET /a"}, 400),
        ([], {"method": "UNKNOWN"}, 400),
        ([(":protocol", "websocket")], {"method": "CONNECT"}, 400),
        ([("a(", "b")], {}, 400),
        ([("content-length", "5")], {"method": "POST"}, 400),
        ([("content-length", str(1 << 30))], {"method": "POST"}, 400),
        ([("content-length", "9" * 30)], {"method": "POST", "ends": False}, 400),
        ([("a", "0" * config.HEAD_BYTES_MAX)], {"method": "HEAD"}, 431),
    ],
)
async def test_an_invalid_request_is_refused_alone(browser, headers, options, status):
    browser.front.with_container()
    assert (browser.ask(*headers, **options).outcome, browser.calls) == (status, [])
    await browser.wait(5)
    assert await browser.is_clean()


async def test_there_is_no_tunnel(browser):
    browser.front.with_container()
    browser.ask(("idunno-declined-upgrade", "websocket"), ("sec-websocket-key", "a"))
    browser.h2.send_headers(3, [(":method", "CONNECT"), (":authority", PUBLIC)])
    browser.send()
    assert [(call.head.method, bool(call.head.tunnel)) for call in browser.calls] == [("GET", False)]


@pytest.mark.parametrize("has_trailers", [False, True])
@pytest.mark.parametrize("pieces", [[b"1234"], [b"123456"], [b"12345", b"6"], []])
async def test_a_body_of_the_wrong_length_reaches_no_app(browser, pieces, has_trailers):
    reply = browser.post(5)
    for piece in pieces:
        browser.upload(reply, piece, ends=False)
    if has_trailers:
        browser.h2.send_headers(reply.number, [("a", "b")], end_stream=True)
    else:
        browser.h2.end_stream(reply.number)
    browser.exchange()
    assert not browser.calls
    assert reply.reset == "PROTOCOL_ERROR" or browser.h2.error == 1


@pytest.mark.parametrize("key", [[], [BEARER]])
@pytest.mark.parametrize(("size", "is_sized"), [(0, True), (0, False), (len(BODY), True), (len(BODY), False)])
async def test_a_body_arrives_whole_and_without_its_trailers(browser, size, is_sized, key):
    reply = browser.post(size if is_sized else None, *key, host=PRIVATE if key else PUBLIC)
    assert not browser.upload(reply, BODY[:size], ends=False)
    assert not browser.calls
    browser.h2.send_headers(reply.number, [("late", "1")], end_stream=True)
    browser.exchange()
    (call,) = browser.calls
    headers = dict(call.head.headers)
    assert (call.body.content, headers[b"content-length"]) == (BODY[:size], b"%d" % size)
    assert not headers.keys() & {b"late", b"connection", b"transfer-encoding"}
    respond(call)
    browser.exchange()
    assert (reply.outcome, await browser.is_clean()) == (200, True)


async def test_cookies_are_joined_before_ours_are_removed(browser):
    browser.ask(("cookie", "a=1"), ("cookie", "__Host-idunno-session=x"), ("b", "c"), ("cookie", "d=2"))
    assert [value for name, value in browser.calls[0].head.headers if name == b"cookie"] == [b"a=1; d=2"]


async def test_a_client_that_expects_it_is_told_to_continue(browser):
    reply = browser.post(2, ("expect", "100-continue"))
    assert reply.statuses == [100]
    browser.upload(reply, b"ab")
    respond(browser.calls[0], b"cd")
    browser.exchange()
    assert (reply.statuses, reply.body, reply.has_ended) == ([100, 200], b"cd", True)


async def test_a_body_that_waits_for_memory_blocks_no_other_stream(browser):
    browser.site.memory = Memory(2_000_000)
    first, *waiting = (browser.post(len(BODY), BEARER, host=PRIVATE) for _ in range(20))
    rests = [browser.upload(reply, BODY) for reply in waiting]  # together more than the connection's window
    assert {len(BODY) - len(rest) for rest in rests} == {FIRST_WINDOW_BYTES}
    assert not browser.upload(first, BODY)
    await browser.wait(5)
    respond(browser.calls[0])
    browser.exchange()
    assert not browser.upload(waiting[0], rests[0])
    assert [call.body.content == BODY for call in browser.calls] == [True, True]


async def test_an_early_refusal_arrives_while_the_client_still_sends(browser):
    finishing, endless = (browser.post(len(BODY), host=PRIVATE) for _ in range(2))
    assert (finishing.outcome, endless.outcome) == (401, 401)
    assert not browser.upload(finishing, BODY[48_000:], ends=False)
    for is_last in (False, False, True):
        browser.h2.send_data(finishing.number, bytes(16_000), end_stream=is_last)
    assert browser.ask(host=PRIVATE).outcome == 401  # in the same read as that end
    await browser.wait(config.LINGER_S + 2)
    assert (finishing.reset, endless.reset, await browser.is_clean()) == ("", "NO_ERROR", True)


async def test_an_upload_goes_on_beside_its_early_response(browser):
    browser.front.with_container()
    reply = browser.post(1 << 30)
    (call,) = browser.calls
    begin(call)
    browser.upload(reply, b"later", ends=False)
    assert await asyncio.wait_for(call.request._request.upload.read(100), 1) == b"later"
    end(call)
    browser.exchange()
    assert reply.outcome == 200


async def test_a_reset_cancels_the_call(browser):
    replies = [browser.ask(), browser.ask(), browser.post(10)]
    begin(browser.calls[1])
    replies.append(browser.start())  # in the same read as its reset
    for reply in replies:
        browser.h2.reset_stream(reply.number)
    browser.exchange()
    assert await browser.is_clean()
    assert [call.request.finished for call in browser.calls] == [True, True]


@pytest.mark.parametrize(("size", "outcome"), [(10, 408), (None, 408), (0, "INTERNAL_ERROR")])
async def test_a_request_that_never_ends_is_given_up(browser, size, outcome):
    reply = browser.post(size)
    await browser.wait(60)
    assert not reply.outcome
    await browser.wait(25)
    assert (reply.outcome, browser.calls, await browser.is_clean()) == (outcome, [], True)
