"""The sandboxed app. server.py describes its routes."""

import asyncio
import json
from urllib.parse import parse_qsl

from tests.containers.transfers.bodies import digest, events, pieces

notes = {}


async def app(scope, receive, send):
    if scope["type"] != "http":
        return
    query = {name: int(value) for name, value in parse_qsl(scope["query_string"].decode())}
    match scope["path"]:
        case "/bytes":
            await send_bytes(send, **query)
        case "/events":
            await send_events(receive, send, **query)
        case "/digest":
            notes[query["seed"]] = await digest_of_body(receive)
            await reply(send, notes[query["seed"]])
        case _:
            await reply(send, notes.get(query.get("seed")))


async def send_bytes(send, seed, size, broken=0):
    await begin(send, b"content-length", b"%d" % size)
    body = b"".join(pieces(seed, size // 2 if broken else size))
    await send({"type": "http.response.body", "body": body, "more_body": bool(broken)})
    if broken:
        raise RuntimeError("the app breaks off")


async def send_events(receive, send, seed, size, broken=0, quiet=0):
    await receive()
    disconnect = asyncio.ensure_future(receive())
    await begin(send, b"content-type", b"text/event-stream")
    try:
        for event in events(seed, size // 2 if broken else size):
            await send({"type": "http.response.body", "body": event, "more_body": True})
            await asyncio.wait([disconnect], timeout=None if quiet else 0)
            if disconnect.done():
                return
        if broken:
            raise RuntimeError("the app breaks off")
        await send({"type": "http.response.body"})
        notes[seed] = "complete"
    finally:
        notes.setdefault(seed, "cut")
        disconnect.cancel()


async def digest_of_body(receive):
    parts = []
    while (message := await receive())["type"] == "http.request":
        parts.append(message.get("body", b""))
        if not message.get("more_body"):
            return digest(parts)
    return "cut"


async def begin(send, *header):
    await send({"type": "http.response.start", "status": 200, "headers": [header]})


async def reply(send, value):
    body = json.dumps(value).encode()
    await begin(send, b"content-length", b"%d" % len(body))
    await send({"type": "http.response.body", "body": body})
