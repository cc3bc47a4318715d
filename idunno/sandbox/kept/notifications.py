"""Learns from inotify that a volume's files have not changed, so that nothing need walk them.

It misses writes through a memory mapping, and those of Linux AIO, until their file is closed.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import select
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from idunno.sandbox.kept.baselines import Baseline
from idunno.sandbox.kept.layers import Layer, root_in
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.kept.moving import FOLDER, entries_of, handle, opened, opened_path
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES

OVERLAY_SINCE: Final = (6, 6)
"""Earlier kernels may report no write to the upper folder of an overlay."""
WATCHES_SHARE: Final = 8
"""One volume takes at most this fraction of the watches that the node's user may have."""
_WATCHES_MAX: Final = Path("/proc/sys/fs/inotify/max_user_watches")
_MODIFY, _ATTRIB, _CLOSE_WRITE, _MOVED_FROM, _MOVED_TO = 0x2, 0x4, 0x8, 0x40, 0x80
_CREATE, _DELETE, _DELETE_SELF, _MOVE_SELF = 0x100, 0x200, 0x400, 0x800
_ANY: Final = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _DELETE_SELF | _MOVE_SELF
_EVENT: Final = struct.Struct("iI4xI")
"""The watch, the kind, and the length of the name that follows."""
_READ_BYTES: Final = 64 * 1024
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class Notifications:
    """They last from `begin` until the first change, so a busy app pays for no more events."""

    def __init__(self, volume: Path) -> None:
        self._volume = volume
        self._queue: int | None = None
        self._folders: dict[int, str] = {}  # by their watches
        self._watches_max = 0

    def begin(self) -> None:
        """Call it before the files are read. Where it fails, they count as changed."""
        self.close()
        try:
            self._watch_volume()
        except OSError:  # the user has no watches left, or the app has just moved a folder
            self.close()

    def may_have_changed(self) -> bool:
        """Since `begin`."""
        if self._queue is not None and any(self._is_change(*event) for event in _events(self._queue)):
            self.close()
        return self._queue is None

    def wait(self, timeout_s: float) -> None:
        """Until the next event, at most."""
        if self._queue is not None:
            select.select([self._queue], [], [], timeout_s)

    def close(self) -> None:
        if self._queue is not None:
            os.close(self._queue)
        self._queue, self._folders = None, {}

    def _watch_volume(self) -> None:
        self._watches_max = int(_WATCHES_MAX.read_text()) // WATCHES_SHARE
        self._queue = _checked(_LIBC.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC))
        with opened_path(self._volume) as records:
            self._watch(records, str(self._volume), _MOVED_TO)  # a new loan changes what is kept
        if (layer := _watchable_layer(self._volume)) is None:
            self.close()
            return
        for top in (self._volume / FILES, layer):
            with opened_path(top) as folder:
                self._watch_tree(folder, str(top), 0)

    def _watch_tree(self, folder: int, path: str, depth: int) -> None:
        """The watch comes before the listing, so that no new folder is missed."""
        if depth > trees.DEPTH_MAX or len(self._folders) >= self._watches_max:
            raise OSError(errno.ENOSPC, "too many folders to watch")
        self._watch(folder, path, _ANY)
        for name in [name for name, its_type in entries_of(folder).items() if its_type == FOLDER]:
            with opened(folder, name) as inner:
                self._watch_tree(inner, f"{path}/{name}", depth + 1)

    def _watch(self, folder: int, path: str, kinds: int) -> None:
        self._folders[_checked(_LIBC.inotify_add_watch(self._queue, os.fsencode(handle(folder)), kinds))] = path

    def _is_change(self, watch: int, kind: int, name: str) -> bool:
        """The workers of gunicorn touch a removed file all the time, to show that they live."""
        return kind != _ATTRIB or os.path.lexists(f"{self._folders[watch]}/{name}")


def _watchable_layer(volume: Path) -> Path | None:
    """None also during the load, whose end changes what is kept."""
    loan = Loan.of(volume)
    folder = None if loan is None else next(loan.folders(volume), None)
    if folder is None or not Baseline.of(folder, 0).has_loaded:
        return None
    kernel = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    return None if Layer.of(folder).in_container and kernel < OVERLAY_SINCE else root_in(folder)


def _events(queue: int) -> Iterator[tuple[int, int, str]]:
    """An overflow of the queue is one too."""
    with suppress(BlockingIOError):
        while data := os.read(queue, _READ_BYTES):
            end = 0
            while end < len(data):
                watch, kind, length = _EVENT.unpack_from(data, end)
                end += _EVENT.size + length
                yield watch, kind, os.fsdecode(data[end - length : end].rstrip(b"\0"))


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
