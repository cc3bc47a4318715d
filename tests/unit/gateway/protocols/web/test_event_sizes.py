"""Large responses of an app to readers that take nothing, with the test in its process's place."""

import pytest

from idunno.gateway.control.messages import Address
from idunno.gateway.http.memory import Memory
from idunno.gateway.inference.core import calls
from idunno.gateway.inference.core.request import RoundTrip
from idunno.gateway.inference.core.web_calls import WebResponse
from tests.unit.gateway.protocols.web.front import Front

pytestmark = pytest.mark.virtual_time
MIB, SIZE = 1024 * 1024, 8_000_000
BODY = memoryview(bytes(SIZE))


class App(Front):
    def __init__(self, budget):
        super().__init__(Address(), ())
        self.site.memory, self.steps = Memory(budget), []
        self.backend.submit = self.steps.append

    def ask(self, method="GET"):
        self.send(f"{method} /web/shop/")
        client, write = self.client, self.client.transport.write

        def take_only_a_refusal(data):
            write(data[:100])
            if status_of(client) == 200:
                client.connection.pause_writing()

        client.transport.write = take_only_a_refusal
        return client

    def answer(self, size=SIZE):
        """Answer all steps as a process does. Returns the limits of those that were polls."""
        limits = []
        while self.steps:
            step = self.steps.pop(0)
            message, step.trip = step.web_step, RoundTrip(0.0, worker="n1", process=7)
            if message.step == "open" and size > message.bytes_max:
                step.done(WebResponse(1, status=0, headers=[], body=b"", is_last=False, waiting=size))
            elif message.step != "close":
                data = bytes(BODY[: min(size, message.bytes_max)])
                headers, left = [(b"content-length", b"%d" % size)], size - len(data)
                step.done(WebResponse(1, status=200, headers=headers, body=data, is_last=not left, waiting=left))
                limits += [message.bytes_max] * (message.step == "next")
        return limits


def status_of(client):
    return int(client.transport.written[9:12])


async def test_a_lone_response_is_whole_in_one_step():
    app = App(96 * MIB)
    client = app.ask()
    assert (app.answer(), status_of(client), app.service.calls.open) == ([], 200, set())


@pytest.mark.parametrize("budget", [96 * MIB, 256 * MIB])
async def test_many_slow_readers_stay_within_the_budget_and_small_responses_pass(budget):
    app = App(budget)
    clients = [app.ask() for _ in range(900)]
    app.answer()
    statuses = list(map(status_of, clients))
    assert statuses == sorted(statuses)
    assert 100 <= statuses.count(200) == len(statuses) - statuses.count(429) < len(statuses)
    assert app.site.memory.used < budget * 3 // 4
    clients.append(app.ask())
    app.answer(size=1_000)
    assert status_of(clients[-1]) == 200
    for client in clients:
        client.leave()
    assert not app.site.memory.used


async def test_a_post_is_refused_only_before_it_runs():
    app, statuses = App(16 * MIB), []
    while 429 not in statuses:
        client = app.ask("POST")
        has_run = bool(app.steps)
        app.answer()
        statuses.append(status_of(client))
        assert has_run == (statuses[-1] == 200)
    assert app.site.memory.used < 16 * MIB


async def test_the_call_of_a_slow_reader_is_kept_with_single_bytes():
    app = App(96 * MIB)
    client = app.ask()
    app.answer(size=2 * SIZE)
    for round_ in range(1, 10):
        app.service.calls.clock = lambda now=round_ * (calls.KEEP_ALIVE_S + 1): now
        app.service.calls._sweep()
        assert app.answer(size=2 * SIZE) == [1]
    assert not client.transport.closed
