"""The main job on real input, step by step: run it as `scripts/demo`.

Starts five nodes on this machine in a temporary directory, classifies 1,797 images, runs a cheap
and an expensive model side by side, meanwhile stores two versions of a file and searches the logs,
and kills the scheduler's process while a job runs. Exits 1 if a check fails.
"""

from __future__ import annotations

import csv
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from repeat import write_repeated

import idunno

HERE = Path(__file__).parent
NODES = 5
IMAGES = 1797
WATCH_LIMIT_S = 300.0
POLL_S = 0.2
MODELS = ("neighbours", "digits")  # the expensive one first: it gains less from its head start
REPEATS = 15  # of the images: the jobs outlast the measurement, and a longer archive delays their start
TASK_ROWS = 50
MEASURED_ROWS = 100 * TASK_ROWS  # so that the few tasks in progress hardly count
MEASURED_S = 10.0  # what `idunno rates` looks back on
SPREAD_MAX = 0.20


def say(text: str) -> None:
    print(f"\n\033[1m{text}\033[0m" if sys.stdout.isatty() else f"\n== {text}", flush=True)


def command(*words: str) -> None:
    """Run a command as a user would, and show its output."""
    print(f"$ idunno {shlex.join(words)}", flush=True)
    subprocess.run([sys.executable, "-m", "idunno", *words], check=True)


def check(holds: bool, what: str) -> None:
    print(f"   {'ok' if holds else 'FAILED'}: {what}", flush=True)
    if not holds:
        raise SystemExit(1)


def labels() -> dict[str, int]:
    with open(HERE / "labels.csv", newline="", encoding="utf-8") as file:
        return {row["query"]: int(row["label"]) for row in csv.DictReader(file)}


def check_results(path: Path) -> None:
    """Check that every image has exactly one result, in input order, with the expected accuracy."""
    truth = labels()
    results = [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]
    check(
        [result["query"] for result in results] == list(truth),
        f"{len(results)} results, each image once, in input order",
    )
    right = sum(result["output"]["label"] == truth[result["query"]] for result in results)
    check(right / IMAGES > 0.95, f"accuracy {right / IMAGES:.2%} ({right} of {IMAGES})")


def free_ports(count: int) -> int:
    """The first of `count` ports in a row that nobody uses, from 7400 on."""
    for first in range(7400, 9000, count):
        try:
            for port in range(first, first + count):
                for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                    with socket.socket(socket.AF_INET, kind) as probe:
                        probe.bind(("127.0.0.1", port))
            return first
        except OSError:
            continue
    raise SystemExit("error: no five free ports in a row between 7400 and 9000")


def rows_done_when(cluster: idunno.Cluster, jobs: list[str], is_enough: Callable[[list[int]], bool]) -> list[int]:
    """The finished rows of each job, as soon as they are enough."""
    end_s = time.monotonic() + WATCH_LIMIT_S
    while not is_enough(done := [cluster.job(job).done for job in jobs]):
        if time.monotonic() > end_s:
            check(False, "both jobs make progress")
        time.sleep(POLL_S)
    return done


def measure_rates(cluster: idunno.Cluster, jobs: list[str], before: list[int]) -> list[float]:
    """The rows per second of each job while all of them run. `before`: their finished rows now."""
    began_s = time.monotonic()

    def is_enough(done: list[int]) -> bool:
        if max(done) > 0.8 * REPEATS * IMAGES:  # a fast machine: soon only one job would be left
            return True
        return min(done) - min(before) >= MEASURED_ROWS and time.monotonic() - began_s >= MEASURED_S

    after = rows_done_when(cluster, jobs, is_enough)
    seconds = time.monotonic() - began_s
    return [(last - first) / seconds for first, last in zip(before, after, strict=True)]


