# The cache directories of one container, in its supervisor.
#
# Rule 1: a container shares the lock of each cache with the others that use it. Only the sole
#         holder of a lock empties or removes a cache.
# Rule 2: other containers may change the files at any time, so no link in them is followed.
# Rule 3: the growth of a full cache is charged to a container only as far as it has written itself.
#         The kernel forgets the writes of some processes that have ended, so much growth is charged
#         to all.
from __future__ import annotations

import fcntl
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.sandbox.caches.plan import EXCESS_BYTES_MAX, FILES, CachePlan
from idunno.sandbox.volumes.owners import Owner

ENTRY_BYTES: Final = 4 * 1024
"""Charged for each file besides its content, so that the limit also bounds their number."""
GROWTH_BYTES_MAX: Final = 2 * 1024**3
"""More than a download adds before it is ended."""
RELEASE_S: Final = 5.0
"""For the end of the container that has filled a cache."""
POLL_S: Final = 0.1
PAUSE_FACTOR: Final = 500
"""Caches that seem to have room are measured again after this multiple of the CPU time."""


class OpenCaches:
    """One container's cache directories, with their locks and size. Pass `locks` to the enclosure,
    and call `enter` before the container starts. `root_id`: as in Users. Raises OSError."""

    def __init__(self, plan: CachePlan, root_id: int) -> None:
        self.plan, self._root_id = plan, root_id
        self.size_bytes = self.excess_bytes = self._growth_bytes = self._written_bytes = 0
        self._free_then, self._due_s = 0, 0.0
        self.locks: dict[str, int] = {}
        os.makedirs(plan.folder, 0o700, exist_ok=True)
        for name in plan.paths:
            self.files(name).mkdir(parents=True, exist_ok=True)
            os.chown(self.files(name), root_id, root_id)
            self.locks[name] = os.open(self.files(name).parent, os.O_RDONLY)

    def files(self, name: str) -> Path:
        return Path(self.plan.folder, name, FILES)

    def enter(self, user: Owner, warn: Callable[[str], None]) -> None:
        """`user`: the image's. Full caches are emptied, or each restart would add to them."""
        deadline_s = time.monotonic() + RELEASE_S
        while self._is_overfull():
            why = self.plan.why_full(self.size_bytes)
            if emptied := [path for name, path in self.plan.paths.items() if self._empty_unless_used(name)]:
                warn(f"idunno has emptied {', '.join(emptied)}, because {why}")
            elif time.monotonic() > deadline_s:
                raise OSError(f"another container still uses the caches, but {why}")
            else:
                time.sleep(POLL_S)
        for name, lock in self.locks.items():
            fcntl.flock(lock, fcntl.LOCK_SH)
            own = self.files(name) / str(user.user)
            own.mkdir(exist_ok=True)
            os.chown(own, self._root_id + user.user, self._root_id + user.group)
            own.chmod(0o777)  # an entry point may start its server as another user

    def measure(self, written_bytes: int) -> None:
        """`written_bytes`: what the container has written since its start, to any file."""
        before, free = self.size_bytes, self._free_bytes()
        likely = before + max(0, self._free_then - free)
        if time.monotonic() >= self._due_s or self._beyond_full(likely, free) > 0:
            began_s = time.thread_time()
            self.size_bytes, self._free_then = self._size_bytes(), free
            self._due_s = time.monotonic() + (time.thread_time() - began_s) * PAUSE_FACTOR
        if (beyond := self._beyond_full(self.size_bytes, free)) > 0:
            grown = min(self.size_bytes - before, beyond)
            self.excess_bytes += max(0, min(grown, written_bytes - self._written_bytes))
            self._growth_bytes += grown
            if self._growth_bytes > GROWTH_BYTES_MAX:
                self.excess_bytes = self._growth_bytes
        else:
            self.excess_bytes = self._growth_bytes = 0
        self._written_bytes = written_bytes

    def _beyond_full(self, size_bytes: int, free_bytes: int) -> int:
        return max(size_bytes - self.plan.limit_bytes, self.plan.reserve_bytes - free_bytes)

    def _is_overfull(self) -> bool:
        """Other files may have filled the disk. A model then keeps its weights at first."""
        self.size_bytes = self._size_bytes()
        lacks_room = self.size_bytes > EXCESS_BYTES_MAX and self._free_bytes() < self.plan.reserve_bytes // 2
        return self.size_bytes > self.plan.limit_bytes or lacks_room

    def _empty_unless_used(self, name: str) -> bool:
        """Returns whether it has removed anything."""
        try:
            fcntl.flock(self.locks[name], fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return False
        of_users = list(self.files(name).iterdir())
        for folder in of_users:
            shutil.rmtree(folder)
        fcntl.flock(self.locks[name], fcntl.LOCK_UN)
        return bool(of_users)

    def _size_bytes(self) -> int:
        size = 0
        for cache in self.plan.paths:
            for _, folders, files, descriptor in os.fwalk(self.files(cache)):
                for name in (*folders, *files):
                    with suppress(FileNotFoundError):
                        size += os.lstat(name, dir_fd=descriptor).st_blocks * 512 + ENTRY_BYTES
        return size

    def _free_bytes(self) -> int:
        return shutil.disk_usage(self.plan.folder).free
