"""The time, memory and disk space that deploys of a large image cost, against Podman by hand.

    python -m bench apps images [--image torch|web] [--changes 9] [--port PORT]

The image has MiniLM in PyTorch behind FastAPI, or with `web` only FastAPI. Its first deploy is
compared with `podman save`, `podman load` into an empty store, and a start. A deploy after a change
of one line is compared with `podman build` and a start. A deploy's time is that of the whole
command, which also waits for the former version's shutdown. A start by hand lasts until the first
response. Disk space is measured after each deploy.

The cluster has one node, since more would share the same cores and disk. It needs what
`scripts/test --containers` needs, and about 10 GB of disk.
"""

from __future__ import annotations

import argparse
import http.client
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from bench.support.neural_images import torch_image
from tests.cluster.harness import Cluster, until
from tests.containers.engine import CACHE, Engine, web_image, write_files

SAMPLE_S = 0.5
TAG = "localhost/by-hand"
DOCKERFILE = """FROM {base}
COPY main.py /
CMD exec uvicorn main:app --port $PORT
"""
LOAD = """import transformers
parts = [kind.from_pretrained("/weights") for kind in (transformers.AutoTokenizer, transformers.AutoModel)]
"""
APP = "import fastapi\napp = fastapi.FastAPI()\n"
# The command, which at its end prints its peak memory in kB, and all bytes that it sent to nodes.
MEASURED = """
import atexit, sys
from idunno.wire.connection import Wire

sent, flush = [], Wire.flush
def counted(self):
    sent.append(self._out_bytes)
    flush(self)
def report():
    peak = next(line.split()[1] for line in open("/proc/self/status") if "VmHWM" in line)
    print(peak, sum(sent), file=sys.stderr)
Wire.flush = counted
atexit.register(report)
from idunno.cli.main import main
main()
"""


class Deployed(NamedTuple):
    seconds: float
    sent_bytes: int
    peaks_mb: dict[str, float]  # by the kind of process


def timed(work, *arguments):
    began = time.monotonic()
    work(*arguments)
    return time.monotonic() - began


def note_peaks(pid, peaks_mb, kind="node"):
    """Record the peak memory of a process and of all below it."""
    with suppress(OSError, StopIteration):  # it has just ended
        status = Path(f"/proc/{pid}/status").read_text().splitlines()
        peak_mb = next(int(line.split()[1]) for line in status if "VmHWM" in line) / 1000
        kind = kind or ("a node's child" if "python" in status[0] else "Podman and the app")
        peaks_mb[kind] = max(peaks_mb.get(kind, 0), peak_mb)
        for task in Path(f"/proc/{pid}/task").iterdir():
            for child in (task / "children").read_text().split():
                note_peaks(child, peaks_mb, "")


def deploy(cluster, variables, *source):
    words = [sys.executable, "-c", MEASURED, "deploy", "app", *source, "--workers", "1"]
    nodes, peaks_mb = [cluster.pid(name) for name in cluster.names()], {}
    variables = cluster.environment() | variables
    os.sync()  # or the workers' sync would wait for the baseline's files
    began = time.monotonic()
    with tempfile.TemporaryFile("w+") as output:
        command = subprocess.Popen(words, env=variables, stdout=subprocess.DEVNULL, stderr=output)
        while command.returncode is None:
            with suppress(subprocess.TimeoutExpired):
                command.wait(SAMPLE_S)
            for pid in nodes:
                note_peaks(pid, peaks_mb)
        output.seek(0)
        printed = output.read()
    assert command.returncode == 0, printed
    peak_kb, sent = map(int, printed.split()[-2:])
    return Deployed(time.monotonic() - began, sent, {"client": peak_kb / 1000, **peaks_mb})


@contextmanager
def new_engine():
    engine = Engine(Path(tempfile.mkdtemp(prefix="idunno-engine-")))
    try:
        yield engine
    finally:
        engine.remove()


def responds(port):
    with suppress(ConnectionError), closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().status


