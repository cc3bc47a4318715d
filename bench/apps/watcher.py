"""The CPU time that the watcher of an idle container takes, and how soon it reports growth.

    python -m bench apps watcher [--seconds 30] [--rounds 5] [--port N]

One node runs a container for each server, and none gets a request. The watcher is the container's
supervisor process. Then an idle app begins to fill memory or the disk beyond its limit, and the
time from its crossing of the limit until its end is measured. It needs what
`scripts/test --containers` installs.
"""

from __future__ import annotations

import argparse
import os
import random
import signal
import statistics
import time
import urllib.request
from pathlib import Path
from typing import NamedTuple

from bench.apps.containers import own_engine
from bench.support.online_load import HttpCluster, family
from tests.cluster.harness import until
from tests.containers.engine import Engine, web_image, write_files

TARGET_PERCENT = 0.2
SETTLING_S = 10
LIMIT_MB = 200
COMMANDS = {
    "flask": "flask --app main:flask_app run --port $PORT",
    "gunicorn": "gunicorn main:flask_app --workers 2 --bind 127.0.0.1:$PORT",
    "uvicorn": "uvicorn main:fast_app --port $PORT",
}
APP = """
import fastapi, flask

flask_app, fast_app = flask.Flask(__name__), fastapi.FastAPI()
flask_app.get("/")(lambda: "ok")
fast_app.get("/")(lambda: "ok")
"""
GROWING = f"""
import http.server, os, signal, time

def grow(number, frame):
    kept = []
    with open("/filled", "wb", buffering=0) as file:
        add = kept.append if number == signal.SIGUSR1 else file.write
        for _ in range({LIMIT_MB} + 20):
            add(b"x" * 10**6)
    open("/proc/self/comm", "w").write("crossed")
    time.sleep(60)

signal.signal(signal.SIGUSR1, grow)
signal.signal(signal.SIGUSR2, grow)
address = "127.0.0.1", int(os.environ["PORT"])
http.server.HTTPServer(address, http.server.SimpleHTTPRequestHandler).serve_forever(0.1)
"""
GROWTHS = {"memory": signal.SIGUSR1, "disk": signal.SIGUSR2}


class Processes(NamedTuple):
    """Those of one container."""

    runner: int
    watcher: int
    app: list[int]


def deploy(cluster: HttpCluster, engine: Engine, name: str, source: str, command: str) -> None:
    dockerfile = f"FROM {web_image()}\nCOPY main.py .\nCMD exec {command}\n"
    files = {"main.py": source, "Dockerfile": dockerfile, "model.toml": "processes = 1"}
    cluster.command("deploy", name, str(write_files(engine.folder / name, files)), "--container", timeout_s=600)


def call(cluster: HttpCluster, name: str) -> None:
    urllib.request.urlopen(f"http://{cluster.address('n1')}/web/{name}/", timeout=60).close()


def processes_of(cluster: HttpCluster, word: str) -> Processes:
    """`word` is in the command of the app."""
    server = cluster.processes("n1", word)[0]
    watcher = next(one for one in cluster.processes("n1", "containers.supervisor") if server in family(one))
    runner = int(Path(f"/proc/{watcher}/stat").read_text().rpartition(")")[2].split()[1])
    return Processes(runner, watcher, list(family(server)))


def cpu_s(process: int) -> float:
    threads = Path(f"/proc/{process}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def percents(processes: list[int], seconds: float) -> dict[int, float]:
    """The part of a core that each takes."""
    time.sleep(SETTLING_S)
    before = {one: cpu_s(one) for one in processes}
    time.sleep(seconds)
    return {one: (cpu_s(one) - before[one]) / seconds * 100 for one in processes}


def print_idle(cluster: HttpCluster, engine: Engine, seconds: float) -> None:
    node = cluster.pid("n1")
    alone = percents([node], seconds / 3)[node]
    for name, command in COMMANDS.items():
        deploy(cluster, engine, name, APP, command)
        call(cluster, name)
    containers = {name: processes_of(cluster, f"bin/{name}") for name in COMMANDS}
    used = percents(list(family(node)), seconds)
    print("| Idle server | Watcher, % of a core | Target | App | Runner |")
    print("| --- " * 5 + "|")
    for name, (runner, watcher, app) in containers.items():
        of_app = sum(used[one] for one in app)
        print(f"| {name} | {used[watcher]:.2f} | {TARGET_PERCENT} | {of_app:.2f} | {used[runner]:.2f} |")
    print(f"the node: {used[node]:.2f} % with these containers, {alone:.2f} % without", flush=True)


def seconds_to_end(server: int, number: int) -> float:
    """From when the app has grown beyond its limit; 0 if it is ended before it can say so."""
    time.sleep(random.random())  # or each round would begin at the node's beat
    os.kill(server, number)
    deadline_s, crossed_s = time.monotonic() + 30, 0.0
    while (now_s := time.monotonic()) < deadline_s:
        try:
            name = Path(f"/proc/{server}/comm").read_text()
        except FileNotFoundError, ProcessLookupError:
            return now_s - crossed_s if crossed_s else 0.0
        if name.startswith("crossed") and not crossed_s:
            crossed_s = now_s
        time.sleep(0.005)
    raise SystemExit("the app was not ended")


def print_growth(cluster: HttpCluster, engine: Engine, rounds: int) -> None:
    """Each round has an app of its own, since a node delays the restarts of one that fails."""
    names = {kind: [f"{kind}{at}" for at in range(rounds)] for kind in GROWTHS}
    for kind, number in GROWTHS.items():
        for name in names[kind]:
            deploy(cluster, engine, name, GROWING, f"python main.py grows-{name}")
            cluster.command("config", name, "--memory", f"{LIMIT_MB}MB")
        servers = [processes_of(cluster, f"grows-{name}").app[0] for name in names[kind]]
        time.sleep(SETTLING_S)
        times = [seconds_to_end(server, number) for server in servers]
        print(f"ended for its {kind}: median {statistics.median(times):.2f} s, at most {max(times):.2f} s", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--port", type=int, default=27_460)
    args = parser.parse_args()
    with own_engine() as engine, HttpCluster(1, args.port) as cluster:
        cluster.down()
        cluster.configure(sandbox_disk=f"{LIMIT_MB} MB")
        cluster.start_node("n1")
        until(lambda: cluster.run("members").returncode == 0, "the node")
        print_idle(cluster, engine, args.seconds)
        if args.rounds:
            print_growth(cluster, engine, args.rounds)


if __name__ == "__main__":
    main()
