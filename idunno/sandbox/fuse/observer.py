"""What a mount tells about the changes that pass through it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class File(Protocol):
    """A file, folder or link that the kernel knows."""

    @property
    def inode(self) -> int:
        """That of the backing file."""

    @property
    def path(self) -> str | None:
        """One of its paths from the mount's root; None: all that the kernel knows are deleted."""


class Observer:
    """Each method is called after the backing folder has changed, and before the app's call
    returns. None may raise. Paths are relative to the mount's root. The default does nothing."""

    def on_create(self, path: str) -> None:
        """A file, folder, symbolic link or special file, with its final owner."""

    def on_link(self, old: str | None, new: str) -> None:
        """A hard link. `old` is as `File.path`."""
        self.on_create(new)

    def on_remove(self, path: str) -> None:
        """A file, or an empty folder."""

    def on_rename(self, old: str, new: str) -> None:
        """After an exchange, or with a whiteout, `old` exists too."""

    def on_write(self, file: File, offset: int, data: memoryview) -> None:
        """`data` is valid only during the call."""

    def on_resize(self, file: File, size: int, *, begins_rewrite: bool) -> None:
        """`begins_rewrite`: a file with content was emptied by `O_TRUNC`, or by a descriptor that
        had not written yet."""

    def on_status(self, file: File) -> None:
        """Its mode, owner or modification time was set."""

    def on_close(self, file: File) -> None:
        """The last descriptor that could write it is gone."""

    def on_sync(self, file: File, done: Callable[[], None]) -> None:
        """The app's `fsync` returns after the disk's, and once `done` was called."""
        done()
