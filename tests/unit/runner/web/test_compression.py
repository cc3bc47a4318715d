"""Scripts and style sheets are compressed, and nothing else."""

import asyncio
import gzip
import random
import threading
import zlib

import pytest

from idunno.models.hosted.web import WebRequest
from idunno.runner.web.compression import SLICE_BYTES, CompressingCall
from tests.unit.runner.web.gateway import WAIT_S, Refused, sending, served

pytestmark = pytest.mark.real_time
SCRIPT = random.Random(0).randbytes(1_000).hex().encode()
TYPE, LENGTH = (b"content-type", b"text/javascript"), (b"content-length", b"%d" % len(SCRIPT))
GZIP, VARY = (b"accept-encoding", b"gzip, deflate, br"), (b"vary", b"Accept-Encoding")


def asking(*headers, method="GET", may_compress=True):
    return WebRequest(method, b"/a.js", headers=list(headers), may_compress=may_compress)


async def response_to(request, *headers, status=200):
    call = CompressingCall(1, request, b"", False, lambda *_: None)
    await sending(SCRIPT, headers=headers, status=status)({}, call.receive, call.send)
    event, body = call.event(0, 0)
    assert event.is_last
    return event.headers, body


async def begun(*headers):
    call = CompressingCall(1, asking(GZIP), b"", False, lambda *_: None)
    await call.send({"type": "http.response.start", "status": 200, "headers": [TYPE, *headers]})
    return call, lambda body, more=True: call.send({"type": "http.response.body", "body": body, "more_body": more})


@pytest.mark.parametrize(
    ("kind", "accepted", "etag"),
    [
        (b"text/javascript", b"gzip", b'"1"'),
        (b"Text/CSS ; charset=utf-8", b"br, GZIP ; Q=0.1", b'W/"1"'),
        (b"application/x-javascript", b"*", b'"1"'),
        (b"application/ecmascript", b"*;q=0, x-gzip", b'"1"'),
    ],
)
async def test_a_compressed_response_has_headers_to_match(kind, accepted, etag):
    own = [(b"Content-Type", kind), LENGTH, (b"ETag", etag), (b"Accept-Ranges", b"bytes"), (b"Vary", b"Origin")]
    headers, body = await response_to(asking((b"accept-encoding", accepted)), *own)
    changed = [(b"ETag", b'W/"1"'), (b"vary", b"Origin, Accept-Encoding"), (b"content-encoding", b"gzip")]
    assert (headers, gzip.decompress(body)) == ([own[0], *changed], SCRIPT)


@pytest.mark.parametrize(
    "asked",
    [
        asking(),
        asking(GZIP, method="HEAD"),
        asking(GZIP, (b"range", b"bytes=0-")),
        asking(GZIP, (b"cache-control", b"max-age=0, No-Transform")),
        *(asking((b"accept-encoding", one)) for one in (b"br", b"gzip;q=0", b"*, gzip;q=0.000", b"*;q=0", b"gzip;q=")),
    ],
)
async def test_other_clients_get_the_apps_bytes_with_vary(asked):
    own = [TYPE, LENGTH, (b"etag", b'"1"')]
    assert await response_to(asked, *own) == ([*own, VARY], SCRIPT)


@pytest.mark.parametrize("vary", [b"*", b"Origin, accept-encoding"])
async def test_vary_is_not_repeated(vary):
    assert (await response_to(asking(), TYPE, (b"vary", vary)))[0] == [TYPE, (b"vary", vary)]


@pytest.mark.parametrize(
    ("status", "own"),
    [
        (200, []),
        (200, [(b"content-type", b"text/html")]),
        (200, [(b"content-type", b"application/json; like=text/css")]),
        (206, [TYPE]),
        (404, [TYPE]),
        (200, [TYPE, (b"Content-Encoding", b"br")]),
        (200, [TYPE, (b"content-range", b"bytes 0-1999/2000")]),
        (200, [TYPE, (b"cache-control", b"public"), (b"cache-control", b"no-transform")]),
        (200, [TYPE, (b"repr-digest", b"sha-256=:a:")]),
        (200, [TYPE, (b"content-length", b"many")]),
        (200, [TYPE, (b"content-length", b"3000"), LENGTH]),
    ],
)
async def test_other_responses_are_unchanged(status, own):
    assert await response_to(asking(GZIP), *own, status=status) == (own, SCRIPT)


