"""The bytes, time and memory that deploys of a large image cost, on three nodes.

    python -m bench apps images [MEGABYTES [MEGABYTES]]

The first part measures deploys after a change of code, with an image of 1,000 MB by default. The
second measures how much each of our processes grows at the first deploy of one of 3,000 MB.

It needs what `scripts/test --containers` needs, and 23 GB of disk: 15 times the first image, and
then 7 times the second. A deploy's time includes the start of the command and of the app, which is
BusyBox's httpd, but not the build and the export. The baselines are a plain `podman load` of the
same archive, and the memory after a deploy of a tiny image.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from tests.cluster.harness import Cluster
from tests.containers.engine import Engine, busybox_image

CHANGES = 3
SAMPLE_S = 0.2
DOCKERFILE = """FROM {base}
COPY weights /weights
COPY index.html /www/
CMD ["httpd", "-f", "-p", "8000", "-h", "/www"]
"""
# The command, which at its end prints its peak memory in kB, and all bytes that it sent to nodes.
MEASURED = """
import atexit, runpy, sys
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
runpy.run_module("idunno", run_name="__main__")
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


def deploy(cluster, archive, workers):
    words = [sys.executable, "-c", MEASURED, "deploy", "app", f"image:{archive}", "--workers", str(workers)]
    nodes, peaks_mb = [cluster.pid(name) for name in cluster.names()], {}
    os.sync()  # or the workers' sync would wait for the engine's files
    began = time.monotonic()
    with tempfile.TemporaryFile("w+") as output:
        command = subprocess.Popen(words, env=cluster.environment(), stdout=subprocess.DEVNULL, stderr=output)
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
def new_project(megabytes):
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "Dockerfile").write_text(DOCKERFILE.format(base=busybox_image()))
        with Path(folder, "weights").open("wb") as weights:
            for _ in range(megabytes):
                weights.write(os.urandom(10**6))
        yield Path(folder)


def change_and_export(engine, project, archive):
    """Returns the times in words."""
    (project / "index.html").write_text(os.urandom(5_000).hex())
    build_s = timed(engine.podman, "build", "--quiet", "--pull-never", "--layers", "--tag", "large", project)
    archive.unlink(missing_ok=True)
    return f"build {build_s:.1f} s, export {timed(engine.save, 'large', archive):.1f} s"


@contextmanager
def new_engine():
    engine = Engine(Path(tempfile.mkdtemp(prefix="idunno-engine-")))
    try:
        yield engine
    finally:
        engine.remove()


def measure_changes(megabytes, archive):
    print(f"an image of {megabytes:,} MB on two workers")
    with new_project(megabytes) as project, new_engine() as engine, new_engine() as plain, Cluster(3) as cluster:
        for change in range(CHANGES + 1):
            engine_times = change_and_export(engine, project, archive)
            load_s = timed(plain.podman, "load", "--quiet", "--input", archive)
            done = deploy(cluster, archive, workers=2)
            print(
                f"  {'changed code' if change else 'first deploy'}: {done.seconds:.1f} s, "
                f"{done.sent_bytes / 1e6:,.3f} MB sent ({engine_times}, podman load {load_s:.1f} s)"
            )


def deploy_once(cluster, megabytes, archive):
    """The project and the engine's store go first, to save disk space."""
    with new_project(megabytes) as project, new_engine() as engine:
        change_and_export(engine, project, archive)
    return deploy(cluster, archive, workers=1)


def measure_memory(megabytes, archive):
    with Cluster(3) as cluster:
        tiny, large = deploy_once(cluster, 0, archive), deploy_once(cluster, megabytes, archive)
    print(f"an image of {megabytes:,} MB on one worker: {large.seconds:.1f} s (a tiny one: {tiny.seconds:.1f} s)")
    for kind, peak_mb in large.peaks_mb.items():
        print(f"  {kind}: at most {peak_mb:.0f} MB, {peak_mb - tiny.peaks_mb.get(kind, 0):+.0f} MB")


def main(changed_mb=1_000, largest_mb=None):
    with tempfile.TemporaryDirectory() as folder:
        archive = Path(folder, "saved.tar")
        measure_changes(changed_mb, archive)
        measure_memory(largest_mb or 3 * changed_mb, archive)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
