"""The layer of one process, and what its folder records of it. Functions raise OSError."""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from idunno.base.os_errors import exists
from idunno.models.hosted.file_kinds import FileKinds
from idunno.sandbox.kept.moving import handle, opened, opened_path, status_of
from idunno.sandbox.kept.names import Bases, joined, parents_of
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES, LAYERS, OWN, SUBORDINATE

DESCRIPTION: Final = "layer"
_OPAQUE_ATTRIBUTES: Final = ("user.overlay.opaque", "trusted.overlay.opaque", "user.fuseoverlayfs.opaque")
WHITEOUT: Final = ".wh."
"""Before the name of a deleted file, where fuse-overlayfs cannot make a device of it."""
OPAQUE_FILE: Final = f"{WHITEOUT}{WHITEOUT}.opq"


class Layer(NamedTuple):
    """It is recorded before the app's code runs, and out of its reach."""

    working: str | None
    home: str | None
    in_container: bool = False
    lower: Sequence[str] = ()  # the folders of its image's layers, the topmost first
    volumes: Sequence[str] = ()  # the paths that its image declares as such
    user: Sequence[int] = ()  # the ids of its image's USER

    @classmethod
    def of(cls, folder: Path) -> Layer:
        """That of a process's folder. Those of 0.8.0 have no description."""
        if exists(folder / DESCRIPTION):
            return cls(*json.loads((folder / DESCRIPTION).read_bytes()))
        return cls(None, None, in_container=True) if exists(folder / SUBORDINATE) else cls(None, "")

    def record(self, folder: Path) -> None:
        trees.write_atomically(folder / DESCRIPTION, json.dumps(self))

    @property
    def bases(self) -> Bases:
        return Bases(self.working, self.home, self.in_container)

    @property
    def kinds(self) -> FileKinds:
        return FileKinds(self.working or "", self.home or "", in_container=self.in_container)


def root_in(folder: Path) -> Path | None:
    """Where a process's folder has its layer. Those through which an image was read are empty."""
    upper = (one for one in folder.glob(f"{LAYERS}/*/diff") if any(one.iterdir()))
    return next(filter(exists, (folder / FILES, folder / OWN)), None) or next(upper, None)


@contextmanager
def opened_root(folder: Path) -> Iterator[int | None]:
    """It stays valid when the folder or its layer is renamed."""
    if (root := root_in(folder)) is None:
        yield None
    else:
        with opened_path(root) as descriptor:
            yield descriptor


def is_whiteout(status: os.stat_result) -> bool:
    """Whether it is a layer's mark of a deleted file."""
    return stat.S_ISCHR(status.st_mode)


def is_opaque(folder: int) -> bool:
    """Whether a container has removed its image's folder, and made this one."""
    return os.access(OPAQUE_FILE, os.F_OK, dir_fd=folder, follow_symlinks=False) or any(
        os.getxattr(handle(folder), name) == b"y" for name in _opaque_attributes(folder)
    )


def shows_original(root: int, path: str) -> bool:
    """Whether a container sees the entry of its image at this path."""
    for one in (path, *parents_of(path)):
        parent, _, name = one.rpartition("/")
        if status_of(root, joined(parent, WHITEOUT + name)) is not None:
            return False
        if (status := status_of(root, one)) is not None:
            if one == path or not stat.S_ISDIR(status.st_mode):
                return False
            with opened(root, one) as folder:
                if is_opaque(folder):
                    return False
    return True


def make_transparent(folder: int) -> None:
    """Let the next image's files show in a kept folder."""
    for name in _opaque_attributes(folder):
        os.removexattr(handle(folder), name)


def _opaque_attributes(folder: int) -> list[str]:
    try:
        return [name for name in os.listxattr(handle(folder)) if name in _OPAQUE_ATTRIBUTES]
    except OSError:  # the file system has none
        return []
