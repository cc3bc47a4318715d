"""A WSGI app's responses, on their way from its threads to the loop."""

import asyncio
import sys
import threading

import pytest

from idunno.runtimes.web.handler_threads import HandlerThreads
from idunno.runtimes.web.wsgi import UNSENT_MAX, WsgiAdapter

WAIT_S = 30


def begin(adapter, send, path="/"):
    received = asyncio.Queue()
    received.put_nowait({"type": "http.request"})
    scope = {"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": [], "http_version": "1.1"}
    return asyncio.create_task(adapter(scope, received.get, send))


async def body_of(adapter, path="/"):
    sent = asyncio.Queue()
    await asyncio.wait_for(begin(adapter, sent.put, path), WAIT_S)
    return b"".join(sent.get_nowait().get("body", b"") for _ in range(sent.qsize()))


async def test_handlers_overlap_up_to_their_threads_and_each_response_keeps_its_order():
    together, threads = threading.Barrier(4, timeout=WAIT_S), set()

    def app(environ, start_response):
        threads.add(threading.get_ident())
        together.wait()
        start_response("200 OK", [])(environ["PATH_INFO"].encode())
        return (b"%d" % digit for digit in range(10))

    adapter = WsgiAdapter(app, 4, None)
    bodies = await asyncio.gather(*(body_of(adapter, f"/{number}/") for number in range(12)))
    assert bodies == [b"/%d/0123456789" % number for number in range(12)]
    assert len(threads) == 4


async def test_a_body_is_sent_while_the_app_still_works_after_it():
    has_arrived, sent = threading.Event(), asyncio.Queue()

    class Chunks(list):
        def close(self):
            assert has_arrived.wait(WAIT_S)

    def app(environ, start_response):
        start_response("200 OK", [("Content-Length", "2")])
        return Chunks([b"ok"])

    serving = begin(WsgiAdapter(app, 1, None), sent.put)
    assert (await sent.get())["headers"] == [(b"content-length", b"2")]
    assert (await sent.get())["body"] == b"ok"
    has_arrived.set()
    await serving


async def test_a_failed_send_ends_an_endless_response_which_was_never_far_ahead():
    made = []

    def app(environ, start_response):
        start_response("200 OK", [])
        while True:
            made.append(b"x")
            yield b"x"

    async def send(event):
        raise RuntimeError("refused")

    with pytest.raises(RuntimeError, match="refused"):
        await asyncio.wait_for(begin(WsgiAdapter(app, 1, None), send), WAIT_S)
    assert len(made) <= UNSENT_MAX


@pytest.mark.parametrize(("has_started", "expected"), [(False, [500, b"sorry", b""]), (True, [200])])
async def test_an_error_page_is_sent_only_with_its_own_status(has_started, expected):
    def app(environ, start_response):
        if has_started:
            start_response("200 OK", [])
        try:
            return [b"%d" % int("one")]
        except ValueError:
            start_response("500 Internal Server Error", [], sys.exc_info())
            return [b"sorry"]

    sent = []

    async def send(event):
        sent.append(event.get("status") or event["body"])

    with pytest.raises(ValueError, match="one"):
        await asyncio.wait_for(begin(WsgiAdapter(app, 1, None), send), WAIT_S)
    assert sent == expected


async def test_the_only_thread_survives_an_exception():
    def app(environ, start_response):
        start_response("200 OK", [])
        return [b"%d" % int(environ["PATH_INFO"][1:])]

    adapter = WsgiAdapter(app, 1, None)
    with pytest.raises(ValueError, match="one"):
        await body_of(adapter, "/one")
    assert await body_of(adapter, "/1") == b"1"


async def test_a_request_that_is_cancelled_while_it_waits_for_a_thread_never_runs():
    calls, handlers = [], HandlerThreads(0)
    serving = begin(WsgiAdapter(lambda *arguments: calls.append(arguments), 1, handlers), asyncio.Queue().put)
    await asyncio.sleep(0)
    serving.cancel()
    await asyncio.wait([serving])
    handlers.shutdown()
    handlers.work()
    assert not calls
