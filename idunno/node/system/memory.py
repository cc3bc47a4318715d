# The memory that this process and its children may use.
#
# Why: a container may leave the process less memory than the machine has. The system kills
#      processes of a container that uses more.
from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from idunno.base.descriptors import read_kernel_file
from idunno.node.system.cores import OWN, control_groups

MACHINE: Final = Path("/proc/meminfo")
NONE: Final = 1 << 62
"""Bytes where there is no limit."""
HELD: Final = {
    "memory.max": re.compile(rb"\n(?:anon|shmem|kernel_stack|pagetables|slab_unreclaimable|sock) (\d+)"),
    "memory.limit_in_bytes": re.compile(rb"\n(?:total_rss|total_shmem) (\d+)"),  # version 1
}
"""For the file with a control group's limit: the lines of `memory.stat` that count what the system
cannot drop, as it can cached files."""


class Memory:
    """`process`: the directory of this process in /proc. Each call reads the limits again, because
    a container can be resized."""

    def __init__(self, process: Path = OWN, machine: Path = MACHINE) -> None:
        self._machine = str(machine)
        self._groups = [
            (str(folder), name)
            for folder in control_groups(process, "memory")
            for name in HELD
            if (folder / name).exists()  # the outermost group has no limit
        ]

    def usable(self) -> int:
        """The bytes of the machine, or of the narrowest control group of the process."""
        return min([_field(_read(self._machine), b"MemTotal"), *(limit for limit, _ in self._groups_with_limits())])

    def available(self, *, with_swap: bool = False) -> int:
        """The bytes of it that are available. `with_swap`: the machine's free swap counts too."""
        machine = _read(self._machine)
        free = _field(machine, b"MemAvailable") + (_field(machine, b"SwapFree") if with_swap else 0)
        return max(0, min([NONE, free, *(limit - held for limit, held in self._groups_with_limits())]))

    def _groups_with_limits(self) -> Iterator[tuple[int, int]]:
        """The limit of each, and what is held of it."""
        for folder, name in self._groups:
            text = _read(f"{folder}/{name}").strip()
            if text.isdigit() and int(text) < NONE:  # no limit is "max", or nearly 2**63
                yield int(text), sum(map(int, HELD[name].findall(b"\n" + _read(f"{folder}/memory.stat"))))


def _field(machine: bytes, name: bytes) -> int:
    _, found, rest = machine.partition(name + b":")
    return int(rest.split(maxsplit=1)[0]) * 1024 if found else NONE


def _read(path: str) -> bytes:
    try:
        return read_kernel_file(path)
    except FileNotFoundError:  # a system without it
        return b""
