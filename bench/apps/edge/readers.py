"""How much memory slow readers of an 8 MB response take, from a public sandboxed app over TLS.

The readers arrive within 3 s, read 16 KiB a second until 15 s have passed, and then the rest at
once. The app returns one shared object, or, for up to 100 readers, also a new one each time.
Growth is the peak of the resident memory over its start. Each case has new processes, since old
ones would reuse their free memory. Caddy, before uvicorn, serves up to 100 at the same time.
"""

from __future__ import annotations

import asyncio
import random
import resource
import ssl
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import blake3

from bench.apps.edge.download import Download
from bench.apps.edge.node import PORTS, DomainNode, connect
from bench.apps.hosting import own_command, resident_mb
from bench.peers.caddy import caddy
from tests.cluster.harness import is_listening, until
from tests.cluster.web.given_domain import DOMAIN

SIZE = 8_000_000
ARRIVAL_S, SLOW_S, TIMEOUT_S = 3, 15, 180
BUDGET_MB = 256 * 2**20 / 1e6
"""The domain's, on a machine with more than 5 GiB."""
GROWTH_MB_MAX = 3000
"""Beyond it the readers leave, to protect the machine."""
FEW = 100
HOST = f"files.{DOMAIN}"
APP = f"""
import random

BODY = random.Random(0).randbytes({SIZE})

async def app(scope, receive, send):
    if scope["type"] == "http":
        body = BODY[:-1] + BODY[-1:] if scope["path"] == "/new" else BODY
        headers = [(b"content-type", b"application/octet-stream"), (b"content-length", b"{SIZE}")]
        await send({{"type": "http.response.start", "status": 200, "headers": headers}})
        await send({{"type": "http.response.body", "body": body}})
"""


class Side(NamedTuple):
    name: str
    port: int
    trust: ssl.SSLContext
    gateway: int
    app: int


class Readers:
    """The clients of one side, and the growth of its processes."""

    def __init__(self, side: Side, path: str) -> None:
        self._side, self._path = side, path
        self._digest = blake3.blake3(random.Random(0).randbytes(SIZE)).digest()
        self._before = {process: resident_mb(process) for process in (side.gateway, side.app)}
        self.growth_mb = dict.fromkeys(self._before, 0.0)

    async def run(self, count: int) -> Counter[str]:
        """How often each outcome occurred."""
        hurries_at = time.monotonic() + SLOW_S
        readers = [asyncio.create_task(self._read(ARRIVAL_S * at / count, hurries_at)) for at in range(count)]
        while not all(reader.done() for reader in readers) and max(self.growth_mb.values()) < GROWTH_MB_MAX:
            await asyncio.sleep(0.05)
            self._sample()
        # asyncio.run cancels the rest.
        return Counter(reader.result() if reader.done() else "left" for reader in readers)

    def _sample(self) -> None:
        for process, before_mb in self._before.items():
            with suppress(FileNotFoundError):  # it was killed, which its readers show
                self.growth_mb[process] = max(self.growth_mb[process], resident_mb(process) - before_mb)

    async def _read(self, delay_s: float, hurries_at: float) -> str:
        await asyncio.sleep(delay_s)
        download = Download(HOST, self._side.trust)
        try:
            await asyncio.wait_for(download.run(self._side.port, self._path, hurries_at), TIMEOUT_S)
        except TimeoutError:
            return "timed out"
        except OSError:
            return "cut"
        if download.status != 200:
            return str(download.status)
        return "finished" if download.digest.digest() == self._digest else "wrong bytes"


def warm_up(port: int, trust: ssl.SSLContext) -> None:
    def is_served() -> bool:
        with closing(connect(HOST, port, trust, TIMEOUT_S)) as client:
            client.request("GET", "/")
            return len(client.getresponse().read()) == SIZE

    until(is_served, f"the app at port {port}")


@contextmanager
def both_sides(checkout: Path, port: int) -> Iterator[list[Side]]:
    uvicorn_port, caddy_port = port + PORTS, port + PORTS + 1
    with DomainNode(checkout, port) as node:
        folder, trust = node.deploy_app("files", APP), node.trust()
        node.run("config", "files", "--public")
        with subprocess.Popen(own_command("main", "app", uvicorn_port), cwd=folder) as uvicorn:
            try:
                with caddy(node.directory, f"127.0.0.1:{uvicorn_port}", caddy_port, has_tls=True) as proxy:
                    until(lambda: is_listening(uvicorn_port), "uvicorn")
                    warm_up(node.https_port, trust)
                    warm_up(caddy_port, trust)
                    yield [
                        Side("idunno", node.https_port, trust, node.gateway(), app_process(node)),
                        Side("Caddy", caddy_port, trust, proxy, uvicorn.pid),
                    ]
            finally:
                uvicorn.kill()


def app_process(node: DomainNode) -> int:
    """The node's other runners are spares."""
    return max(node.processes("n1", "idunno.runner.main"), key=resident_mb)


def row(side: Side, count: int, body: str) -> str:
    readers, began = Readers(side, f"/{body}"), time.monotonic()
    outcomes = asyncio.run(readers.run(count))
    growth = [f"{readers.growth_mb[process]:,.0f}" for process in (side.gateway, side.app)]
    usual = [outcomes.pop(outcome, 0) for outcome in ("finished", "429", "cut")]
    others = ", ".join(f"{outcome}: {times}" for outcome, times in outcomes.items())
    cells = [count, body, side.name, *growth, *usual, others, f"{time.monotonic() - began:.0f}"]
    return f"| {' | '.join(map(str, cells))} |"


def measure(checkout: Path, port: int, readers: list[int]) -> None:
    _, descriptors_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors_max, descriptors_max))
    print(f"The gateway's budget is {BUDGET_MB:.0f} MB. Readers leave if a process grows by {GROWTH_MB_MAX:,} MB.\n")
    print("| Readers | Body | Server | Its growth, MB | The app's | Finished | 429 | Cut | Other | Seconds |")
    print("| --- " * 10 + "|")
    cases = [(count, "new") for count in readers if count <= FEW] + [(count, "shared") for count in readers]
    for count, body in cases:
        with both_sides(checkout, port) as sides, ThreadPoolExecutor() as pool:
            # Caddy refuses nobody, and 8 GB take minutes.
            rows = [pool.submit(row, side, count, body) for side in (sides if count <= FEW else sides[:1])]
            print(*(one.result() for one in rows), sep="\n", flush=True)
