# Counts the cores of the machine that this process may keep busy.
#
# Why: a container or `taskset` may leave the process fewer cores than the machine has. A model with
#      more threads than cores is slower. With more threads than its quota allows, it also takes
#      time from the node itself.
from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

OWN: Path = Path("/proc/self")


def usable_cores(process: Path = OWN) -> int:
    """The number of usable cores, at least 1. `process` is the directory of this process in
    /proc."""
    return max(1, min([len(os.sched_getaffinity(0)), *map(math.ceil, _quotas(process))]))


def _quotas(process: Path) -> Iterator[float]:
    """The CPU time that each control group of the process may use, in cores, if limited."""
    for folder in control_groups(process, "cpu"):
        with suppress(FileNotFoundError):  # the outermost group has no limit
            quota, period = (folder / "cpu.max").read_text().split()
            if quota != "max":
                yield int(quota) / int(period)
        with suppress(FileNotFoundError):  # version 1
            quota = (folder / "cpu.cfs_quota_us").read_text()
            if int(quota) > 0:
                yield int(quota) / int((folder / "cpu.cfs_period_us").read_text())


def control_groups(process: Path, controller: str) -> Iterator[Path]:
    """The folders of the control groups by which `controller` (cpu, memory) limits the process.

    They are its own groups and those around them.
    """
    try:
        groups, mounts = (process / "cgroup").read_text(), (process / "mountinfo").read_text()
    except FileNotFoundError:  # a system without control groups
        return
    paths = {}
    for line in groups.splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            paths["cgroup" if controllers else "cgroup2"] = path
    for line in mounts.splitlines():
        mount, _, system = line.partition(" - ")
        kind, _, options = system.split(" ", 2)
        if kind not in paths or (kind == "cgroup" and controller not in options.split(",")):
            continue
        root, point = mount.split(" ")[3:5]
        # A container sees only the part of the tree that begins at its own group.
        inner = os.path.relpath(paths[kind], root) if Path(paths[kind]).is_relative_to(root) else "."
        folder = Path(point)
        yield folder
        for part in Path(inner).parts:
            folder /= part
            yield folder
