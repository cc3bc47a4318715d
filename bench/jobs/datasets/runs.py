"""Timing the command `idunno infer`, and checking what it wrote."""

from __future__ import annotations

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pyarrow.dataset

import idunno
from bench.support.job_clusters import cluster_of

IDUNNO = Path(sys.executable).with_name("idunno")
POLL_S = 0.05
LIMIT_S = 3600


def url(path: Path) -> str:
    return f"file://{path}" if path.is_file() else f"file://{path}/"


@contextlib.contextmanager
def lake_cluster(data: Path, lake: Path, nodes: int = 1) -> Iterator[tuple[idunno.Cluster, Path]]:
    with cluster_of(nodes, 27_500) as (cluster, directory):
        cluster.add_location(url(data), write=url(lake))
        yield cluster, directory


def timed(*command: object, **options) -> tuple[float, str]:
    """The seconds of a command, and what it printed."""
    began_s = time.perf_counter()
    ended = subprocess.run(
        list(map(str, command)), capture_output=True, text=True, timeout=LIMIT_S, check=False, **options
    )
    if ended.returncode:
        raise RuntimeError(f"{command} failed:\n{ended.stdout[-2000:]}{ended.stderr[-4000:]}")
    return time.perf_counter() - began_s, ended.stdout


def phases(states: list[idunno.JobInfo]) -> str:
    """From the samples of one job, up to its end. Its last task is the commit."""
    planned = [state for state in states if state.state != "planning"]
    scored_s = next(state.seconds for state in planned if state.tasks.ready + state.tasks.waiting <= 1)
    planned_s, end = planned[0].seconds, planned[-1]
    return (
        f"planning {planned_s:.2f} s, {end.tasks.success - 1} splits {scored_s - planned_s:.2f} s, "
        f"commit {end.seconds - scored_s:.2f} s"
    )


def infer(label: str, cluster: idunno.Cluster, where: object, *words: object) -> float:
    """Print and return the seconds of the whole command, which `cluster` watches."""
    earlier, states = len(cluster.jobs(all=True)), []
    with ThreadPoolExecutor(1) as pool:
        command = pool.submit(timed, IDUNNO, "infer", *words, "--cluster", where)
        while wait([command], max(POLL_S, states[-1].seconds / 100 if states else 0)).not_done:
            states += cluster.jobs(all=True)[earlier:]
    seconds, _ = command.result()
    states += cluster.jobs(all=True)[earlier:]
    print(f"{label}: {seconds:.2f} s ({phases(states)})")
    return seconds


def check_rows(output: Path, rows: int) -> None:
    parts = pyarrow.dataset.dataset(output)
    assert (output / "_SUCCESS").exists()
    assert parts.count_rows() == rows, f"{parts.count_rows()} rows instead of {rows}"
    assert not parts.count_rows(pyarrow.dataset.field("error").is_valid()), "rows have errors"
