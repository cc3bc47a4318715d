"""The private folder of one deploy, for the copy of its context and its image's archive."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Final

_PREFIX: Final = "idunno-image-"
_LOCK: Final = "lock"
"""A file in the folder. It is locked as long as the deploy's process lives."""


@contextmanager
def scratch_folder() -> Iterator[Path]:
    """Raises OSError."""
    with (
        tempfile.TemporaryDirectory(prefix=_PREFIX, dir=_disk(), ignore_cleanup_errors=True) as folder,
        Path(folder, "new").open("wb") as lock,
    ):
        if _takes_lock(lock):
            os.rename(lock.name, Path(folder, _LOCK))  # so no other deploy has seen it unlocked
        yield Path(folder)


def remove_abandoned() -> list[str]:
    """Delete the folders of this user's killed deploys, and return their names."""
    names = []
    for folder in _disk().glob(f"{_PREFIX}*"):
        with suppress(OSError):  # it is being made or deleted
            if _is_abandoned(folder):
                for inner, _, _ in os.walk(folder):
                    os.chmod(inner, 0o700)  # a project may have read-only folders
                shutil.rmtree(folder)
                names.append(folder.name)
    return names


def _is_abandoned(folder: Path) -> bool:
    if sys.platform == "win32" or folder.lstat().st_uid != os.getuid() or folder.is_symlink():
        return False
    with (folder / _LOCK).open("r+b") as lock:
        return _takes_lock(lock)


def _takes_lock(file: IO[bytes]) -> bool:
    with suppress(ImportError, OSError):  # Windows and some file systems have no such locks
        import fcntl

        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


def _disk() -> Path:
    """An archive may have gigabytes, and /tmp is often in memory."""
    if "TMPDIR" not in os.environ and os.access("/var/tmp", os.W_OK):
        return Path("/var/tmp")
    return Path(tempfile.gettempdir())
