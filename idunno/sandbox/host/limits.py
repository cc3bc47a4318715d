# Monitors the memory, disk, threads and printed output of a sandboxed process.
#
# Rule 1: memory means resident memory. An address space limit would stop runtimes that reserve much
#         and use little, and a cgroup needs rights that a node seldom has.
# Rule 2: the nearer a process is to a limit, the sooner it is checked again.
from __future__ import annotations

import asyncio
import os
import re
import stat
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from idunno.base.descriptors import read_kernel_file
from idunno.base.tasks import until_beat_s
from idunno.sandbox.caches.plan import EXCESS_BYTES_MAX, CachePlan
from idunno.sandbox.child.container_usage import Usage
from idunno.sandbox.host.folders import stored_bytes
from idunno.sandbox.volumes.layout import DISK_RESERVE as DISK_RESERVE

MEMORY_BYTES_PER_S: Final = 6 * 1024**3
DISK_BYTES_PER_S: Final = 2 * 1024**3
"""How fast a process can fill memory and disk."""
POLL_MIN_S: Final = 0.01
BUSY_S: Final = 0.2
IDLE_S: Final = 1.0
"""The polling intervals for a process that has used CPU time since the last check, or none."""
CACHE_MARGIN: Final = 2 * 1024**3
"""Caches leave this much more free than the file store does: they grow between two measurements."""
DISK_QUOTA_MIN: Final = 16 * 1024**2
"""A process may always add this many bytes."""
CONTAINER_THREADS_MAX: Final = 2_048
"""Over all its processes. Podman has the same default. Each GPU adds as many, since engines have a
process for each, with several pools of a thread for each core."""
PRINT_WINDOW_S: Final = 10.0
PRINTED_BYTES_MAX: Final = 20_000_000
PRINTED_LINES_MAX: Final = 200_000
"""The limits of printed output in PRINT_WINDOW_S. A line for each batch stays below that."""

_STATUS_FIELD: Final = re.compile(rb"\n(RssAnon|RssShmem|VmSwap|VmPTE|Threads):\s+(\d+)")


class Limits(NamedTuple):
    memory_bytes: int = 1 << 62
    disk_bytes: int = 4 * 10**9
    threads: int = max(256, 8 * (os.cpu_count() or 1))
    disk_setting: str = "sandbox_disk"  # where `disk_bytes` comes from
    container_threads: int = CONTAINER_THREADS_MAX
    store_floor_bytes: int = 0  # the free bytes below which the node's file store takes no block


class PrintMeter:
    """How much a process has printed lately."""

    def __init__(self) -> None:
        self._until_s, self._bytes, self._lines = 0.0, 0, 0

    def add(self, data: bytes, now_s: float) -> str:
        """Returns the limit that the process has exceeded, or ""."""
        if now_s >= self._until_s:
            self._until_s, self._bytes, self._lines = now_s + PRINT_WINDOW_S, 0, 0
        self._bytes += len(data)
        self._lines += data.count(b"\n")
        if self._bytes > PRINTED_BYTES_MAX:
            return f"it printed more than {megabytes(PRINTED_BYTES_MAX)} in {PRINT_WINDOW_S:g} s"
        if self._lines > PRINTED_LINES_MAX:
            return f"it printed more than {PRINTED_LINES_MAX:,} lines in {PRINT_WINDOW_S:g} s"
        return ""


class DiskShare:
    """How much of the disk one process's files may take. On a disk that is short of DISK_RESERVE,
    only what it has added since then counts: its end would free nothing that must be kept."""

    def __init__(self) -> None:
        self._size_then: int | None = None  # when the disk became short

    def allowed_bytes(self, size: int, free_bytes: int) -> int:
        """Call it with each measurement."""
        fitting = size + free_bytes - DISK_RESERVE
        # The shortage does not end for the moment in which a process has emptied a file to write it
        # again. A kill during that write would lose the file.
        if fitting >= max(size, self._size_then or 0):
            self._size_then = None
        elif self._size_then is None:
            self._size_then = size
        return max(fitting, self._size_then or 0) + DISK_QUOTA_MIN


class SizeLimit(str):
    """A reason to kill a process that a node with more memory or disk would not have."""


