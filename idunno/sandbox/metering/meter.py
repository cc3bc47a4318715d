"""Measures all processes and files of a container."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Container, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from idunno.models.hosted.file_kinds import DATA, FileKinds
from idunno.sandbox import namespaces
from idunno.sandbox.caches.opened import OpenCaches
from idunno.sandbox.child.container_usage import Usage, UsageFile
from idunno.sandbox.metering.counters import GONE, CounterReader
from idunno.sandbox.metering.pace import ENTRY_BYTES, PAUSE_FACTOR, FilesPace, MemoryPace, Work

TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
SHARES_PAUSE_MAX_S: Final = 5.0
GROWTH_BYTES: Final = 16 * 1024**2
"""After so much growth, shared pages are counted again at once: a fork only looks like growth."""
_RESIDENT: Final = (b"RssAnon", b"RssShmem", b"VmSwap")
_PROPORTIONAL: Final = (b"Pss_Anon", b"Pss_Shmem", b"SwapPss")


class Share(NamedTuple):
    """The memory of one process, in bytes."""

    resident: int
    proportional: int  # each page is divided among the processes that have it
    mapped: int  # the part of that in memory files


class Meter:
    """The writer of a container's UsageFile. `first`: its process 1 in the enclosure's /proc.
    `scratch`: the folder with its own layer. `commands` lists the processes of `idunno exec`."""

    def __init__(
        self,
        first: Path,
        scratch: str,
        file: UsageFile,
        kinds: FileKinds,
        caches: OpenCaches | None,
        commands: Callable[[], list[Path]] = list,
    ) -> None:
        self._commands = commands
        self._kinds, self._caches = kinds, caches
        self._first, self._processes, self._scratch, self._file = first, first.parent, Path(scratch), file
        self._segments = _open_segments(first)
        self._reader = CounterReader(self._processes, scratch, *([caches.plan.folder] if caches else []))
        self._files_pace = FilesPace(self._reader.storage, self._reader.written_bytes)
        self._files_due = threading.Semaphore(0)
        self._asked = 0  # the node's last request for the changes
        self._stored_bytes = self._memory_file_bytes = 0
        self._shared_bytes = self._mapped_bytes = self._resident_then = 0
        self._shared_due_s = 0.0
        self._of_processes = (0.0, 0, 0)  # their CPU time, memory and threads, as in Usage
        self._last_memory = self._command_bytes = self._shared_by_commands = self._zombies = 0
        self._reporting, self._on_memory, self._on_files = threading.Lock(), threading.Lock(), threading.Lock()

    def watch_processes(self, on_reading: Callable[[], None]) -> None:
        """Never returns. `on_reading` is a quick check that thus needs no timer of its own."""
        work, memory_pace = Work(), MemoryPace()
        while True:
            with self._on_memory:
                counters, now_s = self._reader.counters(), time.monotonic()
                work.add(counters.ticks)
                is_due = memory_pace.begin_if_due(counters, work, now_s) or not self._last_memory
                self._report_processes(work.ticks / TICKS_PER_S, counters.threads, is_memory_due=is_due)
            asked_before, self._asked = self._asked, self._file.asked()
            if self._files_pace.begin_if_due(work, now_s) or self._asked != asked_before:
                self._files_due.release()
            on_reading()
            time.sleep(memory_pace.interval_s)

    def watch_files(self) -> None:
        """Never returns. It has its own thread, because many files take seconds."""
        while True:
            self._files_due.acquire()
            before_s, asked = time.thread_time(), self._asked
            self._report_files()
            self._file.write_answered(asked)
            self._files_pace.end(time.thread_time() - before_s, time.monotonic())

    def measure_now(self, zombies: int) -> None:
        """Report everything as it is after this call, which any thread may make. `zombies`: those
        that are not the app's fault, and so do not count as its processes."""
        with self._on_memory:
            self._shared_due_s, self._zombies = 0.0, zombies
            self._report_processes(self._of_processes[0], self._reader.counters().threads, is_memory_due=True)
        self._report_files()

    def has_open(self, paths: Container[str]) -> bool:
        """Whether any process has one of these files open now."""
        return any(name in paths for files in self._of_each(_open_files) for name in files.values())

    def _report_processes(self, cpu_s: float, threads: int, *, is_memory_due: bool) -> None:
        before, threads = self._last_memory, max(0, threads - self._zombies)
        if is_memory_due:
            commands = list(map(str, self._commands()))
            self._last_memory = self._memory_bytes(commands)
            self._command_bytes = max(0, sum(_measured(commands, _resident_bytes)) - self._shared_by_commands)
        lasting = min(before, self._last_memory)  # a child of vfork briefly shows all of its parent's
        if is_memory_due or (cpu_s, lasting, threads) != self._of_processes:
            self._of_processes = cpu_s, lasting, threads
            self._report()

    def _report_files(self) -> None:
        with self._on_files:
            self._measure_files()
            if self._caches is not None:
                self._caches.measure(self._reader.written_bytes())
            self._report()

    def _report(self) -> None:
        """Each thread reports what it has found at once."""
        with self._reporting:
            cpu_s, memory_bytes, threads = self._of_processes
            unmapped = max(0, self._memory_file_bytes - self._mapped_bytes)
            cached = (self._caches.size_bytes, self._caches.excess_bytes) if self._caches else (0, 0)
            of_commands = min(self._command_bytes, memory_bytes)
            self._file.write(Usage(cpu_s, memory_bytes + unmapped, threads, self._stored_bytes, *cached, of_commands))

    def _memory_bytes(self, commands: list[str]) -> int:
        """Pages that forked workers share count once."""
        resident = sum(self._of_each(_resident_bytes))
        if abs(resident - self._resident_then) > GROWTH_BYTES or time.monotonic() > self._shared_due_s:
            before_s = time.thread_time()
            shares = self._of_each(_share_of)
            resident = sum(share.resident for share in shares)  # some may have ended meanwhile
            self._shared_bytes = max(0, resident - sum(share.proportional for share in shares))
            self._shared_by_commands = sum(one.resident - one.proportional for one in _measured(commands, _share_of))
            self._mapped_bytes = sum(share.mapped for share in shares)
            self._resident_then = resident
            self._shared_due_s = time.monotonic() + min(
                SHARES_PAUSE_MAX_S, (time.thread_time() - before_s) * PAUSE_FACTOR
            )
        return max(0, resident - self._shared_bytes)

    def _segment_bytes(self) -> int:
        """Its System V and POSIX shared memory, which stays when no process maps it."""
        size = 0
        if self._segments is not None:
            self._segments.seek(0)
            for row in self._segments.read().splitlines()[1:]:
                *_, resident, swapped = row.split()
                size += int(resident) + int(swapped)
        with suppress(OSError):  # it has ended
            found = os.statvfs(self._first / "root/dev/shm")
            size += (found.f_blocks - found.f_bfree) * found.f_frsize
        return size

    def _measure_files(self) -> None:
        unlinked = {key: size for files in self._of_each(_unlinked_files) for key, size in files.items()}
        in_memory = sum(size for (is_memory, _), size in unlinked.items() if is_memory)
        self._memory_file_bytes = in_memory + self._segment_bytes()
        self._stored_bytes = sum(unlinked.values()) - in_memory
        if self._file.other_bytes() is None:
            self._measure_layer()

    def _measure_layer(self) -> None:
        stored, changed_ns = 0, self._file.changed_ns()
        for path, found in self._written():
            stored += found.st_blocks * 512 + ENTRY_BYTES
            if found.st_ctime_ns > changed_ns and self._kinds.of(path[1:]) is DATA:
                changed_ns = found.st_ctime_ns
        self._file.write_layer(stored, changed_ns)

    def _written(self) -> Iterator[tuple[str, os.stat_result]]:
        """By their paths in the container. `fwalk` follows no link that replaces a folder."""
        for layer in map(str, self._scratch.glob("*/diff")):
            for folder, folders, files, descriptor in os.fwalk(layer):
                for name in (*folders, *files):
                    with suppress(FileNotFoundError):
                        yield f"{folder.removeprefix(layer)}/{name}", os.lstat(name, dir_fd=descriptor)

    def _of_each[T](self, measure: Callable[[str], T]) -> list[T]:
        return _measured(
            (f"{self._processes}/{name}" for name in os.listdir(self._processes) if name.isdigit()), measure
        )


