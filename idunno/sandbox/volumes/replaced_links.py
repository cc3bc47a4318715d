"""Saves a file that an app has put in the place of its link, as with `os.replace`."""

from __future__ import annotations

import errno
import os
import stat
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import UNFINISHED
from idunno.sandbox.volumes.places import SQLITE_JOURNALS, Warn

CHECK_S: Final = 0.2


class WatchedLink:
    """The link to a place in the volume. Outside the app's sandbox, both paths must be `held`."""

    def __init__(self, link: Path, place: Path, warn: Warn) -> None:
        self._link, self._place, self._warn = link, place, warn
        self._saved: dict[str, tuple[int, ...]] = {}
        self._warned: set[str] = set()
        self._one_at_a_time = threading.Lock()

    @property
    def is_replaced(self) -> bool:
        return not os.path.islink(self._link) and os.path.lexists(self._link)

    def save_replacement(self) -> None:
        if not self.is_replaced:
            return
        try:
            with self._one_at_a_time:
                for ending in (*SQLITE_JOURNALS, ""):
                    self._save(ending)
            consequence = "a crash can lose its last changes"
        except OSError as error:
            consequence = f"that cannot be saved ({error.strerror})"
        if consequence not in self._warned:
            self._warned.add(consequence)
            self._warn(
                f"the app has replaced the volume's path {self._link.name} by a new one, and {consequence}: "
                "keep it in a folder, and give the volume that folder"
            )

    def _save(self, ending: str) -> None:
        place = Path(f"{self._place}{ending}")
        try:
            descriptor = os.open(f"{self._link}{ending}", os.O_PATH | os.O_NOFOLLOW)
        except FileNotFoundError:
            if ending:  # the journal of the old database would damage the new one
                place.unlink(missing_ok=True)
            return
        with trees.closing(descriptor):
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise OSError(errno.EISDIR, "it is no file")
            if _stamp(status) != self._saved.get(ending):
                store(place, trees.Found("", status, descriptor))
                self._saved[ending] = _stamp(status)


def store(place: Path, found: trees.Found) -> None:
    """Replace the file in the volume by a duplicate of another, atomically."""
    unfinished = place.with_name(f"{UNFINISHED}-{place.name}")
    unfinished.unlink(missing_ok=True)
    with trees.closing(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)) as file:
        trees.copy_content(found, file)
        if found.status.st_uid != os.geteuid():  # the sandbox refuses the call
            os.fchown(file, found.status.st_uid, found.status.st_gid)
        os.fsync(file)
    unfinished.replace(place)
    trees.sync(place.parent)


def watch(links: Sequence[WatchedLink]) -> None:
    while links:
        time.sleep(CHECK_S)
        for link in links:
            link.save_replacement()


class LinkSaver:
    """As `watch`, for a process in which another thread wakes often enough, and calls `check`."""

    def __init__(self, links: Sequence[WatchedLink]) -> None:
        self._links, self._is_due = links, threading.Event()

    def check(self) -> None:
        for link in self._links:
            if link.is_replaced:
                self._is_due.set()

    def save_when_due(self) -> None:
        """Never returns. It needs its own thread, because a large file takes seconds."""
        while True:
            self._is_due.wait()
            self._is_due.clear()
            for link in self._links:
                link.save_replacement()


def held(path: Path) -> Path:
    """The path through a descriptor of its folder, so that no later link redirects it."""
    return Path(f"/proc/self/fd/{os.open(path.parent, os.O_PATH)}", path.name)


def _stamp(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_size, status.st_mtime_ns
