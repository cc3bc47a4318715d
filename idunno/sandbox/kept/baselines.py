"""What a layer had before the app's first request, so that later changes show. Functions get the
folder of its process, and raise OSError."""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from idunno.models.hosted.file_kinds import DATA, DROPPED
from idunno.sandbox.kept.contents import content_digest
from idunno.sandbox.kept.layers import Layer, is_opaque, opened_root
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.kept.moving import FILE, FOLDER, SPECIAL, entries_of, opened, opened_path, status_of
from idunno.sandbox.kept.names import joined
from idunno.sandbox.kept.stores import stores_in
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES

BASELINE: Final = "baseline"
JOURNALS: Final = ("-wal", "-journal")
DIGESTED_BYTES_MAX: Final = 64 * 1024**2
"""Of the files that a load has written, so many bytes are read, the smallest files first."""
DATABASE_BYTES_MAX: Final = 2 * 1024**3
"""A database with a write-ahead log is read up to this size, since a checkpoint changes it."""


class Baseline(NamedTuple):
    """All paths are those in the layer."""

    stamps: Mapping[str, str] = {}  # of the entries that are not lent
    shipped: Sequence[str] = ()  # those of a sandbox's version whose absence means a deletion
    digests: Mapping[str, str] = {}  # of the files that the load has written
    has_loaded: bool = False
    since_ns: int = 0  # without stamps, a later change counts

    @classmethod
    def of(cls, folder: Path, loaded_ns: int) -> Baseline:
        """A set of 0.8.0 has none, and a power failure may lose it. `loaded_ns`: 0 if unknown."""
        try:
            return cls(*json.loads((folder / BASELINE).read_bytes()))
        except FileNotFoundError, ValueError:
            return cls(has_loaded=bool(loaded_ns), since_ns=loaded_ns or 1 << 63)

    def record(self, folder: Path) -> None:
        """It is not synced, since every load waits for it."""
        (new := folder / f"{BASELINE}.new").write_text(json.dumps(self))
        new.replace(folder / BASELINE)

    def has(self, path: str, stamp: str, status: os.stat_result) -> bool:
        return status.st_ctime_ns <= self.since_ns if self.since_ns else self.stamps.get(path) == stamp


def stamp_of(status: os.stat_result) -> str:
    """It has no ctime, which a rename changes."""
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns}"


def folder_stamp(folder: int, layer: Layer) -> str:
    return "opaque" if layer.in_container and is_opaque(folder) else "folder"


def before_load(folder: Path) -> None:
    """Call it once a sandbox has its version's files. A container's layer is still empty then."""
    stamps = _Listing(folder, {}).stamps
    Baseline(stamps, list(stamps)).record(folder)


def after_load(folder: Path, volume: Path | None) -> None:
    """`volume`: the one that has a loan to the process."""
    layer, before = Layer.of(folder), Baseline.of(folder, 0)
    loan = None if volume is None else Loan.of(volume)
    now = _Listing(folder, loan.paths(layer.bases) if loan else {})
    kinds = layer.kinds
    shipped = [path for path in before.shipped if now.has(path) and kinds.of(path) is DATA]
    if volume is not None and has_converted(now.missing, layer, volume):
        Baseline(before.stamps, shipped, has_loaded=True).record(folder)
        return
    written = {path: size for path, size in now.sizes.items() if now.stamps[path] != before.stamps.get(path)}
    data = {path: size for path, size in written.items() if kinds.of(path) is DATA}
    Baseline(now.stamps, shipped, dict(_digests(folder, data)), has_loaded=True).record(folder)


def missing_in(folder: Path, lent: Mapping[str, set[str]]) -> list[str]:
    """The lent entries that the layer lacks. Files that a store removes by itself do not count."""
    return _Listing(folder, lent).missing


def has_converted(missing: Sequence[str], layer: Layer, volume: Path) -> bool:
    """Whether a load has removed a kept file, so that what it has written may be the only copy.
    The volume still has a file that was never moved."""
    kinds = layer.kinds
    with opened_path(volume / FILES) as top:
        return any(kinds.of(path) is DATA and status_of(top, layer.bases.name_of(path)) is None for path in missing)


class _Listing:
    """The entries of a layer. No status is read for the lent ones, which may be very many."""

    def __init__(self, folder: Path, lent: Mapping[str, set[str]]) -> None:
        self._layer, self._lent = Layer.of(folder), lent
        self._kinds, self._present = self._layer.kinds, dict[str, Mapping[str, int]]()
        self.stamps: dict[str, str] = {}
        self.sizes: dict[str, int] = {}  # of the regular files among those
        self.missing: list[str] = []
        with opened_root(folder) as root:
            if root is not None:
                self._add(root, "", is_in_store=False)

    def has(self, path: str) -> bool:
        folder, _, name = path.rpartition("/")
        return name in self._present.get(folder, ())

    def _add(self, folder: int, path: str, *, is_in_store: bool) -> None:
        self._present[path] = entries = entries_of(folder)
        lent = self._lent.get(path, set())
        gone = {name for name in lent if entries.get(name, SPECIAL) == SPECIAL}
        stores = stores_in(lent) if gone or FOLDER in entries.values() else []
        members = {name for store in stores if store - gone for name in store}
        if not is_in_store:
            self.missing += (joined(path, name) for name in gone - members if not name.endswith(JOURNALS))
        for name, its_type in entries.items():
            if its_type == FILE and name in lent:
                continue
            inner = joined(path, name)
            with suppress(FileNotFoundError, NotADirectoryError):  # the app has just removed it
                if its_type != FOLDER:
                    self._add_file(inner, os.lstat(name, dir_fd=folder))
                elif self._kinds.of_folder(inner) is not DROPPED and inner.count("/") < trees.DEPTH_MAX:
                    with opened(folder, name) as its:
                        self.stamps[inner] = folder_stamp(its, self._layer)
                        self._add(its, inner, is_in_store=is_in_store or name in members)

    def _add_file(self, path: str, status: os.stat_result) -> None:
        self.stamps[path] = stamp_of(status)
        if stat.S_ISREG(status.st_mode):
            self.sizes[path] = status.st_size


def _digests(folder: Path, sizes: Mapping[str, int]) -> Iterator[tuple[str, str]]:
    databases = {path.removesuffix("-wal") for path, size in sizes.items() if path.endswith("-wal") and size}
    chosen, total = [path for path in databases if sizes.get(path, 0) <= DATABASE_BYTES_MAX], 0
    for path in sorted(sizes.keys() - databases, key=sizes.__getitem__):
        if (total := total + sizes[path]) <= DIGESTED_BYTES_MAX and not path.endswith(JOURNALS):
            chosen.append(path)
    with opened_root(folder) as root:
        if root is None:
            return
        for path in chosen:
            parent, _, name = path.rpartition("/")
            with suppress(OSError), opened(root, parent) as its:  # without a digest, any write counts
                yield path, content_digest(its, name)
