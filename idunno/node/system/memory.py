# The memory that this process and its children may use.
#
# Why: a container may leave the process less memory than the machine has. The system kills
#      processes of a container that uses more.
from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from idunno.node.system.cores import OWN, control_groups

MACHINE: Path = Path("/proc/meminfo")
NONE = 1 << 62
"""Bytes where there is no limit."""


def usable_memory(process: Path = OWN, machine: Path = MACHINE) -> int:
    """The memory of the machine, or of the narrowest control group of the process, in bytes."""
    return min([_field(machine, "MemTotal"), *(limit for limit, _ in _limits(process))])


def available_memory(process: Path = OWN, machine: Path = MACHINE) -> int:
    """The bytes of it that are available without swapping."""
    return max(0, min([_field(machine, "MemAvailable"), *(limit - used for limit, used in _limits(process))]))


def _field(machine: Path, name: str) -> int:
    with suppress(FileNotFoundError):  # a system without it
        for line in machine.read_text().splitlines():
            if line.startswith(f"{name}:"):
                return int(line.split()[1]) * 1024
    return NONE


def _limits(process: Path) -> Iterator[tuple[int, int]]:
    """The limit of each control group of the process, and what is used of it, without the files
    that the system can drop."""
    for folder in control_groups(process, "memory"):
        for limit, used, dropped in (
            ("memory.max", "memory.current", "inactive_file"),
            ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"),  # version 1
        ):
            with suppress(FileNotFoundError):  # the outermost group has no limit
                text = (folder / limit).read_text().strip()
                if text != "max":
                    stat = dict(line.split() for line in (folder / "memory.stat").read_text().splitlines())
                    yield int(text), int((folder / used).read_text()) - int(stat.get(dropped, 0))
