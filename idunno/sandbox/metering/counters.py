"""Reads the kernel's counters for a container. That is all an idle one costs, so it uses no file
objects and no long paths."""

from __future__ import annotations

import ctypes
import mmap
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from idunno.sandbox.metering.pace import Counters, Storage

_SYSINFO_WORDS: Final = 16
_SHARED_RAM: Final = 6
"""The size of `struct sysinfo`, and the place of `sharedram` in it, on 64-bit machines."""


class CounterReader:
    """`processes`: the enclosure's /proc. `scratch`: the folder with the container's own layer."""

    def __init__(self, processes: Path, scratch: str) -> None:
        self._processes = os.open(processes, os.O_RDONLY)
        self._scratch = os.open(scratch, os.O_RDONLY)
        self._sysinfo, self._machine = ctypes.CDLL(None).sysinfo, (ctypes.c_ulong * _SYSINFO_WORDS)()
        self._names: tuple[str, ...] = ()
        self._rows: list[bytes] = []
        self._counters = Counters()

    def counters(self) -> Counters:
        self._names = tuple(filter(str.isdigit, os.listdir(self._processes)))
        rows = list(self._of_each("stat"))
        if rows != self._rows:
            self._rows, self._counters = rows, counters_in(self._names, rows)
        return self._counters

    def written_bytes(self) -> int:
        """With those of the children that have ended. `wchar` lacks writes to mapped files, and
        `write_bytes` those to some file systems."""
        return sum(max(_number_after(b"wchar:", io), _number_after(b"write_bytes:", io)) for io in self._of_each("io"))

    def storage(self) -> Storage:
        disk = os.statvfs(self._scratch)
        self._sysinfo(self._machine)
        return Storage((disk.f_blocks - disk.f_bfree) * disk.f_frsize, self._machine[_SHARED_RAM])

    def _of_each(self, table: str) -> Iterator[bytes]:
        for name in self._names:
            try:
                descriptor = os.open(f"{name}/{table}", os.O_RDONLY, dir_fd=self._processes)
                try:
                    yield os.read(descriptor, 4096)
                finally:
                    os.close(descriptor)
            except (FileNotFoundError, ProcessLookupError, PermissionError):  # it is in an exec or exit
                continue


def counters_in(processes: tuple[str, ...], rows: list[bytes]) -> Counters:
    """`rows`: the file `stat` of each process."""
    ticks = threads = pages = faults = 0
    for row in rows:
        fields = row.rpartition(b")")[2].split(maxsplit=22)
        faults += int(fields[7]) + int(fields[9])
        ticks += sum(map(int, fields[11:15]))
        threads += int(fields[17])
        pages += int(fields[21])
    return Counters(processes, ticks, threads, pages * mmap.PAGESIZE, faults * mmap.PAGESIZE)


def _number_after(name: bytes, table: bytes) -> int:
    words = table.split()
    return int(words[words.index(name) + 1])
