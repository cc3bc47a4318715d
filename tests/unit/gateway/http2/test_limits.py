"""Floods end a connection of HTTP/2, and heavy use does not."""

from __future__ import annotations

import random

import pytest
from h2.errors import ErrorCodes
from h2.settings import SettingCodes

from idunno.base.errors import ModelFailed
from idunno.gateway.http.memory import Memory
from idunno.gateway.http2 import frames, pages
from tests.unit.gateway.http2.browser import BEARER, PRIVATE, PUBLIC, begin, end, respond

BODY = random.Random(1).randbytes(1_100_000)
FLOODS = {
    "pings": lambda browser: browser.h2.ping(bytes(8)),
    "settings": lambda browser: browser.h2.update_settings({}),
    "empty frames": lambda browser: browser.h2.send_data(1, b""),
    "window updates": lambda browser: browser.h2.increment_flow_control_window(1),
    "priorities": lambda browser: browser.h2.prioritize(1, weight=2),
    "resets": lambda browser: browser.h2.reset_stream(browser.ask().number),
    "large heads": lambda browser: browser.start(*[("a", "0" * 1_000)] * 50),
}


@pytest.mark.parametrize("flood", FLOODS)
async def test_a_flood_ends_the_connection(little_credit, browser, flood):
    browser.post(None)
    for _ in range(100):
        if not browser.link.closed:
            FLOODS[flood](browser)
            browser.exchange()
    assert (browser.h2.error, browser.link.closed) == (ErrorCodes.ENHANCE_YOUR_CALM, True)


async def test_requests_small_frames_and_time_earn_credit(little_credit, browser):
    for _ in range(60):
        browser.h2.ping(bytes(8))
        assert browser.ask(host=PRIVATE).outcome == 401
    reply = browser.post(None)
    for _ in range(300):
        browser.h2.send_data(reply.number, b"x")
    browser.upload(reply, b"")
    assert browser.calls[0].body.content == b"x" * 300
    for _ in range(4):
        for _ in range(50):
            browser.h2.ping(bytes(8))
        await browser.wait(1)
    assert not browser.link.closed


async def test_a_tab_may_reset_all_streams_but_not_open_more(browser):
    replies = [browser.start() for _ in range(pages.STREAMS_MAX)]
    browser.exchange()
    for reply in replies:
        browser.h2.reset_stream(reply.number)
    browser.exchange()
    assert (len(browser.calls), await browser.is_clean()) == (pages.STREAMS_MAX, True)
    browser.h2.remote_settings.max_concurrent_streams = 1_000
    browser.h2.remote_settings.acknowledge()
    for _ in range(pages.STREAMS_MAX + 1):
        browser.start()
    browser.exchange()
    assert (len(browser.calls), browser.link.closed) == (pages.STREAMS_MAX, True)


@pytest.mark.parametrize(
    ("first", "more"),
    [(b"\xff\xff\xff\0\0\0\0\0\1", b""), (b"\0\0\0\1\0\0\0\0\1", b"\0\x40\0\x09\0\0\0\0\1")],
    ids=["frame", "head"],
)
async def test_little_is_collected_of_what_never_ends(browser, first, more):
    browser.send(first)
    for _ in range(10):
        browser.send(more + bytes(16_384))
    assert browser.link.closed


async def test_a_client_cannot_enlarge_the_table_of_sent_headers(browser):
    browser.h2.update_settings({SettingCodes.HEADER_TABLE_SIZE: 1 << 30})
    assert browser.ask(host=PRIVATE).outcome == 401
    assert browser.server.h2.encoder.header_table_size == frames.TABLE_BYTES_MAX


async def test_a_client_that_reads_no_heads_is_not_read(browser, monkeypatch):
    monkeypatch.setattr("idunno.gateway.http2.connection.CONTROL_BYTES_MAX", 100)
    browser.link.room, replies = 1, []
    while browser.link.is_reading:
        replies.append(browser.start(host=PRIVATE))
        browser.send()
    browser.exchange()
    assert ({reply.outcome for reply in replies}, browser.link.is_reading) == ({401}, True)


