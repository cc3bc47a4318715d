"""Saves a file that a container has put in the place of its link, as with `os.replace`."""

from __future__ import annotations

import os
import stat
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.places import UNFINISHED

CHECK_S: Final = 0.2


class WatchedLink:
    """Create it before the container starts. It holds both folders, so no link redirects it."""

    def __init__(self, link: Path, place: Path) -> None:
        self._link, self._place = _held(link), _held(place)
        self._saved: tuple[int, ...] = ()
        self._warning = ""
        self._one_at_a_time = threading.Lock()

    def save_replacement(self) -> None:
        try:
            with self._one_at_a_time, suppress(FileNotFoundError):
                self._save_if_changed()
        except OSError as error:
            self._warn(f"it cannot be saved ({error.strerror})")

    def _save_if_changed(self) -> None:
        with trees.closing(os.open(self._link, os.O_PATH | os.O_NOFOLLOW)) as descriptor:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode) or _stamp(status) == self._saved:
                return
            unfinished = self._place.with_name(f"{UNFINISHED}-{self._place.name}")
            unfinished.unlink(missing_ok=True)
            with trees.closing(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644)) as file:
                trees.copy_content(trees.Found("", status, descriptor), file)
                os.fchown(file, status.st_uid, status.st_gid)
                os.fsync(file)
            if _stamp(os.fstat(descriptor)) == _stamp(status):
                unfinished.replace(self._place)
                self._saved = _stamp(status)
        self._warn("a crash can lose its last changes")

    def _warn(self, consequence: str) -> None:
        if consequence != self._warning:
            self._warning = consequence
            text = f"the app has replaced the volume's file {self._link.name} by a new one, and {consequence}"
            os.write(2, os.fsencode(f"warning: {text}: keep it in a folder, and give the volume that folder\n"))


def watch(links: Sequence[WatchedLink]) -> None:
    while links:
        time.sleep(CHECK_S)
        for link in links:
            link.save_replacement()


def _held(path: Path) -> Path:
    return Path(f"/proc/self/fd/{os.open(path.parent, os.O_PATH)}", path.name)


def _stamp(status: os.stat_result) -> tuple[int, ...]:
    return status.st_ino, status.st_size, status.st_mtime_ns
