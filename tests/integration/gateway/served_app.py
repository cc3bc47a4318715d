"""The ASGI app of test_web_requests.py. It notes what happens to its requests."""
# ruff: noqa: T201

import asyncio
import json
import threading
import time
from pathlib import Path

import idunno.runner.health.path

idunno.runner.health.path.CHECK_S = 0.05
notes, gate = [], asyncio.Event()


def save():
    time.sleep(0.4)
    notes.append("saved")


async def save_later():
    await asyncio.sleep(0.4)
    notes.append("saved")


def events(has_left):
    has_left.wait()
    yield


async def app(scope, receive, send):
    if scope["type"] == "lifespan":
        while True:
            event = (await receive())["type"]
            print(event, flush=True)
            if "/slow-shutdown" in notes:
                await gate.wait()
            await send({"type": f"{event}.complete"})

    async def start(status=200, headers=()):
        await send({"type": "http.response.start", "status": status, "headers": headers})

    async def write(data, more=False):
        await send({"type": "http.response.body", "body": data, "more_body": more})

    path, body = scope["path"], (await receive())["body"]
    if path == "/notes":
        body = json.dumps(notes).encode()
    elif scope["method"] == "POST":
        notes.append(path)
    if body == b'{"wait":1}':
        await gate.wait()
    match path:
        case "/open":
            gate.set()
        case "/thread":
            threading.Thread(target=save).start()
        case "/task":
            asyncio.create_task(save_later())  # noqa: RUF006
        case "/health":
            print("checked", flush=True)
        case "/write":
            Path(body.decode()).write_text("data")
        case "/events":
            await start(headers=[(b"Content-Type", b"text/event-stream")])
            has_left = threading.Event()
            if body == b"generator":  # as Starlette runs one
                asyncio.get_running_loop().run_in_executor(None, next, events(has_left))
            await receive()
            has_left.set()
            return
        case "/block":
            print("blocked", flush=True)
            time.sleep(600)  # noqa: ASYNC251
        case "/listen":
            if body:
                await start()
            notes.append((await receive())["type"])
            return
        case "/chunks" | "/broken":
            await start()
            for number in range(int(body)):
                await write(bytes([number]) * 100_000, more=True)
                notes.append(number)
            if path == "/broken":
                raise ValueError
            await write(b"")
            return
    await start(int(body) if body in (b"422", b"500") else 200, [(b"content-length", b"%d" % len(body))])
    await write(body, more=True)
    await write(b"")
    if path == "/background":
        await save_later()
        print("background", flush=True)