async def exceeded_limit(
    pid: int,
    folder: str,
    limits: Limits,
    exempt_bytes: Callable[[], int],
    own_limit: Callable[[], int],
    of_container: Callable[[], Usage],
    volume: str = "",
    caches: CachePlan | None = None,
    known_bytes: Callable[[], int | None] = lambda: None,
    on_stored: Callable[[int], None] = lambda size: None,
) -> str:
    """Monitor a process that writes in `folder`. Returns why it must end; "" if it is exiting.
    `own_limit`: its model's, of memory. The node can bear a late check of that one. Of the folder
    `volume`, only open files without a name count here. `caches`: those of its container.
    `known_bytes`: what counts of `folder`; None: all of it is measured here. `on_stored` is called
    with the bytes that it has written."""
    loop = asyncio.get_running_loop()
    ticks, in_files, disk_due_s, is_stale = -1, 0, 0.0, True
    container, share = Usage(), DiskShare()
    while True:
        try:
            before, (ticks, resident, threads) = ticks, _usage(pid)
        except FileNotFoundError, ProcessLookupError, KeyError:
            # Without its first thread a process shows no memory, so it must not go on.
            return ""
        except OSError:  # the node has no descriptor left now
            await asyncio.sleep(BUSY_S)
            continue
        container_before, container = container, of_container()
        resident += container.memory_bytes
        has_worked = ticks != before or container != container_before
        is_stale = is_stale or has_worked
        if is_stale and loop.time() >= disk_due_s:
            try:
                in_files, stored, free = await asyncio.to_thread(_file_usage, pid, folder, volume, known_bytes())
            except OSError as error:
                return f"its folder cannot be measured: {error.strerror}"
            stored = max(0, stored + container.stored_bytes - exempt_bytes())
            on_stored(stored)
            quota = min(limits.disk_bytes, share.allowed_bytes(stored, free))
            if stored > quota:
                setting = f"{limits.disk_setting} in node.toml" if limits.disk_setting else "a fixed limit"
                why = setting if quota == limits.disk_bytes else "the disk is nearly full: free some space there"
                if container.stored_bytes and quota == limits.disk_bytes:
                    why += "; for downloads, give it a folder with `idunno config --cache-dir`"
                return SizeLimit(f"it wrote {megabytes(stored)} to the disk, and may write {megabytes(quota)} ({why})")
            # A process that has just worked may still write megabytes before its next tick.
            is_stale, disk_due_s = has_worked, loop.time() + min(IDLE_S, (quota - stored) / DISK_BYTES_PER_S)
        left = limits.memory_bytes - resident - in_files
        if left < 0:
            return SizeLimit(
                f"it took {megabytes(resident + in_files)} of memory, and may take "
                f"{megabytes(limits.memory_bytes)} (model_memory in node.toml)"
            )
        if why := above_own_limit(resident + in_files, own_limit()):
            return why
        if caches is not None and container.cache_excess_bytes > EXCESS_BYTES_MAX:
            return caches.why_full(container.cached_bytes)
        if threads > limits.threads:
            return f"it started {threads} threads, and may have {limits.threads}"
        if container.threads > limits.container_threads:
            return f"it started {container.threads} processes and threads, and may have {limits.container_threads}"
        pause_s = BUSY_S if has_worked else until_beat_s(IDLE_S)
        await asyncio.sleep(max(POLL_MIN_S, min(pause_s, left / MEMORY_BYTES_PER_S)))


def above_own_limit(memory_bytes: int, limit: int) -> str:
    """Why a process of this size must end; "" if it need not, or the limit is 0."""
    if not 0 < limit < memory_bytes:
        return ""
    return f"it took {megabytes(memory_bytes)} of memory, and may take {megabytes(limit)} (`idunno config --memory`)"


def memory_of(pid: int) -> int:
    """The bytes that a process has allocated; 0 if it is exiting. Raises OSError."""
    try:
        return _usage(pid)[1]
    except FileNotFoundError, ProcessLookupError, KeyError:
        return 0


def megabytes(count: int) -> str:
    return f"{count / 1e6:,.0f} MB"


def _usage(pid: int) -> tuple[int, int, int]:
    """The process's CPU ticks, bytes of memory, and threads."""
    times = read_kernel_file(f"/proc/{pid}/stat").rpartition(b")")[2].split()[11:13]
    ticks = sum(map(int, times))
    status = dict(_STATUS_FIELD.findall(read_kernel_file(f"/proc/{pid}/status")))
    kilobytes = sum(int(status[name]) for name in (b"RssAnon", b"RssShmem", b"VmSwap", b"VmPTE"))
    return ticks, kilobytes * 1024, int(status[b"Threads"])


def _file_usage(pid: int, folder: str, volume: str, known_bytes: int | None) -> tuple[int, int, int]:
    """The process's bytes in memory files and on the disk, and the disk's free bytes."""
    unlinked: dict[tuple[int, int], tuple[bool, int]] = {}
    with suppress(FileNotFoundError, PermissionError):  # the process is ending
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with suppress(FileNotFoundError):
                path = f"/proc/{pid}/fd/{descriptor}"
                found, name = os.stat(path), os.readlink(path)
                is_memory = name.startswith("/memfd:")
                # An input that has left the cache has no name either, but the process has not
                # written it.
                is_own = is_memory or name.startswith((folder, volume or folder))
                if stat.S_ISREG(found.st_mode) and not found.st_nlink and is_own:
                    unlinked[found.st_dev, found.st_ino] = is_memory, found.st_blocks * 512
    in_memory = sum(size for is_memory, size in unlinked.values() if is_memory)
    on_disk = sum(size for is_memory, size in unlinked.values() if not is_memory)
    disk = os.statvfs(folder)
    return (
        in_memory,
        on_disk + (stored_bytes(folder) if known_bytes is None else known_bytes),
        disk.f_bavail * disk.f_frsize,
    )