@pytest.mark.parametrize(
    ("size", "may_compress", "expected"), [(1399, True, False), (1400, True, True), (1400, False, False)]
)
async def test_only_more_than_a_packet_at_an_apps_host_is_compressed(size, may_compress, expected):
    async with served(sending(bytes(size), headers=[TYPE, (b"content-length", b"%d" % size)])) as gateway:
        _, headers, body = await gateway.fetch(asking(GZIP, may_compress=may_compress))
    assert (b"vary" in headers, len(body) < size) == (expected, expected)


@pytest.mark.parametrize("chunks", [[SCRIPT[1:]], [SCRIPT[1:], b""], [SCRIPT + b";"], [SCRIPT[1:], b";;"]])
async def test_a_body_of_another_length_breaks_off(chunks):
    async with served(sending(*chunks, headers=[TYPE, LENGTH])) as gateway:
        with pytest.raises(Refused):
            await gateway.fetch(asking(GZIP))


async def test_a_body_is_complete_at_its_length_while_its_handler_runs_on():
    has_arrived, done = threading.Event(), []

    def app(environ, start_response):
        start_response("200 OK", [("Content-Type", "text/css"), ("Content-Length", str(len(SCRIPT)))])
        yield SCRIPT
        assert has_arrived.wait(WAIT_S)
        yield b""
        done.append(True)

    async with served(app) as gateway:
        assert gzip.decompress((await gateway.fetch(asking(GZIP)))[2]) == SCRIPT
        has_arrived.set()
        await gateway.until_idle()
        assert (done, gateway.failures) == ([True], [])


async def test_each_message_of_a_stream_can_be_read_at_once():
    (call, send), reader = await begun(), zlib.decompressobj(31)
    for number, chunk in enumerate([b"a", SCRIPT, b"b"]):
        await send(chunk)
        event, data = call.event(number, 0)
        assert (reader.decompress(data), event.is_last, reader.eof) == (chunk, False, False)
    await send(b"", more=False)
    event, data = call.event(3, 0)
    assert (reader.decompress(data), event.is_last, reader.eof) == (b"", True, True)


async def test_a_large_body_shares_the_loop():
    (call, send), turns = await begun(), 0
    sent = asyncio.create_task(send(bytes(20 * SLICE_BYTES + 1), more=False))
    while not sent.done():
        turns += 1
        await asyncio.sleep(0)
    assert turns >= 20
    assert gzip.decompress(call.event(0, 0)[1]) == bytes(20 * SLICE_BYTES + 1)


async def test_a_body_cannot_be_ended_after_a_part_of_it_was_cancelled():
    call, send = await begun()
    sent = asyncio.create_task(send(bytes(3 * SLICE_BYTES)))
    await asyncio.sleep(0)
    sent.cancel()
    await asyncio.wait([sent])
    with pytest.raises(RuntimeError):
        await send(b"", more=False)
    assert not call.is_complete


async def test_a_response_may_end_early_once_its_client_has_left():
    call, send = await begun(LENGTH)
    call.close(0.0)
    await send(b"a", more=False)


def static_files(folder):
    return pytest.importorskip("starlette.staticfiles").StaticFiles(directory=folder)


def send_file(folder):
    flask = pytest.importorskip("flask")
    app = flask.Flask("files")
    app.get("/a.js")(lambda: flask.send_file(folder / "a.js"))
    return app


@pytest.mark.parametrize("make_app", [static_files, send_file])
async def test_frameworks_recognise_the_weak_form_of_their_etag(tmp_path, make_app):
    (tmp_path / "a.js").write_bytes(SCRIPT * 100)
    async with served(make_app(tmp_path)) as gateway:
        _, headers, body = await gateway.fetch(asking(GZIP), 1)
        assert gzip.decompress(body) == SCRIPT * 100
        weak = headers[b"etag"]
        assert weak.startswith(b'W/"')
        for call, etag in enumerate([weak, weak[2:]], 2):
            status, headers, _ = await gateway.fetch(asking(GZIP, (b"if-none-match", b'"0", ' + etag)), call)
            assert (status, headers[b"etag"], headers.get(b"vary")) == (304, etag, None)
