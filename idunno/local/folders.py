"""The user's folder for local models, and in it a folder for each loaded model.

A loaded model's folder is locked by every process that uses it, forks included. Whoever finds one
without a lock removes it, so a killed process leaves nothing for long.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import stat
import tempfile
import time
import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Final

from idunno.base.descriptors import closing_descriptor, try_lock
from idunno.base.errors import DeadlineExceeded, PermissionDenied
from idunno.base.ids import check_file_name

PREFIX: Final = "model-"
WAIT_S: Final = 60.0
"""For another process to remove old folders."""
POLL_S: Final = 0.02


def root() -> Path:
    """Raises PermissionDenied if another user could read or change it, OSError."""
    path = Path(tempfile.gettempdir()).resolve() / f"idunno-models-{os.getuid()}"
    with suppress(FileExistsError):
        path.mkdir(0o700)
    found = path.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o077:
        raise PermissionDenied(f"{path} is not a folder that only you can use: remove it, or set $TMPDIR")
    return path


@contextmanager
def locked(descriptor: int, wait_s: float, what: str) -> Iterator[None]:
    """`what`: what the holder of the lock does. Raises DeadlineExceeded."""
    end_s = time.monotonic() + wait_s
    while not try_lock(descriptor):
        if time.monotonic() > end_s:
            raise DeadlineExceeded(f"another process has taken more than {wait_s:g} s to {what}")
        time.sleep(POLL_S)
    try:
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # closing would leave it to a fork


def opened(path: Path) -> AbstractContextManager[int]:
    return closing_descriptor(os.open(path, os.O_RDONLY | os.O_NOFOLLOW))


class ModelFolder:
    """A new folder, which is removed with this object. Raises what `root` raises."""

    def __init__(self) -> None:
        top = root()
        with opened(top) as descriptor, locked(descriptor, WAIT_S, f"tidy {top}"):  # a new one has no lock yet
            for old in top.glob(f"{PREFIX}*"):
                _remove_unused(old)
            self.path = Path(tempfile.mkdtemp(prefix=PREFIX, dir=top))
            held = os.open(self.path, os.O_RDONLY)
            fcntl.flock(held, fcntl.LOCK_SH)
        self.names: list[str] = []
        self.release = weakref.finalize(self, _release, self.path, held)

    def add(self, name: str) -> Path:
        """Where to write a file. Raises InvalidArgument for a name that leads outside."""
        path = self.path / check_file_name(name)
        path.parent.mkdir(parents=True, exist_ok=True)
        self.names.append(name)
        return path


def _release(path: Path, held: int) -> None:
    os.close(held)
    _remove_unused(path)


def _remove_unused(path: Path) -> None:
    with suppress(FileNotFoundError), opened(path) as descriptor:  # another process was faster
        if try_lock(descriptor):
            shutil.rmtree(path, ignore_errors=True)  # the next load tries again
