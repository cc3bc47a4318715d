"""A WebServer with its app in the test's loop, and the gateway's end of its channel."""

import asyncio
import itertools
import os
import tempfile
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

from idunno.ipc import activity
from idunno.ipc.inference import WebStep, decode_response, encode
from idunno.ipc.packets import Packets, pair
from idunno.models.hosted.web import WebRequest
from idunno.runner.web.server import WebServer
from idunno.runtimes.web.host import Host

WAIT_S = 30
GET = WebRequest("GET", b"/")


class Refused(Exception):
    pass


class Gateway:
    """`failures` and `rows`: what the server has counted, and shown to its observer."""

    def __init__(self, app, threads, page):
        self.failures, self.rows = [], []
        self.activity = activity.Activity(page.fileno())
        self.ours, self.theirs = map(Packets, pair())
        self._ids, self._responses = itertools.count(1), {}
        host = Host(app, Path("/nowhere"), threads)
        host.call_soon = lambda call, *arguments: call is os.sched_setscheduler or call(*arguments)
        signature = SimpleNamespace(route="/predict", path_words=(), inputs=[SimpleNamespace(name="input")])
        context = SimpleNamespace(signature=signature, observer=lambda *seen: self.rows.append(seen[2](None)))
        streaks = SimpleNamespace(failed=lambda *how: self.failures.append(how), succeeded=lambda *_: False)
        self.server = WebServer(host, self.theirs, self.activity, context, streaks)
        host.loop.add_reader(self.ours.fileno(), self._on_readable)

    def _on_readable(self):
        while (packet := self.ours.receive()) is not None:
            if (response := decode_response(packet.head)).id:
                self._responses.pop(response.id).set_result((response, bytes(packet.data)))

    def step(self, step, call=1, body=b"", **fields):
        """It is sent at once. Awaiting it gives the event and its data."""
        number = next(self._ids)
        response = self._responses[number] = asyncio.get_running_loop().create_future()
        message = WebStep(number, "", [len(body)], False, 0.0, stream=call, step=step, keep_s=WAIT_S, **fields)
        assert self.ours.send(encode(message), [body])
        return asyncio.create_task(_event_of(response))

    async def fetch(self, request=GET, call=1):
        """The status, the headers and the body. Raises Refused if it breaks off."""
        events = [await self.step("open", call, request=request)]
        while not events[-1][0].is_last:
            events.append(await self.step("next", call, sequence=sum(bool(event.status) for event, _ in events)))
        if len(events) > 1:
            await self.step("close", call)
        first = next(event for event, _ in events if event.status)
        return first.status, dict(first.headers), b"".join(data for _, data in events)

    async def until_idle(self):
        async with asyncio.timeout(WAIT_S):
            while self.server.has_requests:  # noqa: ASYNC110 - it has no event
                await asyncio.sleep(0.001)


async def _event_of(arrival):
    response, data = await asyncio.wait_for(arrival, WAIT_S)
    if response.refused:
        raise Refused(response.refused[0].text)
    return response.web, data


@asynccontextmanager
async def served(app, threads=0):
    with tempfile.TemporaryFile() as page:
        page.truncate(activity.SIZE)
        gateway = Gateway(app, threads, page)
        try:
            yield gateway
            await gateway.until_idle()  # else a thread may outlast the loop
        finally:
            await gateway.server._close_all()
            gateway.server._tick = lambda: None
            os.close(gateway.server._has_batch)
            os.close(gateway.server._wake)
            for packets in (gateway.ours, gateway.theirs):
                asyncio.get_running_loop().remove_reader(packets.fileno())
                packets.close()


def sending(*chunks, headers=(), status=200):
    """An ASGI app whose last chunk ends its response."""

    async def app(scope, receive, send):
        await send({"type": "http.response.start", "status": status, "headers": iter(headers)})
        for number, chunk in enumerate(chunks, 1):
            await send({"type": "http.response.body", "body": chunk, "more_body": number < len(chunks)})

    return app
