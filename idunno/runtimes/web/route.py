"""An app's declared route as a model: a row is a JSON body, and its output the response."""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from idunno.base.errors import ModelFailed
from idunno.base.text import one_line
from idunno.models.hosted.web import BODY_BYTES_MAX, WebRequest, path_and_query, value_of
from idunno.models.kinds.interface import RowsRejected
from idunno.runner.interface.web import Message
from idunno.runtimes.web.host import Host

ROWS_AT_ONCE: Final = 8
"""So that an app which waits for a database is kept busy, and its pool has room for requests."""
REUSE_S: Final = 1.0
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


@dataclass(slots=True)
class Response:
    status: int = 0
    headers: dict[bytes, bytes] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)

    def value(self) -> Any:
        return value_of(self.headers, self.body)


async def fetch(host: Host, method: str, target: str, body: bytes = b"") -> Response:
    """Raises ModelFailed if the response breaks off, or is too large."""
    response, is_over = Response(), asyncio.Event()
    unread: list[Message] = [{"type": "http.request", "body": body, "more_body": False}]

    async def receive() -> Message:
        if unread:
            return unread.pop()
        await is_over.wait()
        return {"type": "http.disconnect"}

    async def send(message: Message) -> None:
        if message["type"] == "http.response.start":
            response.status, response.headers = message["status"], dict(message.get("headers", ()))
            return
        response.body += message.get("body", b"")
        if len(response.body) > BODY_BYTES_MAX:
            raise ModelFailed(f"the response for one row has more than {BODY_BYTES_MAX >> 20} MiB")
        if not message.get("more_body"):
            is_over.set()

    path, query = path_and_query(target)
    headers = [(b"host", b"localhost"), (b"content-type", b"application/json"), (b"content-length", b"%d" % len(body))]
    request = WebRequest(method, path, query, headers, client=("0.0.0.0", 0), server=("localhost", 80))
    await host.serve(request, receive, send)
    if not is_over.is_set():
        raise ModelFailed("the app did not finish its response")
    return response


class Route:
    """The `predict` of a web app."""

    def __init__(self, host: Host, target: str) -> None:
        self._host, self._target = host, target
        self._accepted: list[tuple[bytes, Response]] = []
        """The other rows of a batch with rejected ones. The next call asks for just these."""
        self._accepted_s = 0.0

    def __call__(self, rows: list[Any]) -> list[Any]:
        bodies, accepted, self._accepted = list(map(_encode, rows)), self._accepted, []
        if bodies == [body for body, _ in accepted] and time.monotonic() < self._accepted_s + REUSE_S:
            return [response.value() for _, response in accepted]
        responses = self._host.wait(self._post_all(bodies))
        if rejected := {at: self._error(one) for at, one in enumerate(responses) if one.status >= 300}:
            self._accepted = [(bodies[at], one) for at, one in enumerate(responses) if at not in rejected]
            self._accepted_s = time.monotonic()
            raise RowsRejected(rejected)
        return [one.value() for one in responses]

    async def _post_all(self, bodies: list[bytes]) -> list[Response]:
        waiting, responses, turn = enumerate(bodies), dict[int, Response](), asyncio.Lock()

        async def post_next() -> None:
            for at, body in waiting:
                async with turn:  # one row for each turn of the loop, since a handler may never await
                    await asyncio.sleep(0)
                try:
                    responses[at] = await fetch(self._host, "POST", self._target, body)
                except ModelFailed as error:
                    responses[at] = Response(502, body=bytearray(str(error).encode()))

        await asyncio.gather(*(post_next() for _ in bodies[: min(ROWS_AT_ONCE, self._host.threads)]))
        return [responses[at] for at in range(len(bodies))]

    def _error(self, response: Response) -> str:
        return f"{self._target} responds {response.status}: {one_line(response.body.decode(errors='replace'))}"