def await_response(port):
    """`until` polls too seldom for a measurement."""
    deadline = time.monotonic() + 120
    while not responds(port):
        assert time.monotonic() < deadline, "the app does not respond"
        time.sleep(0.02)


def start_s(engine, port):
    seconds = timed(engine.podman, "run", "--detach", "--env", f"PORT={port}", TAG)
    seconds += timed(await_response, port)
    engine.podman("rm", "--all", "--force", "--time", "0")
    return seconds


def build_s(engine, project):
    change(project)
    return timed(engine.podman, "build", "--quiet", "--pull-never", "--layers", "--tag", TAG, project)


def change(project):
    with (project / "main.py").open("a") as code:
        code.write(f"CHANGED = {time.time()}\n")


def copy_by_hand(engine, port):
    """The seconds of each step."""
    with new_engine() as empty:
        settings, archive = empty.folder / "storage.conf", empty.folder / "saved.tar"
        settings.write_text(settings.read_text().replace(f'"{CACHE}/store"', ""))  # that has the base image
        return {
            "save": timed(engine.save, TAG, archive),
            "load": timed(empty.podman, "load", "--quiet", "--input", archive),
            "start": start_s(empty, port),
        }


def report(what, done, by_hand):
    """Returns the ratio."""
    ratio = done.seconds / sum(by_hand.values())
    steps = " + ".join(f"{step} {seconds:.1f}" for step, seconds in by_hand.items())
    print(f"{what}: {done.seconds:.1f} s, {ratio:.2f} of {steps} s; {done.sent_bytes / 1e6:,.3f} MB sent", flush=True)
    return ratio


def report_disk(cluster, engine, scratch):
    (records,) = cluster.directory.glob("*/image-records")
    until(lambda: len(list(records.iterdir())) == 1, "the removal of the former image")
    node = records.parent
    folders = {
        "scratch": scratch,
        "engine": engine.folder,
        "worker's images": node / "containers",
        "its cache": node / "cache",
        "the store and the rest": cluster.directory,  # du counts each file once
    }
    lines = subprocess.run(["du", "-sk", *folders.values()], capture_output=True, text=True).stdout.splitlines()
    sizes = [f"{name} {int(line.split()[0]) * 1024 / 1e6:,.1f}" for name, line in zip(folders, lines, strict=True)]
    print("  MB on disk:", ", ".join(sizes))


def measure(cluster, engine, project, scratch, changes):
    port, variables = cluster.port + cluster.nodes, {**engine.variables, "TMPDIR": scratch}
    build_s(engine, project)
    engine.podman("run", "--rm", TAG, "sh", "-c", "tar -c /usr | wc -c")  # both sides find it in the page cache
    by_hand = copy_by_hand(engine, port)
    first = deploy(cluster, variables, f"image:{TAG}")
    report("first deploy", first, by_hand)
    print("  peak MB of memory:", ", ".join(f"{kind} {peak:.0f}" for kind, peak in first.peaks_mb.items()))
    report_disk(cluster, engine, scratch)
    ratios = []
    for _ in range(changes):
        by_hand = {"build": build_s(engine, project), "start": start_s(engine, port)}
        engine.podman("rmi", TAG)
        change(project)
        ratios.append(report("changed code", deploy(cluster, variables, project, "--container"), by_hand))
        report_disk(cluster, engine, scratch)
    if ratios:
        print(f"changed code, median: {statistics.median(ratios):.2f}")


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--image", choices=["torch", "web"], default="torch")
    parser.add_argument("--changes", type=int, default=9)
    parser.add_argument("--port", type=int)
    options = parser.parse_args()
    base, code = (torch_image(), LOAD + APP) if options.image == "torch" else (web_image(), APP)
    cluster = Cluster(1)
    cluster.port = options.port or cluster.port
    with cluster, new_engine() as engine, tempfile.TemporaryDirectory() as folder:
        project = write_files(Path(folder, "app"), {"Dockerfile": DOCKERFILE.format(base=base), "main.py": code})
        measure(cluster, engine, project, tempfile.mkdtemp(dir=folder), options.changes)


if __name__ == "__main__":
    main()
