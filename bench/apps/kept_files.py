"""What kept files cost an app: without any, with a few, and with 100,000 uploads.

    python -m bench apps kept_files [--container] [--quick] [--parts PART ...] [--against CHECKOUT]
                                    [--files 100000] [--rounds 5] [--port N]

rate     An app that writes nothing, against the same app with `--ephemeral`, whose files are never
         checked. It does no work, which would hide idunno's. This needs wrk.
restart  `idunno restart` and the first response, against the app without files. The uploads lie in
         a folder of their own, among shipped images, or ten each in folders of two levels.
running  The app with uploads: its longest response time in a deploy, and the CPU time of the node
         with all its processes, when idle and with five uploads a second. Each period includes
         one of the copies that are due every three minutes.
load     A restart of a small `model.py`, against the source in CHECKOUT if that is given.

Times are medians, and CPU times are in brackets. It takes about 20 minutes. With --quick it takes
2, with a tenth of the files, and periods without such a copy. --container needs what
`scripts/test --containers` installs.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import os
import statistics
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import idunno
from bench.apps.containers import own_engine
from bench.cluster.release import HALF, CheckoutNode
from bench.support.online_load import ROOT, Target, family, in_turn, median
from idunno.features.volumes import api
from idunno.worker.volumes.held import COPY_S
from tests.containers.engine import web_image, write_files

CONNECTIONS, BURST_S = 16, 3
STEP_S, UPLOAD_S, SETTLING_S, TIMEOUT_S = 0.05, 0.2, 5.0, 600.0
QUICK_PERIOD_S = 15.0
FILES_A_REQUEST = 5_000
LAYOUTS = {"own": "in their own folder", "static": "among shipped images", "nested": "in nested folders"}
APP = """
import os, uuid

VERSION = {version}

def upload(layout, number):
    folder = f"nested/{{number // 1000}}/{{number // 10 % 100}}" if layout == "nested" else layout
    os.makedirs(folder, exist_ok=True)
    with open(f"{{folder}}/{{uuid.uuid4().hex}}.png", "wb") as file:
        file.write(os.urandom(200))

