"""What the benchmarks of the gateway share: a cluster with addresses for HTTP, and load by wrk."""

from __future__ import annotations

import contextlib
import json
import shutil
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from tests.cluster.harness import Cluster

ROOT = Path(__file__).resolve().parents[2]
DIGITS = ROOT / "examples" / "digits" / "digits.onnx"
PATH = "/v2/models/digits/infer"
ROW = [n % 17 / 16 for n in range(64)]
BODY = json.dumps(
    {
        "inputs": [{"name": "image", "shape": [1, 1, 8, 8], "datatype": "FP32", "data": ROW}],
        "outputs": [{"name": "label"}],
    }
).encode()
SCRIPT = """
wrk.method = "POST"
wrk.body = io.open("%s", "rb"):read("*a")
function done(summary, latency, requests)
  local errors = summary.errors.status + summary.errors.connect + summary.errors.read + summary.errors.timeout
  io.write("FOUND ", table.concat(
    {summary.requests, summary.duration, latency:percentile(50), latency:percentile(99), errors}, " "))
end
"""


class HttpCluster(Cluster):
    """It takes twice as many ports as it has nodes."""

    def __init__(self, nodes: int, port: int) -> None:
        super().__init__(nodes)
        self.port = port

    def up(self) -> Any:
        ports = "--port", str(self.port), "--http", str(self.port + self.nodes)
        return self.json("up", "--nodes", str(self.nodes), "--dir", str(self.directory), *ports)

    def address(self, name: str) -> str:
        return f"127.0.0.1:{self.port + self.nodes + self.names().index(name)}"

    def processes(self, name: str, module: str = "") -> list[int]:
        """The node's process and those below it, as far as they run this module."""
        return [one for one in family(self.pid(name)) if _runs(one, module)]


def _runs(process: int, module: str) -> bool:
    try:
        return module.encode() in Path(f"/proc/{process}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:  # it has just ended
        return False


class Burst(NamedTuple):
    per_s: float
    median_ms: float
    p99_ms: float
    cpu_us: float
    """Of all processes of the server, for a request."""


class Target:
    """An address that is asked the same again and again. `process`: the first one of its server."""

    def __init__(self, url: str, process: int, body: bytes = BODY, headers: dict[str, str] | None = None) -> None:
        if shutil.which("wrk") is None:
            raise SystemExit("wrk makes the load: install it (apt install wrk)")
        self.url, self._process, self._body = url, process, body
        self._headers = headers or {"Content-Type": "application/json"}
        self._wait()

    def burst(self, connections: int, seconds: int = 1) -> Burst:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "body").write_bytes(self._body)
            Path(folder, "post.lua").write_text(SCRIPT % f"{folder}/body")
            headers = [f"-H{name}: {value}" for name, value in self._headers.items()]
            command = [
                "wrk",
                "-t1",
                "-T10s",
                f"-c{connections}",
                f"-d{seconds}s",
                f"-s{folder}/post.lua",
                *headers,
                self.url,
            ]
            before_s = self._cpu_s()
            output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        requests, took_us, median_us, p99_us, errors = map(float, output.split("FOUND ")[1].split())
        assert not errors, output
        spent_us = (self._cpu_s() - before_s) * 1e6 / requests
        return Burst(requests / took_us * 1e6, median_us / 1000, p99_us / 1000, spent_us)

    def _wait(self) -> None:
        request = urllib.request.Request(self.url, self._body, self._headers)
        for _ in range(300):
            with contextlib.suppress(OSError), urllib.request.urlopen(request, timeout=5):
                return
            time.sleep(0.1)
        raise SystemExit(f"nobody answers at {self.url}")

    def _cpu_s(self) -> float:
        found = 0.0
        for process in family(self._process):
            for thread in Path(f"/proc/{process}/task").glob("*/schedstat"):
                with contextlib.suppress(OSError):  # it has just ended
                    found += int(thread.read_text().split()[0]) / 1e9
        return found


class Workers:
    """Servers of one worker each, which get equal shares of the connections. Behind one port, the
    first worker to wake up would accept most of them, and leave the other cores idle."""

    def __init__(self, servers: list[Target]) -> None:
        self._servers, self.url = servers, servers[0].url

    def burst(self, connections: int, seconds: int = 1) -> Burst:
        servers = self._servers[:connections]
        shares = [len(range(at, connections, len(servers))) for at in range(len(servers))]
        with ThreadPoolExecutor(len(servers)) as pool:
            bursts = list(pool.map(lambda server, share: server.burst(share, seconds), servers, shares))
        return median(bursts)._replace(per_s=sum(burst.per_s for burst in bursts))


def in_turn(targets: Sequence[Target], connections: int, rounds: int, seconds: int = 1) -> list[list[Burst]]:
    """The bursts of each target. The machine's speed changes by the minute, so they alternate."""
    found: dict[Target, list[Burst]] = {target: [] for target in targets}
    for at in range(rounds):
        for target in targets if at % 2 else targets[::-1]:
            found[target].append(target.burst(connections, seconds))
    return list(found.values())


def median(bursts: Sequence[Burst]) -> Burst:
    return Burst(*map(statistics.median, zip(*bursts, strict=True)))


def family(process: int) -> Iterator[int]:
    yield process
    for children in Path(f"/proc/{process}/task").glob("*/children"):
        with contextlib.suppress(OSError):  # it has just ended
            for child in children.read_text().split():
                yield from family(int(child))
