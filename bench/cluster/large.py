"""A job on many real nodes of one machine, against linear scaling.

    python -m bench cluster large [--nodes 50] [--rounds 3] [--seconds 30] [--kill] [--cluster DIR]

The model sleeps 10 ms a row, since the machine's cores would be the limit otherwise. The job has
--seconds of rows for each worker. The time is that of the whole `idunno infer --output`, and
every output is checked. With --kill, one more job loses the leader and two other voters midway.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pandas as pd

import idunno
from bench.support.job_clusters import cluster_of
from idunno.node.directory.identity import running_pid

ROW_S, JOB_S = 0.01, 30
MODEL = f"""import time
import numpy as np

def predict(batch: np.ndarray):
    time.sleep({ROW_S} * len(batch))
    return batch[:, 0] * 2
"""


def cpu_by_node(directory: Path) -> dict[str, float]:
    """The CPU seconds of each running node, without its models."""
    used = {}
    for node in directory.glob("n*/"):
        if pid := running_pid(node):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            used[node.name] = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return used


def kill_three(cluster: idunno.Cluster, directory: Path, rows: int) -> None:
    """Kill the leader and two more voters when a third of the newest job is done."""
    deadline = time.monotonic() + 10 * JOB_S
    while not any(job.state == "running" and job.done > rows / 3 for job in cluster.jobs()):
        assert time.monotonic() < deadline
        time.sleep(0.5)
    status = cluster.status()
    names = [status.scheduler, *[name for name in status.voters if name != status.scheduler][:2]]
    for name in names:
        os.kill(running_pid(directory / name), signal.SIGKILL)
    print(f"killed {', '.join(names)}")


def run_job(
    cluster: idunno.Cluster, directory: Path, folder: Path, workers: int, job_s: float, *, kills: bool = False
) -> None:
    rows = np.random.default_rng().integers(0, 10**6, (round(workers * job_s / ROW_S), 2))
    np.save(folder / "rows.npy", rows)
    command = ["infer", "sleeper", "rows.npy", "--output", "out.parquet", "--cluster", directory]
    leader, before, began = cluster.status().scheduler, cpu_by_node(directory), time.monotonic()
    with subprocess.Popen([sys.executable, "-m", "idunno", *command], cwd=folder, stdout=subprocess.DEVNULL) as process:
        if kills:
            kill_three(cluster, directory, len(rows))
    took_s = time.monotonic() - began
    used = {name: seconds - before[name] for name, seconds in cpu_by_node(directory).items()}
    assert process.returncode == 0
    assert np.array_equal(pd.read_parquet(folder / "out.parquet")["output"], rows[:, 0] * 2)
    (folder / "out.parquet").unlink()
    tasks, used_s = cluster.jobs()[-1].tasks.success, sum(used.values())
    print(
        f"{workers} workers: {took_s:.1f} s, {job_s / took_s:.2f} of linear, {tasks} tasks; "
        f"CPU time of the leader {used.get(leader, np.nan):.1f} s, of all nodes {used_s:.1f} s, "
        f"{1000 * used_s / tasks:.1f} ms for each task"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=JOB_S)
    parser.add_argument("--port", type=int, default=27_500)
    parser.add_argument("--kill", action="store_true")
    parser.add_argument("--cluster", type=Path, help="the directory of a running cluster, instead of a new one")
    options = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder, began = Path(stack.enter_context(tempfile.TemporaryDirectory())), time.monotonic()
        if directory := options.cluster:
            cluster = stack.enter_context(idunno.connect(str(directory), timeout_s=120.0))
        else:
            cluster, directory = stack.enter_context(cluster_of(options.nodes, options.port))
            print(f"{options.nodes} nodes started in {time.monotonic() - began:.0f} s")
        (folder / "sleeper.py").write_text(MODEL)
        cluster.deploy("sleeper", folder / "sleeper.py")
        workers = len(cluster.members()) - 1
        for _ in range(options.rounds):
            run_job(cluster, directory, folder, workers, options.seconds)
        if options.kill:
            run_job(cluster, directory, folder, workers, options.seconds, kills=True)


if __name__ == "__main__":
    main()
