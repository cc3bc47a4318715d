"""Reads the kernel's counters for a container. An idle one costs nothing else, so every system call
counts here."""

from __future__ import annotations

import ctypes
import mmap
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.sandbox.metering.pace import ENTRY_BYTES, Counters, Storage

GONE: Final = (FileNotFoundError, ProcessLookupError, PermissionError)
"""What reading the files of a process raises once it has ended, or during an exec or exit."""
HELD_MAX: Final = 64
"""The file `stat` stays open for so many processes: opening it costs more than reading it."""
_TABLE_BYTES: Final = 4096
_FIRST_PROCESS_ENTRY: Final = 256
"""The offset in /proc at which Linux lists the processes. To list the files before is slow."""
_SYSINFO_WORDS: Final = 16
_SHARED_RAM: Final = 6
"""The size of `struct sysinfo`, and the place of `sharedram` in it, on 64-bit machines."""


class CounterReader:
    """`processes`: the enclosure's /proc. `folders`: those in which the container's files count."""

    def __init__(self, processes: Path, *folders: str) -> None:
        self._processes = os.open(processes, os.O_RDONLY)
        by_file_system = {os.stat(folder).st_dev: folder for folder in folders}
        self._disks = [os.open(folder, os.O_RDONLY) for folder in by_file_system.values()]
        self._sysinfo, self._machine = ctypes.CDLL(None).sysinfo, (ctypes.c_ulong * _SYSINFO_WORDS)()
        self._held: dict[str, int] = {}
        self._rows: dict[str, bytes] = {}
        self._counters = Counters()

    def counters(self) -> Counters:
        """For one thread only."""
        rows = {}
        os.lseek(self._processes, _FIRST_PROCESS_ENTRY, os.SEEK_SET)
        for name in filter(str.isdigit, os.listdir(self._processes)):
            if row := self._stat(name):
                rows[name] = row
        if rows != self._rows:
            self._rows, self._counters = rows, counters_in(rows)
            for name in self._held.keys() - rows.keys():
                os.close(self._held.pop(name))
        return self._counters

    def written_bytes(self) -> int:
        """Of the processes in the last `counters`, with their children that have ended. `wchar`
        lacks writes to mapped files, and `write_bytes` those to some file systems."""
        written = 0
        for name in self._counters.processes:
            with suppress(*GONE):
                table = self._read(f"{name}/io")
                written += max(_number_after(b"wchar:", table), _number_after(b"write_bytes:", table))
        return written

    def storage(self) -> Storage:
        self._sysinfo(self._machine)
        return Storage(sum(map(_used_bytes, self._disks)), self._machine[_SHARED_RAM])

    def _stat(self, name: str) -> bytes:
        """Empty if the process has ended."""
        try:
            if name not in self._held:
                if len(self._held) >= HELD_MAX:
                    return self._read(f"{name}/stat")
                self._held[name] = os.open(f"{name}/stat", os.O_RDONLY, dir_fd=self._processes)
            return os.pread(self._held[name], _TABLE_BYTES, 0)
        except GONE:
            if name in self._held:  # a new process may get its id
                os.close(self._held.pop(name))
            return b""

    def _read(self, path: str) -> bytes:
        descriptor = os.open(path, os.O_RDONLY, dir_fd=self._processes)
        try:
            return os.read(descriptor, _TABLE_BYTES)
        finally:
            os.close(descriptor)


def counters_in(rows: dict[str, bytes]) -> Counters:
    """`rows`: the file `stat` of each process, by its id."""
    ticks = threads = pages = faults = 0
    for row in rows.values():
        fields = row.rpartition(b")")[2].split(maxsplit=22)
        faults += int(fields[7]) + int(fields[9])
        ticks += sum(map(int, fields[11:15]))
        threads += int(fields[17])
        pages += int(fields[21])
    return Counters(tuple(rows), ticks, threads, pages * mmap.PAGESIZE, faults * mmap.PAGESIZE)


def _used_bytes(folder: int) -> int:
    disk = os.statvfs(folder)
    return (disk.f_blocks - disk.f_bfree) * disk.f_frsize + (disk.f_files - disk.f_ffree) * ENTRY_BYTES


def _number_after(name: bytes, table: bytes) -> int:
    words = table.split()
    return int(words[words.index(name) + 1])
