"""A node under a real memory limit, and the memory of its apps over time."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from bench.support.online_load import HttpCluster, family
from idunno.node.system.cores import OWN, control_groups
from tests.cluster.harness import until

SAMPLE_S = 0.05
JOIN_AND_RUN = 'echo $$ >"$0/cgroup.procs" && exec "$@"'


class Sample(NamedTuple):
    """The allocated memory during one period."""

    seconds: float
    apps_mb: float
    node_mb: float  # of all its processes


@contextmanager
def memory_group(limit_mb: int) -> Iterator[Path | None]:
    """A control group below this process's own. None: this machine allows none."""
    for own in list(control_groups(OWN, "memory"))[::-1]:
        if (own / "memory.limit_in_bytes").exists() and os.access(own, os.W_OK):
            break
    else:  # version 2 gives no controller to the children of a group with processes
        yield None
        return
    group = own / f"idunno-bench-{os.getpid()}"
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_mb * 10**6))
        yield group
    finally:
        until(lambda: not (group / "cgroup.procs").read_text(), "an empty control group")
        group.rmdir()


def kills_by_kernel(group: Path | None) -> int:
    return 0 if group is None else int((group / "memory.oom_control").read_text().split("oom_kill ")[1].split()[0])


def restart_within(cluster: HttpCluster, group: Path | None, model_memory_mb: int) -> None:
    cluster.down()
    cluster.configure(model_memory=f"{model_memory_mb} MB")
    node = [sys.executable, "-m", "idunno.node", "--quiet", "--dir", str(cluster.directory / "n1")]
    subprocess.Popen(node if group is None else ["sh", "-c", JOIN_AND_RUN, str(group), *node], start_new_session=True)
    until(lambda: cluster.run("members").returncode == 0, "the node")


def allocated_mb(process: int) -> float:
    with suppress(OSError):  # it has just ended
        if found := re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{process}/status").read_text()):
            return int(found[1]) * 1024 / 1e6
    return 0.0


def sample_memory(node: int, end_s: float) -> list[Sample]:
    """As the kernel counts it. A spare process becomes an app's when it enters the app's folder."""
    samples = []
    while (began_s := time.monotonic()) < end_s:
        sizes_mb = {one: allocated_mb(one) for one in family(node)}
        apps_mb = sum(size for one, size in sizes_mb.items() if os.path.exists(f"/proc/{one}/cwd/main.py"))
        time.sleep(SAMPLE_S)
        samples.append(Sample(time.monotonic() - began_s, apps_mb, sum(sizes_mb.values())))
    return samples
