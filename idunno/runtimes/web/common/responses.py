"""The whole response of an app to a request that idunno makes itself."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import Any

from idunno.base.errors import ModelFailed
from idunno.models.hosted.web import BODY_BYTES_MAX, WebRequest, value_of
from idunno.runner.interface.web import Message, WebApp


@dataclass(slots=True)
class Response:
    status: int = 0
    headers: dict[bytes, bytes] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)

    def value(self) -> Any:
        return value_of(self.headers, self.body)


async def collect(app: WebApp, request: WebRequest, body: bytes) -> Response:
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

    await app.serve(request, receive, send)
    if not is_over.is_set():
        raise ModelFailed("the app did not finish its response")
    return response