class Walk:
    """Random actions of a client and its app. A request's path is the number of its stream."""

    def __init__(self, browser, seed):
        self.browser, self.random = browser, random.Random(seed)
        self.uploads, self.bodies, self.responses = {}, {}, {}
        self.expecting, self.complete = set(), set()

    def some_bytes(self):
        return BODY[: self.random.choice([0, 1, 5_000, 40_000, 150_000])]

    def request(self):
        browser, choose = self.browser, self.random.choice
        body, (host, key) = (
            choose([b"", self.some_bytes(), BODY]),
            choose([(PUBLIC, []), (PRIVATE, [BEARER]), (PRIVATE, [])]),
        )
        headers = key + choose([[], [("content-length", str(len(body)))]]) + choose([[], [("expect", "100-continue")]])
        path = f"/{browser.h2.get_next_available_stream_id()}"
        reply = browser.start(*headers, method="POST", path=path, host=host, ends=not body)
        self.bodies[reply.number], self.uploads[reply.number] = body, memoryview(body)
        if "expect" in dict(headers):
            self.expecting.add(reply.number)

    def upload(self):
        h2 = self.browser.h2
        for number, rest in self.uploads.items():
            for _ in range(self.random.choice([0, 1, 8])):
                is_open = rest and self.browser.is_open(self.browser.replies[number])
                if is_open and (room := min(h2.local_flow_control_window(number), 16_384)):
                    h2.send_data(number, bytes(rest[:room]), end_stream=len(rest) <= room)
                    self.uploads[number] = rest = rest[room:]

    def reset(self):
        # As a client, h2 fails at a 100 on a stream that it has reset.
        replies = [one for one in self.browser.replies.values() if one.statuses or one.number not in self.expecting]
        if replies := list(filter(self.browser.is_open, replies)):
            self.browser.h2.reset_stream(self.random.choice(replies).number)

    def answer(self):
        calls = [call for call in self.browser.calls if not call.request.finished]
        if not calls:
            return
        call, piece, chance = self.random.choice(calls), self.some_bytes(), self.random.random()
        number = int(call.head.path[1:])
        assert call.body.content == self.bodies[number]
        if number not in self.responses and chance < 0.5:
            self.responses[number] = piece
            self.complete.add(number)
            respond(call, piece)
        elif number not in self.responses:
            self.responses[number] = b""
            begin(call)
        elif chance < 0.6:
            self.responses[number] += piece
            call.request.send_chunk(piece)
        elif chance < 0.9:
            self.complete.add(number)
            end(call)
        else:
            call.finish(ModelFailed("it has died"))

    async def step(self):
        browser = self.browser
        actions = [self.request, self.upload, self.reset, self.answer, browser.send, browser.read]
        self.random.choices(actions, [3, 4, 1, 8, 5, 5])[0]()
        if self.random.random() < 0.1:
            await browser.wait(self.random.choice([0, 1, 4]), reads=False)


@pytest.mark.parametrize("seed", range(8))
async def test_random_actions_cut_no_response_unnoticed_and_leave_nothing(browser, seed):
    walk = Walk(browser, seed)
    browser.site.memory = Memory(walk.random.choice([2_000_000, 100_000_000]))
    browser.link.room = walk.random.choice([1, 50_000, 1 << 30])
    browser.set_window(walk.random.choice([5_000, 65_535, 1 << 20]))
    for _ in range(200):
        await walk.step()
    browser.exchange()
    for number, reply in browser.replies.items():
        if reply.outcome == 200:
            assert (number in walk.complete, reply.body == walk.responses[number]) == (True, True)
        elif browser.is_open(reply):
            assert number not in walk.complete
            browser.h2.reset_stream(number)
    browser.exchange()
    assert await browser.is_clean()


async def test_a_connection_keeps_a_few_streams_while_its_address_has_the_most(browser):
    browser.site.streams = pages.SITE_STREAMS_MAX
    for _ in range(pages.STREAMS_MIN + 5):
        browser.start()
    browser.exchange()
    assert (len(browser.calls), browser.link.closed) == (pages.STREAMS_MIN, False)
