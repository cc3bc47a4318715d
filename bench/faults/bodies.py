"""Wrong, truncated, huge and slow request bodies for one node.

    python -m bench faults bodies [--requests 100000] [--port N]

Each must get a clear error, and the memory of the node's processes must stay flat.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import gzip
import io
import json
import random
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import uvloop
from PIL import Image

from bench.support.online_load import BODY, DIGITS, PATH, ROW, HttpCluster

PLAIN = "/models/digits"
PARTS = 10
CONNECTIONS = 32
SLOW = 100
"""Senders in each part that stop in the middle, and are waited for."""
WATCHED = {"gateway": "gateway.process", "reader": "gateway.reader_process", "model": "idunno.runner"}
BOMB = gzip.compress(bytes(65 << 20))
with io.BytesIO() as file:
    Image.frombytes("L", (8, 8), random.Random(0).randbytes(64)).save(file, "PNG")
    IMAGE = file.getvalue()


def post(path: str, body: bytes, *headers: str, size: int | None = None) -> bytes:
    lines = [f"POST {path} HTTP/1.1", "host: localhost", f"content-length: {size or len(body)}", *headers]
    return "\r\n".join([*lines, "", ""]).encode() + body


def chunked(body: bytes) -> bytes:
    return f"POST {PLAIN} HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n".encode() + body


def cut(body: bytes, rng: random.Random) -> bytes:
    return body[: rng.randrange(1, len(body) // 2)]


SORTS: dict[str, Callable[[random.Random], bytes]] = {
    "random bytes": lambda rng: post(rng.choice((PATH, PLAIN)), rng.randbytes(rng.randrange(1, 2000))),
    "too few values": lambda rng: post(PLAIN, json.dumps(ROW[: rng.randrange(1, 64)]).encode()),
    "a word among numbers": lambda rng: post(PLAIN, json.dumps([*ROW[1:], f"x{rng.random()}"]).encode()),
    "another shape": lambda rng: post(PATH, BODY.replace(b"8, 8]", b"8, %d]" % rng.randrange(9, 10**12))),
    "another model": lambda rng: post(f"/models/m{rng.getrandbits(40)}", BODY),
    "nested lists": lambda rng: post(rng.choice((PATH, PLAIN)), b"[" * rng.randrange(100, 5000)),
    "cut JSON": lambda rng: post(PATH, cut(BODY, rng)),
    "cut image": lambda rng: post(PLAIN, cut(IMAGE, rng)),
    "cut gzip": lambda rng: post(PATH, cut(gzip.compress(BODY), rng), "content-encoding: gzip"),
    "cut tensor": lambda rng: post(PATH, BODY, f"inference-header-content-length: {rng.randrange(1000, 10**9)}"),
    "wrong chunk": lambda rng: chunked(b"zz\r\n" + rng.randbytes(20)),
    "sender stops": lambda rng: post(PATH, cut(BODY, rng), size=len(BODY)),
    "huge length": lambda rng: post(PLAIN, BODY, size=rng.randrange(65 << 20, 1 << 40)),
    "huge head": lambda rng: post(PLAIN, BODY, "x-more: " + "x" * 20_000),
}
LARGE: dict[str, Callable[[], bytes]] = {
    "huge chunks": lambda: chunked(b"100000\r\n%b\r\n" % bytes(1 << 20) * 65),
    "huge when unpacked": lambda: post(PLAIN, BOMB, "content-encoding: gzip"),
    "10 MB of no use": lambda: post(PLAIN, random.Random(0).randbytes(10**7)),
    "10 MB of JSON": lambda: post(PATH, BODY.replace(b'"data": [', b'"data": [' + b"0.1234567," * 10**6)),
}


class Sender:
    def __init__(self, address: str) -> None:
        self._address = address.split(":")
        self.outcomes: Counter[tuple[str, str]] = Counter()
        self.examples: dict[str, str] = {}

    async def send(self, sort: str, request: bytes, *, ends: bool = True) -> None:
        reader, writer = await asyncio.open_connection(*self._address)
        writer.write(request)
        if ends:
            writer.write_eof()
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            answer = json.loads(await reader.readexactly(int(head.split(b"content-length: ")[1].split()[0])))
            outcome = head.split()[1].decode()
            self.examples[sort] = answer.get("error", "")
        except OSError, EOFError:
            outcome = "no answer"
        self.outcomes[sort, outcome] += 1
        writer.transport.abort()

    async def many(self, count: int, rng: random.Random) -> None:
        for sort in rng.choices(list(SORTS), k=count):
            await self.send(sort, SORTS[sort](rng))


def megabytes(processes: list[int]) -> int:
    pages = 0
    for process in processes:
        with contextlib.suppress(OSError):  # it has just ended
            pages += int(Path(f"/proc/{process}/statm").read_text().split()[1])
    return pages * 4096 // 10**6


async def measure(cluster: HttpCluster, requests: int) -> bool:
    sender, rng = Sender(cluster.address("n1")), random.Random(1)
    await sender.send("a good one", post(PATH, BODY))
    async with asyncio.TaskGroup() as slow:
        for _ in range(PARTS):
            for request in (cut(post(PATH, BODY), rng) for _ in range(SLOW)):
                slow.create_task(sender.send("slow", request, ends=False))
            for sort, large in LARGE.items():
                await sender.send(sort, large())
            await asyncio.gather(*(sender.many(-(-requests // PARTS // CONNECTIONS), rng) for _ in range(CONNECTIONS)))
            sizes = {name: f"{megabytes(cluster.processes('n1', module))} MB" for name, module in WATCHED.items()}
            print(sender.outcomes.total(), sizes, flush=True)
    await sender.send("a good one", post(PATH, BODY))
    for (sort, outcome), count in sorted(sender.outcomes.items()):
        print(f"| {sort} | {outcome} | {count:,} | {sender.examples.get(sort, '')[:110]} |")
    return all(outcome[0] == ("2" if sort == "a good one" else "4") for sort, outcome in sender.outcomes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--requests", type=int, default=100_000)
    parser.add_argument("--port", type=int, default=18100, help="the first of two")
    options = parser.parse_args()
    with HttpCluster(1, options.port) as cluster:
        cluster.command("deploy", "digits", str(DIGITS))
        raise SystemExit(0 if uvloop.run(measure(cluster, options.requests)) else 1)


if __name__ == "__main__":
    main()
