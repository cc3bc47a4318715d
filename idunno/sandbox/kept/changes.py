"""Tells whether a file of a layer has changed since the load."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from typing import Final

from idunno.sandbox.kept import contents
from idunno.sandbox.kept.baselines import NEVER_NS, Baseline, stamp_of
from idunno.sandbox.kept.contents import COMPARED_BYTES_MAX, DATABASE_BYTES_MAX, content_digest
from idunno.sandbox.kept.moving import handle, opened_path
from idunno.sandbox.kept.originals import Originals
from idunno.sandbox.kept.stores import without_journal

SAMPLE_BYTES: Final = 1024**2
"""So much is compared of a file that has the size and time of its original."""


class Changes:
    """A stamp decides only if there is no content to compare with. `is_final`: the process has
    ended, so the check may take longer."""

    def __init__(self, baseline: Baseline, originals: Originals, *, is_final: bool) -> None:
        self._baseline, self._originals, self._is_final = baseline, originals, is_final
        self._stamps: dict[str, str] = {}  # where they differ from the baseline's; "": it has changed
        self.restored = set(baseline.restored)

    def settled(self) -> Baseline:
        """A baseline that gives the same answers by stamps alone, since the node is about to move
        the files, or to remove their originals."""
        stamps = {**(self._baseline.stamps or {}), **self._stamps}
        return self._baseline._replace(stamps=stamps, digests={}, since_ns=NEVER_NS, restored=sorted(self.restored))

    def is_new(self, path: str, stamp: str, status: os.stat_result) -> bool:
        """For an entry without content."""
        is_new = not self._baseline.has(path, stamp, status)
        if not is_new and self._baseline.stamps is None:
            self._stamps[path] = stamp
        return is_new

    def has_changed(self, folder: int, path: str, status: os.stat_result) -> bool:
        """For a file or link, in the folder with this descriptor."""
        stamp = stamp_of(status)
        is_new = self.is_new(path, stamp, status)
        if not (is_new or self._may_hide_write(path, status)):
            return False
        is_same = None
        with suppress(OSError):  # it is no regular file any more
            is_same = self._has_same_content(folder, path, status, is_new=is_new)
        if is_same is None:
            return is_new
        self._stamps[path] = stamp if is_same else ""
        return not is_same

    def _may_hide_write(self, path: str, status: os.stat_result) -> bool:
        """An app can set a file's mtime, and a write to a mapped page may change no time at all."""
        may_be_mapped = self._is_final and path in self._baseline.digests and status.st_size <= COMPARED_BYTES_MAX
        return may_be_mapped or status.st_ctime_ns > self._baseline.since_ns

    def _has_same_content(self, folder: int, path: str, status: os.stat_result, *, is_new: bool) -> bool | None:
        """As after the load, or else as shipped. None: that is not known. A database's journal has
        the answer of its database."""
        whole = without_journal(path)
        if whole != path and not contents.is_sqlite(folder, whole.rpartition("/")[2]):
            whole = path
        if (digest := self._baseline.digests.get(whole)) is not None:
            return content_digest(folder, whole.rpartition("/")[2]) == digest
        if not (original := self._originals.at(whole)):
            return None
        is_same = _is_as_shipped(folder, whole.rpartition("/")[2], original, trusts_time=is_new and whole == path)
        if is_same:
            self.restored.add(whole)
        return is_same


def _is_as_shipped(folder: int, name: str, original: str, *, trusts_time: bool) -> bool | None:
    """A process gets its own copy of a file that it opens for writing, even if it writes nothing,
    as SQLite does for a query. That copy has the time of the original."""
    status, shipped = os.lstat(name, dir_fd=folder), os.lstat(original)
    if stat.S_ISLNK(status.st_mode):
        target = os.readlink(name, dir_fd=folder)
        return True if stat.S_ISLNK(shipped.st_mode) and os.readlink(original) == target else None
    with opened_path(os.path.dirname(original)) as theirs:
        if trusts_time and (status.st_size, status.st_mtime_ns) == (shipped.st_size, shipped.st_mtime_ns):
            return contents.are_equal(folder, theirs, name, SAMPLE_BYTES)
        if max(status.st_size, shipped.st_size) <= DATABASE_BYTES_MAX and contents.is_sqlite(theirs, name):
            has_grown = status.st_size != shipped.st_size and not os.path.lexists(handle(theirs, f"{name}-wal"))
            return not has_grown and content_digest(folder, name) == content_digest(theirs, name)
        if status.st_size != shipped.st_size:
            return False
        return (
            contents.are_equal(folder, theirs, name, status.st_size) if status.st_size <= COMPARED_BYTES_MAX else None
        )
