"""The files of an ended process, which its node has kept (decision 114).

The folder of such a *set* is laid out like a volume's, once `tidy` has run. No link in it is
followed. All functions raise OSError.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePath
from typing import Final, NamedTuple

from idunno.base.os_errors import exists, is_dir, is_symlink
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.changes import Change, change_of, most_telling
from idunno.sandbox.volumes.layout import FILES, LAYERS, OWN, WHOLE

_OPAQUE_ATTRIBUTES: Final = ("user.overlay.opaque", "trusted.overlay.opaque", "user.fuseoverlayfs.opaque")
_WHITEOUT: Final = ".wh."
"""Before the name of a deleted file, where fuse-overlayfs cannot make a device of it."""
_OPAQUE_FILE: Final = f"{_WHITEOUT}{_WHITEOUT}.opq"


def tidy(folder: Path, foreign: Sequence[str]) -> list[Path]:
    """Give the process's files their name in a set. Returns what the caller must remove: the other
    folders, and the `foreign` files, which the node has put among them."""
    files = folder / FILES
    if not exists(files):
        written = [*folder.glob(OWN), *(layer for layer in folder.glob(f"{LAYERS}/*/diff") if any(layer.iterdir()))]
        if written:  # the layers through which the image was read are empty
            written[0].rename(files)
        else:
            files.mkdir()
    others = [path for path in folder.iterdir() if path != files and is_dir(path)]
    return [*others, *(files / name for name in foreign if os.path.lexists(files / name))]


def changes_in(files: Path, since_ns: int, taken: Sequence[str], *, is_layer: bool = False) -> tuple[int, list[Change]]:
    """The size of the files with data that were written after that time, and the most telling of
    them. Those in the `taken` paths do not count, nor do a container's empty ones."""
    prefixes, size = tuple(f"{path}/" for path in taken), 0

    def changes() -> Iterator[Change]:
        nonlocal size
        for path, status, _ in trees.walk(files):
            counts = status.st_ctime_ns > since_ns and (status.st_size or not is_layer)
            change = change_of(path, status, f"{files}/{path}") if counts else None
            if change is not None and not f"{change.path}/".startswith(prefixes):
                size += status.st_size
                yield change

    listed = most_telling(changes())
    return size, listed


class Overlay(NamedTuple):
    """One path as an ended process has seen it: its own file or folder, over that of its version.
    `is_whole`: its folders lack nothing that it has not deleted, as in the sandbox."""

    lower: Path | None = None
    upper: Path | None = None
    is_whole: bool = False

    @property
    def top(self) -> Path | None:
        """What the process has seen; None: nothing."""
        return self.upper or (self.lower if self.lower is not None and os.path.lexists(self.lower) else None)

    def names(self) -> list[str]:
        """Those that a folder may have."""
        if self.upper is None:
            return [] if self.lower is None else os.listdir(self.lower)
        of_version = os.listdir(self.lower) if self.lower is not None and is_real_folder(self.lower) else []
        own = [name for name in os.listdir(self.upper) if self.is_whole or not name.startswith(_WHITEOUT)]
        return list({*of_version, *own})

    def below(self, path: str | PurePath) -> Overlay:
        overlay = self
        for name in PurePath(path).parts:
            overlay = overlay._entry(name)
        return overlay

    def _entry(self, name: str) -> Overlay:
        if self.upper is None:
            return Overlay(None if self.lower is None else self.lower / name)
        if not is_real_folder(self.upper):
            return Overlay()
        has_lower = self.lower is not None and is_real_folder(self.lower) and not _is_opaque(self.upper)
        lower, upper = self.lower / name if self.lower is not None and has_lower else None, self.upper / name
        if not os.path.lexists(upper):
            is_deleted = self.is_whole or os.path.lexists(self.upper / f"{_WHITEOUT}{name}")
            return Overlay(None if is_deleted else lower)
        if stat.S_ISCHR(upper.lstat().st_mode):  # a layer's mark of a deleted file
            return Overlay()
        if is_symlink(upper) and upper.readlink().is_relative_to("/" if self.is_whole else WHOLE):
            return Overlay(lower)  # a large file of its version, or a path of its volume
        return Overlay(lower, upper, self.is_whole)


class Takeover(NamedTuple):
    """What a set has for one path of a volume."""

    name: str  # the set's
    path: PurePath  # in there
    root: Overlay

    @classmethod
    def of(cls, files: str, version_root: Path, path: PurePath, *, is_whole: bool) -> Takeover:
        """`files`: the set's. `path`: below both."""
        return cls(Path(files).parent.name, path, Overlay(version_root, Path(files), is_whole))

    def overlay(self, ending: str = "") -> Overlay:
        return self.root.below(f"{self.path}{ending}")


def is_real_folder(path: Path) -> bool:
    return not is_symlink(path) and is_dir(path)


def _is_opaque(folder: Path) -> bool:
    """Whether a container has removed its image's folder, and made this one."""
    if os.path.lexists(folder / _OPAQUE_FILE):
        return True
    try:
        attributes = os.listxattr(folder)
    except OSError:  # the file system has none
        return False
    return any(os.getxattr(folder, name) == b"y" for name in attributes if name in _OPAQUE_ATTRIBUTES)