async def app(scope, receive, send):
    if scope["type"] == "http":
        await receive()
        if scope["query_string"]:
            layout, first, end = scope["query_string"].decode().split(",")
            for number in range(int(first), int(end)):
                upload(layout, number)
        await send({{"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"2")]}})
        await send({{"type": "http.response.body", "body": b"ok"}})
"""
DOCKERFILE = "FROM {base}\nWORKDIR /app\nCOPY . .\nCMD exec uvicorn main:app --port $PORT --no-access-log\n"


class Cost(NamedTuple):
    """Of one action, in seconds."""

    wall_s: float
    cpu_s: float

    def __str__(self) -> str:
        return f"{self.wall_s:.2f} s ({self.cpu_s:.2f})"

    def beyond(self, other: Cost) -> Cost:
        return Cost(self.wall_s - other.wall_s, self.cpu_s - other.cpu_s)


class UploadsNode(CheckoutNode):
    """A node whose apps store as many files as a request asks for."""

    def __init__(self, checkout: Path, port: int, *, in_container: bool = False) -> None:
        super().__init__(checkout, sys.executable, port)
        self._in_container, self._version = in_container, 0

    def deploy(self) -> None:
        """Each part deploys its own."""

    def deploy_app(self, name: str) -> None:
        self._version += 1
        files = {"main.py": APP.format(version=self._version), "requirements.txt": "", "model.toml": "processes = 1"}
        files |= {f"static/{number}.png": "shipped" for number in range(10)}
        if self._in_container:
            files["Dockerfile"] = DOCKERFILE.format(base=web_image())
        folder = write_files(self.directory / "projects" / name, files)
        self.run("deploy", name, str(folder), *(["--container"] if self._in_container else ["--web", "main:app"]))

    @contextmanager
    def app(self, name: str, files: int = 0) -> Iterator[None]:
        """Its name is also the layout of its files."""
        self.deploy_app(name)
        for first in range(0, files, FILES_A_REQUEST):
            self.call(name, f"?{name},{first},{min(files, first + FILES_A_REQUEST)}")
        if files:
            self.restart(name)
            asyncio.run(self._copy(name))
        yield
        self.run("stop", name)

    def url(self, name: str) -> str:
        return f"http://{self.address('n1')}/web/{name}/"

    def call(self, name: str, query: str = "") -> float:
        """Returns the response time in seconds."""
        began_s = time.monotonic()
        urllib.request.urlopen(self.url(name) + query, timeout=TIMEOUT_S).close()
        return time.monotonic() - began_s

    def restart(self, name: str) -> None:
        self.run("restart", name)
        self.call(name)

    def cost(self, action: Callable[[], object]) -> Cost:
        began_s, before_s = time.monotonic(), self._cpu_s()
        action()
        return Cost(time.monotonic() - began_s, self._cpu_s() - before_s)

    def restart_cost(self, name: str, rounds: int) -> Cost:
        time.sleep(SETTLING_S)
        return median_of([self.cost(partial(self.restart, name)) for _ in range(rounds)])

    def percent(self, step: Callable[[], object], seconds: float) -> float:
        """The part of a core that the node and its processes take, while the step is repeated."""

        def repeat() -> None:
            end_s = time.monotonic() + seconds
            while time.monotonic() < end_s:
                step()
                time.sleep(UPLOAD_S)

        time.sleep(SETTLING_S)
        wall_s, cpu_s = self.cost(repeat)
        return 100 * cpu_s / wall_s

    def longest_wait_s(self, name: str) -> float:
        with ThreadPoolExecutor(1) as pool:
            deploy, waits = pool.submit(self.deploy_app, name), [0.0]
            while wait([deploy], STEP_S).not_done:
                waits.append(self.call(name))
            deploy.result()
        return max(waits)

    async def _copy(self, name: str) -> None:
        """As `volume get`, without the download."""
        async with await idunno.connect_async(self.directory) as cluster:
            await cluster._call(api.GET_COPY, api.ByCopy(name, 0), cluster._deadline(TIMEOUT_S))

    def _cpu_s(self) -> float:
        """With that of the processes that have ended, as most helpers have."""
        ticks = 0
        for process in family(self.pid("n1")):
            with suppress(FileNotFoundError, ProcessLookupError):
                ticks += sum(map(int, Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[11:15]))
        return ticks / os.sysconf("SC_CLK_TCK")


def median_of(costs: list[Cost]) -> Cost:
    return Cost(*map(statistics.median, zip(*costs, strict=True)))


def show(what: str, figure: object, target: str = "") -> None:
    print(f"| {what} | {figure} | {target} |", flush=True)


def show_rate(node: UploadsNode, options: argparse.Namespace) -> None:
    node.run("config", "unchecked", "--ephemeral")
    with node.app("checked"), node.app("unchecked"):
        targets = [Target(node.url(name), node.pid("n1"), b"{}") for name in ("checked", "unchecked")]
        in_turn(targets, CONNECTIONS, 1)
        bursts = in_turn(targets, CONNECTIONS, 2 * options.rounds, BURST_S)
    ratio = statistics.median(ours.per_s / other.per_s for ours, other in zip(*bursts, strict=True))
    cpu_us = " and ".join(f"{median(its).cpu_us:.0f}" for its in bursts)
    show("request rate without writes, against `--ephemeral`", f"{ratio:.3f} ({cpu_us} µs a request)", "0.98")


def show_restarts(node: UploadsNode, options: argparse.Namespace) -> None:
    with node.app("plain"):
        plain = node.restart_cost("plain", options.rounds)
    show("restart without files", plain)
    with node.app("few", 3):
        show("more with 3 uploads", node.restart_cost("few", options.rounds).beyond(plain))
    for name, where in LAYOUTS.items():
        with node.app(name, options.files):
            more = node.restart_cost(name, options.rounds).beyond(plain)
            show(f"more with {options.files:,} uploads {where}", more, "2 s")


def show_running(node: UploadsNode, options: argparse.Namespace) -> None:
    period_s = QUICK_PERIOD_S if options.quick else COPY_S
    show("idle node without a running app", f"{node.percent(lambda: None, period_s / 3):.2f} % of a core")
    with node.app("uploads", options.files):
        settling = node.percent(lambda: None, period_s + period_s / 3)  # the files are compared once more
        show("in the first minutes after the last change", f"{settling:.2f} % of a core")
        show(f"idle with {options.files:,} uploads", f"{node.percent(lambda: None, period_s):.2f} % of a core", "1 %")
        show("longest wait in a deploy", f"{node.longest_wait_s('uploads'):.2f} s")
        busy = node.percent(partial(node.call, "uploads", "?uploads,0,1"), period_s)
        show("with five more uploads a second", f"{busy:.1f} % of a core")


def show_load(node: UploadsNode, options: argparse.Namespace) -> None:
    with ExitStack() as stack:
        nodes = {"this checkout": node}
        if options.against:
            compileall.compile_dir(options.against / "idunno", quiet=1)
            nodes["the other"] = stack.enter_context(UploadsNode(options.against.resolve(), options.port + 2))
        costs: dict[str, list[Cost]] = {name: [] for name in nodes}
        for one in nodes.values():
            one.run("deploy", "half", str(write_files(one.directory / "half", {"model.py": HALF}) / "model.py"))
        for _ in range(2 * options.rounds):
            for name, one in nodes.items():
                costs[name].append(one.cost(partial(one.run, "restart", "half")))
        node.run("stop", "half")
    for name, its in costs.items():
        show(f"restart of a `model.py` with {name}", median_of(its))


PARTS = {"running": show_running, "rate": show_rate, "load": show_load, "restart": show_restarts}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--container", action="store_true")
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--against", type=Path)
    parser.add_argument("--files", type=int)
    parser.add_argument("--rounds", type=int)
    parser.add_argument("--port", type=int, default=27_660, help="the first of four")
    options = parser.parse_args()
    if options.against and not (options.against / "idunno").is_dir():
        parser.error(f"{options.against} has no folder idunno/")
    options.files = options.files or (10_000 if options.quick else 100_000)
    options.rounds = options.rounds or (1 if options.quick else 5)
    compileall.compile_dir(ROOT / "idunno", quiet=1)
    with ExitStack() as stack:
        if options.container:
            stack.enter_context(own_engine())
        node = stack.enter_context(UploadsNode(ROOT, options.port, in_container=options.container))
        print(f"| In {'a container' if options.container else 'the sandbox'} | Figure | Target |\n| --- | --- | --- |")
        for part in options.parts:
            PARTS[part](node, options)


if __name__ == "__main__":
    main()