def _measured[T](processes: Iterable[str], measure: Callable[[str], T]) -> list[T]:
    """Without those that have ended."""
    results = []
    for process in processes:
        with suppress(*GONE):
            results.append(measure(process))
    return results


def _open_segments(process: Path) -> BinaryIO | None:
    """The table of its System V shared memory; None if it has ended, or the kernel has none."""
    with suppress(*GONE), open(process / "ns/ipc", "rb") as namespace:
        return namespaces.within(namespace.fileno(), lambda: Path("/proc/sysvipc/shm").open("rb", buffering=0))
    return None


def _resident_bytes(process: str) -> int:
    return _bytes_in(_rows(process, "status"), _RESIDENT)


def _share_of(process: str) -> Share:
    resident = _resident_bytes(process)
    try:
        rows = _rows(process, "smaps_rollup")
    except PermissionError:
        return Share(resident, resident, 0)
    return Share(resident, _bytes_in(rows, _PROPORTIONAL), _bytes_in(rows, (b"Pss_Shmem",)))


def _rows(process: str, table: str) -> list[bytes]:
    with open(f"{_living_thread(process)}/{table}", "rb") as file:
        return file.readlines()


def _bytes_in(rows: list[bytes], names: tuple[bytes, ...]) -> int:
    return 1024 * sum(int(row.split()[1]) for row in rows if row.startswith(names))


def _living_thread(process: str) -> str:
    """A process whose first thread has ended shows its memory and files only in the others."""
    if os.path.exists(f"{process}/root"):
        return process
    return f"{process}/task/{max(os.listdir(f'{process}/task'), key=int, default='')}"


def _unlinked_files(process: str) -> dict[tuple[bool, int], int]:
    """The size of each open file without a name, by whether it is in memory, and its inode."""
    sizes = {}
    for link, name in _open_files(process).items():
        if name.endswith(" (deleted)") and not name.startswith("/dev/shm/"):
            with suppress(FileNotFoundError, ProcessLookupError):
                found = os.stat(link)
                sizes[name.startswith("/memfd:"), found.st_ino] = found.st_blocks * 512
    return sizes


def _open_files(process: str) -> dict[str, str]:
    """Their paths in the container, by their links in /proc."""
    names, descriptors = {}, f"{_living_thread(process)}/fd"
    for descriptor in os.listdir(descriptors):
        with suppress(FileNotFoundError, ProcessLookupError):
            names[f"{descriptors}/{descriptor}"] = os.readlink(f"{descriptors}/{descriptor}")
    return names
