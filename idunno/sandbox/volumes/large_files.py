"""Lets a sandboxed process write the large files of its version, which are read-only links."""

from __future__ import annotations

import os
import shutil
import sys
import threading
from pathlib import Path
from typing import Any, Final

from idunno.sandbox.volumes.layout import UNFINISHED

_COPYING: Final = threading.RLock()
"""A second copy would replace the first, with what was written into it."""


def has_links(folder: str) -> bool:
    with os.scandir(folder) as entries:
        return any(one.is_symlink() or (one.is_dir() and has_links(one.path)) for one in entries)


def copy_on_write(home: Path) -> None:
    """Replace the link to a shared file by a private one, when Python opens it for writing."""

    def hook(event: str, arguments: tuple[Any, ...]) -> None:
        if event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR) and not isinstance(arguments[0], int):
            make_private(Path(os.fsdecode(arguments[0])), home, arguments[2])

    sys.addaudithook(hook)


def make_private(path: Path, home: Path, flags: int) -> None:
    """The copy has the original's time, by which it counts as unchanged until it is written."""
    if flags & os.O_EXCL or not os.path.islink(path):
        return
    with _COPYING:
        shared = Path(os.path.realpath(path))
        if shared.is_relative_to(home) or not shared.is_relative_to(home.parent):
            return
        copy, status = path.with_name(f"{UNFINISHED}-copy"), shared.stat()
        try:
            shutil.copyfile(os.devnull if flags & os.O_TRUNC else shared, copy)
            os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns))
            copy.replace(path)
        finally:
            copy.unlink(missing_ok=True)