@contextmanager
def comparing_two_models(cluster: idunno.Cluster, images: Path) -> Iterator[None]:
    """Measure their rates while the body of the `with` statement runs, and then check them."""
    command("put", str(images), "many.zip")
    jobs = [cluster.infer(model, "sdfs:many.zip", batch_size=TASK_ROWS).id for model in MODELS]
    print(f"   each model has a job of {REPEATS * IMAGES} images; measuring their rates", flush=True)
    with ThreadPoolExecutor(1) as thread:
        measuring = thread.submit(measure_rates, cluster, jobs, rows_done_when(cluster, jobs, all))
        command("assignments")
        yield
        say("Compare the rates of the two models")
        rates = measuring.result()
    command("rates")
    for job in jobs:
        cluster.cancel(job)
    for model, rate in zip(MODELS, rates, strict=True):
        print(f"   {model}: {cluster.times(model).mean * 1000:.2f} ms an image, {rate:.0f} images/s")
    spread = 1 - min(rates) / max(rates)
    check(spread <= SPREAD_MAX, f"the rates differ by {spread:.1%}; the limit is {SPREAD_MAX:.0%}")


def store_two_versions(work: Path) -> None:
    drafts = {1: "first draft\n", 2: "second draft\n"}
    local, fetched = work / "notes.txt", work / "fetched.txt"
    for text in drafts.values():
        local.write_text(text)
        command("put", str(local), "notes.txt")
    command("versions", "notes.txt")
    for version, text in drafts.items():
        command("get", "notes.txt", str(fetched), "--version", str(version))
        check(fetched.read_text() == text, f"version {version} is the {text.strip()}")


def scheduler_of(cluster: idunno.Cluster) -> str:
    return next(member.name for member in cluster.members() if member.role == "scheduler")


def kill_the_scheduler_half_way(directory: Path, work: Path) -> None:
    output = work / "second.jsonl"
    # From Python, which polls a hundred times while a command starts: the job takes a second or
    # two.
    with idunno.connect(directory) as cluster:
        scheduler = scheduler_of(cluster)
        pid = int((directory / scheduler / "node.pid").read_text())
        job = cluster.infer("digits", HERE / "digits.zip", batch_size=2).id
        print(f"   job {job} is submitted, in batches of 2 images")
        began = time.monotonic()
        while (share := cluster.job(job).done / IMAGES) < 0.10:
            if time.monotonic() - began > WATCH_LIMIT_S:
                check(False, "the job makes progress")
        os.kill(pid, signal.SIGKILL)
    print(f"   kill -9 {pid}: the scheduler, {scheduler}, at {share:.0%} of the job")
    check(share <= 0.90, "the job was between 10 % and 90 % done when its scheduler died")
    command("results", job, "--output", str(output))
    check_results(output)
    with idunno.connect(directory) as cluster:
        new = scheduler_of(cluster)
    check(new != scheduler, f"{new} is the scheduler now")


def main() -> None:
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="idunno-demo-") as name:
        work = Path(name)
        directory = work / "cluster"
        os.environ["IDUNNO_CLUSTER"] = str(directory)
        say(f"A cluster of {NODES} nodes on this machine")
        try:
            command("up", "--nodes", str(NODES), "--dir", str(directory), "--port", str(free_ports(NODES)))
            run(directory, work)
        finally:
            say("Stop")
            command("down", "--dir", str(directory))
    say(f"All of it took {time.monotonic() - began:.0f} s.")


def run(directory: Path, work: Path) -> None:
    with ThreadPoolExecutor(1) as thread:
        writing = thread.submit(write_repeated, REPEATS, work / "many.zip")
        say("Deploy a classifier of hand-written digits")
        command("deploy", "digits", str(HERE / "digits.onnx"))
        say(f"Classify {IMAGES} real images")
        command("infer", "digits", str(HERE / "digits.zip"), "--output", str(work / "first.jsonl"))
        check_results(work / "first.jsonl")
        say("Run a more expensive model beside it, at the same rate")
        command("deploy", "neighbours", str(HERE / "neighbours.py"))
        writing.result()
    with idunno.connect(directory) as cluster, comparing_two_models(cluster, work / "many.zip"):
        say("Meanwhile, see where the jobs' input is, and store two versions of a file")
        command("where", "many.zip")
        store_two_versions(work)
        say("Search the logs of all nodes")
        command("grep", "leader elected")
    say("Kill the scheduler in the middle of a job")
    kill_the_scheduler_half_way(directory, work)
    command("members")


if __name__ == "__main__":
    main()
