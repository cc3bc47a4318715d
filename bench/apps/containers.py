"""An app in a container on one node, against the same image under `podman run` behind nginx.

    python -m bench apps containers [--rounds 5] [--workers N] [--port N]

Both sides have one container, whose uvicorn has a worker for each core. nginx has one too, no
access log, and keeps its connections to the app open. Only requests to the declared route may be
repeated, so another route is measured too. It needs wrk, nginx, and what
`scripts/test --containers` installs.
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.apps.hosting import CORES, Server
from bench.peers.nginx import nginx
from bench.support.online_load import HttpCluster, family, in_turn, median
from tests.containers.engine import Engine, web_image_with, write_files

CONNECTIONS = 16
BURST_S = 5  # the requests that are open at its end do not count
TARGETS = {2: 0.9, 20: 0.97}  # by the milliseconds of a request
ROUTES = {"declared": "/predict", "another": "/other"}
APP = """
import time
import fastapi, pydantic

app = fastapi.FastAPI()

class Row(pydantic.BaseModel):
    ms: int

@app.post("/predict")
@app.post("/other")
def predict(row: Row):
    end = time.thread_time() + row.ms / 1000
    while time.thread_time() < end:
        sum(range(500))
    return {"ms": row.ms}
"""
DOCKERFILE = """FROM {base}
COPY main.py .
CMD exec uvicorn main:app --port $PORT --workers {workers} --no-access-log
"""


@contextmanager
def own_engine() -> Iterator[Engine]:
    engine = Engine(Path(tempfile.mkdtemp(prefix="idunno-engine-")))
    os.environ.update(engine.variables)
    try:
        yield engine
    finally:
        engine.remove()


def start_baseline(engine: Engine, project: Path, port: int) -> int:
    """Returns its first process."""
    engine.podman("build", "--pull-never", "--tag", "bench", project)
    name = engine.podman("run", "--detach", "--network", "host", "--env", f"PORT={port}", "localhost/bench").strip()
    return int(engine.podman("inspect", "--format", "{{.State.Pid}}", name))


def proportional_mb(process: int) -> float:
    """Its memory, with its share of what it shares."""
    return int(Path(f"/proc/{process}/smaps_rollup").read_text().split("Pss:")[1].split()[0]) * 1024 / 1e6


def print_memory(cluster: HttpCluster) -> None:
    """That of the runner and all processes below it, except for the app's."""
    server = cluster.processes("n1", "bin/uvicorn")[0]
    runner = next(one for one in cluster.processes("n1", "idunno.runner.main") if server in family(one))
    added_mb = sum(map(proportional_mb, set(family(runner)) - set(family(server))))
    print(f"added memory: {added_mb:.0f} MB (target: 80), of which the runner has {proportional_mb(runner):.0f}")


def print_rates(cluster: HttpCluster, port: int, baseline: int, rounds: int) -> None:
    print("| App | Route | idunno, a second | nginx | Ratio | Target | CPU µs a request, without nginx |")
    print("| --- " * 7 + "|")
    for ms, target in TARGETS.items():
        for title, route in ROUTES.items():
            body = b'{"ms": %d}' % ms
            ours = Server(f"http://{cluster.address('n1')}/web/bench{route}", cluster.pid("n1"), body)
            theirs = Server(f"http://127.0.0.1:{port}{route}", baseline, body)
            in_turn([ours, theirs], CONNECTIONS, 1)
            bursts = in_turn([ours, theirs], CONNECTIONS, rounds, seconds=BURST_S)
            ratio = statistics.median(a.per_s / b.per_s for a, b in zip(*bursts, strict=True))
            here, there = map(median, bursts)
            print(
                f"| {ms} ms | {title} | {here.per_s:,.0f} | {there.per_s:,.0f} | {ratio:.2f} | {target} "
                f"| {here.cpu_us:,.0f} / {there.cpu_us:,.0f} |",
                flush=True,
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--port", type=int, default=27_400)
    parser.add_argument("--workers", type=int, default=CORES, help="of uvicorn")
    args = parser.parse_args()
    dockerfile = DOCKERFILE.format(base=web_image_with("uvloop httptools"), workers=args.workers)
    with own_engine() as engine, HttpCluster(1, args.port) as cluster:
        files = {"main.py": APP, "Dockerfile": dockerfile, "model.toml": "processes = 1"}
        project = write_files(engine.folder / "project", files)
        baseline = start_baseline(engine, project, args.port + 2)
        cluster.command("deploy", "bench", str(project), "--container", "--route", "/predict", timeout_s=600)
        with nginx(engine.folder, f"127.0.0.1:{args.port + 2}", args.port + 3, CORES):
            print_rates(cluster, args.port + 3, baseline, args.rounds)
        print_memory(cluster)


if __name__ == "__main__":
    main()
