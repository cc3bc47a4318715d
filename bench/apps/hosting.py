"""Web apps on one node, against uvicorn with uvloop, httptools and a worker for each core.

    python -m bench apps hosting [--rounds 9] [--only TEXT] [--port N]

Flask is compared with gunicorn, if that is installed. Each of its workers has one thread, and keeps
connections open. Each case first runs until autoscaling has settled. The measured route is the
declared one, so its rows are sampled. The peer's workers get equal shares of the connections.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path

from bench.support.online_load import HttpCluster, Target, Workers, family, in_turn, median

CORES = len(os.sched_getaffinity(0))
BODY = b'{"tenure": 5, "charges": 70.5, "contract": "monthly"}'
SETTLE_S = 12
CLIENT_BYTES_PER_S = 50e6
APP = """
import asyncio, time
import fastapi, flask, pydantic

api, wsgi = fastapi.FastAPI(), flask.Flask(__name__)

class Row(pydantic.BaseModel):
    tenure: int
    charges: float
    contract: str

def compute(tenure):
    end = time.thread_time() + 0.002
    while time.thread_time() < end:
        sum(range(500))
    return {"churn": tenure / 100}

@api.post("/def")
def in_thread(row: Row):
    return compute(row.tenure)

@api.post("/async")
async def in_loop(row: Row):
    return compute(row.tenure)

@api.post("/wait")
async def wait(row: Row):
    await asyncio.sleep(0.05)
    return {"churn": row.tenure / 100}

@wsgi.post("/flask")
def of_flask():
    return compute(flask.request.json["tenure"])

def gigabyte():
    return (b"x" * 100_000 for _ in range(10_000))

api.get("/stream")(lambda: fastapi.responses.StreamingResponse(gigabyte()))
wsgi.get("/stream")(gigabyte)
"""
CASES = (  # with the target for each number of connections
    ("FastAPI, `def`, 2 ms", "api", "/def", {1: 0.8, 16: 0.9}),
    ("FastAPI, `async def`, 2 ms", "api", "/async", {1: 0.8, 16: 0.9}),
    ("FastAPI, waits 50 ms", "api", "/wait", {64: 0.9}),
    ("Flask, 2 ms", "wsgi", "/flask", {1: None, 16: None}),
)


class Server(Target):
    def _cpu_s(self) -> float:
        """With the threads that have ended, as FastAPI's do."""
        seconds = 0.0
        for process in family(self._process):
            with suppress(OSError):  # it has just ended
                seconds += time.clock_gettime(~process << 3 | 2)  # as clock_getcpuclockid
        return seconds


def server_of(app: str) -> str:
    return "gunicorn" if app == "wsgi" and find_spec("gunicorn") else "uvicorn"


def own_command(module: str, app: str, port: int) -> list[str]:
    words = f"uvicorn --port {port} --loop uvloop --http httptools --no-access-log"
    if server_of(app) == "gunicorn":
        words = f"gunicorn --bind 127.0.0.1:{port} --worker-class gthread"
    elif app == "wsgi":
        words += " --interface wsgi"
    return [sys.executable, "-m", *words.split(), "--log-level", "error", f"{module}:{app}"]


@contextmanager
def own_workers(folder: str, module: str, app: str, first_port: int, path: str, body: bytes) -> Iterator[Workers]:
    """The app's own server, once for each core."""
    with ExitStack() as stack:
        servers = []
        for port in range(first_port, first_port + CORES):
            command = own_command(module, app, port)
            server = stack.enter_context(subprocess.Popen(command, cwd=folder, start_new_session=True))
            stack.callback(server.terminate)
            servers.append(Server(f"http://127.0.0.1:{port}{path}", server.pid, body))
        yield Workers(servers)


def resident_mb(process: int) -> float:
    return int(Path(f"/proc/{process}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


def growth_mb(cluster: HttpCluster, url: str) -> float:
    """The most that a process grows while a slow client reads 1 GB."""
    urllib.request.urlopen(url, timeout=30).close()
    time.sleep(5)  # after a deploy, the node starts a spare process
    before = {one: resident_mb(one) for one in cluster.processes("n1")}
    size, most = 0, 0.0
    with urllib.request.urlopen(url, timeout=30) as response:
        time.sleep(3)  # long enough for the app to make all of it
        while part := response.read(4_000_000):
            size += len(part)
            most = max(most, *(resident_mb(one) - mb for one, mb in before.items() if Path(f"/proc/{one}").exists()))
            time.sleep(len(part) / CLIENT_BYTES_PER_S)
    assert size == 10**9, size
    return most


def time_try(rounds: int) -> None:
    """From an edit of the example project to its answer, against the import of the app alone."""
    with tempfile.TemporaryDirectory() as home:
        project = shutil.copytree(Path(__file__).parents[2] / "examples/churn-api", Path(home, "project"))

        def seconds(*words: str) -> float:
            with (project / "app/main.py").open("a") as source:
                source.write("# an edit\n")
            began, variables = time.perf_counter(), {**os.environ, "IDUNNO_HOME": home}
            subprocess.run([sys.executable, *words], cwd=project, env=variables, check=True, capture_output=True)
            return time.perf_counter() - began

        trial = "-m", "idunno", "try", ".", '{"plan": "pro", "tenure": 5}', "--route", "/predict"
        seconds("train.py")
        first = seconds(*trial)
        pairs = [(seconds(*trial), seconds("-c", "import app.main")) for _ in range(rounds)]
        ours, own = map(statistics.median, zip(*pairs, strict=True))
        print(f"idunno try: {ours:.1f} s, the app's own start {own:.1f} s (target: 4 s more); first run {first:.0f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--port", type=int, default=27_400)
    parser.add_argument("--only", default="", help="a part of a case's name, `stream` or `try`")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, HttpCluster(1, args.port) as cluster:
        Path(folder, "main.py").write_text(APP)
        base = f"http://{cluster.address('n1')}/web"
        print("| App | Connections | idunno, a second | Its own server | Ratio | Target | CPU µs a request |")
        print("| --- " * 7 + "|")
        for title, app, route, targets in (case for case in CASES if args.only in case[0]):
            cluster.command("deploy", route[1:], folder, "--web", f"main:{app}", "--route", route)
            with own_workers(folder, "main", app, args.port + 2, route, BODY) as theirs:
                ours = Server(base + route + route, cluster.pid("n1"), BODY)
                server = server_of(app)
                for connections, target in targets.items():
                    ours.burst(connections, SETTLE_S if connections > 1 else 2)
                    theirs.burst(connections)
                    bursts = in_turn([ours, theirs], connections, args.rounds)
                    ratio = statistics.median(a.per_s / b.per_s for a, b in zip(*bursts, strict=True))
                    here, there = map(median, bursts)
                    print(
                        f"| {title} | {connections} | {here.per_s:,.0f} | {there.per_s:,.0f} ({server}) | {ratio:.2f} "
                        f"| {target or ''} | {here.cpu_us:,.0f} / {there.cpu_us:,.0f} |",
                        flush=True,
                    )
            cluster.command("undeploy", route[1:], "--yes")
        for app in ("api", "wsgi") if args.only in "stream" else ():
            cluster.command("deploy", app, folder, "--web", f"main:{app}")
            grown = growth_mb(cluster, f"{base}/{app}/stream")
            print(f"1 GB from `{app}` to a slow client: no process grew by more than {grown:.1f} MB (target: 50)")
    if args.only in "try":
        time_try(args.rounds)


if __name__ == "__main__":
    main()
