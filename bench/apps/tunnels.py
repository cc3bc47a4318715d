"""The memory that a large upload and idle WebSockets cost, at a container's node and at another.

    python -m bench apps tunnels [--mib 2048] [--sockets 1000] [--port N]

Growth is a process's peak resident memory during a case, above what it had before the first one.
The baseline is the same image with `podman run --network host`. It needs what `scripts/test
--containers` installs, and exits with 1 if a process of idunno grows by more than the target.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.apps.containers import own_engine, start_baseline
from bench.support.online_load import HttpCluster
from idunno.base.open_files import raise_limit
from tests.containers.engine import web_image_with, write_files
from tests.support.tunnels.client import MIB, WebSocket, checksum, upload
from tests.support.tunnels.ports import ports_of

TARGET_MB = 100
IDLE_S = 10
HOST = "bench.localhost"
ROLES = {"gateway": "idunno.gateway.process", "runner": "idunno.runner.main"}
APP = """
import zlib
import fastapi

app = fastapi.FastAPI()

@app.post("/")
async def upload(request: fastapi.Request):
    value = 0
    async for piece in request.stream():
        value = zlib.crc32(piece, value)
    return value

@app.websocket("/")
async def echo(socket: fastapi.WebSocket):
    await socket.accept()
    async for message in socket.iter_bytes():
        await socket.send_bytes(message)
"""
DOCKERFILE = """FROM {base}
COPY main.py .
CMD exec uvicorn main:app --port $PORT --log-level warning --ws-ping-interval 3600
"""


def memory_mb(process: int, field: str) -> float:
    return int(Path(f"/proc/{process}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024 / 1e6


def our_processes(cluster: HttpCluster) -> dict[int, str]:
    """The role of each process below the nodes, except for the app's."""
    found: dict[int, str] = {}
    for name in cluster.names():
        for role, module in {"other": "", **ROLES, "app": "bin/uvicorn"}.items():
            found |= dict.fromkeys(cluster.processes(name, module), role)
    return {process: role for process, role in found.items() if role != "app"}


def send_upload(port: int, mib: int, *, is_chunked: bool) -> str:
    expected, began = checksum(mib), time.monotonic()
    response = upload(port, "/", mib, is_chunked=is_chunked, Host=HOST)
    assert response == (200, expected), response
    return f"{mib * MIB / 1e6 / (time.monotonic() - began):.0f} MB/s"


def hold_sockets(port: int, count: int) -> str:
    """Each must still work after it has been idle."""
    with ExitStack() as stack:
        sockets = [stack.enter_context(WebSocket(port, "/", Host=HOST)) for _ in range(count)]
        assert {(one.status, one.text) for one in sockets} == {(101, "")}
        time.sleep(IDLE_S)
        times_s = []
        for one in sockets:
            began = time.monotonic()
            assert one.echo(b"hello") == b"hello"
            times_s.append(time.monotonic() - began)
    return f"echo in {statistics.median(times_s) * 1000:.2f} ms"


def print_cases(cluster: HttpCluster, baseline_port: int, mib: int, sockets: int) -> float:
    """Returns the largest growth."""
    cases = {
        f"{mib:,} MiB, Content-Length": partial(send_upload, mib=mib, is_chunked=False),
        f"{mib:,} MiB, chunked": partial(send_upload, mib=mib, is_chunked=True),
        f"{sockets:,} idle WebSockets": partial(hold_sockets, count=sockets),
    }
    ports = dict(zip(("its node", "another node"), ports_of(cluster, "bench"), strict=True))
    for port in ports.values():  # a gateway starts at its first request
        send_upload(port, 1, is_chunked=False)
    roles, largest_mb = our_processes(cluster), 0.0
    before = {process: memory_mb(process, "VmRSS") for process in roles}
    print("| Case | Through | Growth in MB: gateway | runner | any other | Speed | `--network host` |")
    print("| --- " * 7 + "|")
    for title, case in cases.items():
        baseline = case(baseline_port)
        for way, port in ports.items():
            for process in roles:
                Path(f"/proc/{process}/clear_refs").write_text("5")  # resets the peak
            speed, growth = case(port), dict.fromkeys([*ROLES, "other"], 0.0)
            for process, role in roles.items():
                growth[role] = max(growth[role], memory_mb(process, "VmHWM") - before[process])
            columns = " | ".join(f"{mb:.0f}" for mb in growth.values())
            print(f"| {title} | {way} | {columns} | {speed} | {baseline} |", flush=True)
            largest_mb = max(largest_mb, *growth.values())
    return largest_mb


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=int, default=2048)
    parser.add_argument("--sockets", type=int, default=1000)
    parser.add_argument("--port", type=int, default=27_420)
    args = parser.parse_args()
    raise_limit()
    files = {"main.py": APP, "Dockerfile": DOCKERFILE.format(base=web_image_with("wsproto"))}
    with own_engine() as engine, HttpCluster(2, args.port) as cluster:
        project = write_files(engine.folder / "project", files)
        start_baseline(engine, project, args.port + 4)
        cluster.command("deploy", "bench", str(project), "--container", timeout_s=600)
        largest_mb = print_cases(cluster, args.port + 4, args.mib, args.sockets)
    print(f"largest growth: {largest_mb:.0f} MB (target: {TARGET_MB})")
    sys.exit(largest_mb > TARGET_MB)


if __name__ == "__main__":
    main()
