"""What a layer had before the app's first request, so that later changes show. Functions get the
folder of its process, and raise OSError."""

from __future__ import annotations

import json
import os
import stat
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

from idunno.models.hosted.file_kinds import DATA, DROPPED
from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.contents import COMPARED_BYTES_MAX, DATABASE_BYTES_MAX, content_digest
from idunno.sandbox.kept.layers import Layer, is_opaque, opened_root
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.kept.moving import FILE, FOLDER, LINK, NOT_THERE, entries_of, opened
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.kept.originals import Originals
from idunno.sandbox.kept.stores import JOURNALS, stores_in
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES

BASELINE: Final = "baseline"
NEVER_NS: Final = 1 << 63
TICK_S_MAX: Final = 2.0
"""Some file systems have times in whole seconds."""
TICK_POLL_S: Final = 0.001


class Baseline(NamedTuple):
    """All paths are those in the layer."""

    stamps: Mapping[str, str] | None = {}  # of the entries that are not lent; None: they are lost
    shipped: Sequence[str] = ()  # those of a sandbox's version whose absence means a deletion
    digests: Mapping[str, str] = {}  # of the files that the load has written
    has_loaded: bool = False
    since_ns: int = 0  # an entry with a later ctime may have changed, whatever its stamp
    obsolete: Sequence[str] = ()  # the names in the volume's list of deletions that this version lacks
    restored: Sequence[str] = ()  # files that the app has written with their shipped content

    @classmethod
    def of(cls, folder: Path, loaded_ns: int) -> Baseline:
        """A set of 0.8.0 has none, and a power failure may lose it. `loaded_ns`: 0 if unknown."""
        try:
            return cls(*json.loads((folder / BASELINE).read_bytes()))
        except FileNotFoundError, ValueError:
            return cls(None, has_loaded=bool(loaded_ns), since_ns=loaded_ns or NEVER_NS)

    def record(self, folder: Path, *, syncs: bool = False) -> None:
        """Few are synced, since every load waits for it."""
        if syncs:
            trees.write_atomically(folder / BASELINE, json.dumps(self))
        else:
            (new := folder / f"{BASELINE}.new").write_text(json.dumps(self))
            new.replace(folder / BASELINE)

    def has(self, path: str, stamp: str, status: os.stat_result) -> bool:
        return status.st_ctime_ns <= self.since_ns if self.stamps is None else self.stamps.get(path) == stamp


def stamp_of(status: os.stat_result) -> str:
    """It has no ctime, which a rename changes."""
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns}"


def folder_stamp(folder: int, layer: Layer) -> str:
    return "opaque" if layer.in_container and is_opaque(folder) else "folder"


def before_load(folder: Path) -> None:
    """Call it once a sandbox has its version's files. A container's layer is still empty then."""
    now = Listing(folder, {})
    Baseline(now.stamps, list(now.stamps), since_ns=now.newest_ns).record(folder)


def after_load(folder: Path, volume: Path | None) -> bool:
    """`volume`: the one that has a loan to the process. Returns whether the load wrote data."""
    layer, before = Layer.of(folder), Baseline.of(folder, 0)
    loan = None if volume is None else Loan.of(volume)
    now = Listing(folder, loan.whereabouts(layer.bases, volume).lent if loan else {})
    baseline, data = before, {}
    if not now.has_converted():
        earlier, kinds = before.stamps or {}, layer.kinds
        written = (path for path in now.sizes if now.stamps[path] != earlier.get(path))
        data = {path: now.sizes[path] for path in written if kinds.of(path) is DATA}
        digests = _digests(folder, data)
        baseline = Baseline(now.stamps, list(filter(now.has, before.shipped)), dict(digests), since_ns=now.newest_ns)
    obsolete = [] if volume is None else _obsolete(deleted.read(volume / FILES), folder, layer, set(before.shipped))
    baseline._replace(has_loaded=True, obsolete=obsolete).record(folder, syncs=volume is not None)
    _await_tick(folder / BASELINE, now.newest_ns)
    return any(data.values())


def _obsolete(names: set[str], folder: Path, layer: Layer, shipped: set[str]) -> list[str]:
    """A later version that ships such a file again means a new one."""
    if not (shipped or layer.lower):
        return []
    originals, paths = Originals(folder, layer), {name: layer.bases.path_of(name) for name in names}
    return [name for name, path in paths.items() if path and path not in shipped and not originals.at(path)]


def _await_tick(file: Path, newest_ns: int) -> None:
    """A write in the same tick of the file system's clock would leave a file's times alone."""
    deadline_s = time.monotonic() + TICK_S_MAX
    while file.stat().st_ctime_ns <= newest_ns and time.monotonic() < deadline_s:
        time.sleep(TICK_POLL_S)
        file.touch()


class Listing:
    """The entries of a layer. No status is read for the `lent` ones, which may be very many."""

    def __init__(self, folder: Path, lent: Mapping[str, set[str]]) -> None:
        self._layer, self._lent = Layer.of(folder), lent
        self._kinds, self._entries = self._layer.kinds, dict[str, Mapping[str, int]]()
        self.stamps: dict[str, str] = {}
        self.sizes: dict[str, int] = {}  # of the regular files among those
        self.newest_ns = 0  # of their ctimes
        with opened_root(folder) as root:
            if root is not None:
                self._add(root, "")

    def has(self, path: str) -> bool:
        folder, _, name = path.rpartition("/")
        return name in self._entries.get(folder, ())

    def has_converted(self) -> bool:
        """Whether the load has removed a kept file, so that what it has written may be the only
        copy. Files that a store removes by itself do not count."""

        @cache
        def members_in(folder: str) -> set[str]:
            present = self._entries.get(folder, {}).keys()
            stores = (store for store in stores_in(self._lent.get(folder, ())) if not present.isdisjoint(store))
            return {joined(folder, name) for store in stores for name in store}

        return any(
            self._kinds.of(path) is DATA
            and not path.endswith(JOURNALS)
            and not any(one in members_in(one.rpartition("/")[0]) for one in (path, *parents_of(path)))
            for path in self._missing_files()
        )

    def _missing_files(self) -> Iterator[str]:
        for folder, names in self._lent.items():
            entries = self._entries.get(folder, {})
            paths = (joined(folder, name) for name in names if entries.get(name) not in (FILE, LINK))
            yield from (path for path in paths if path not in self._lent)

    def _add(self, folder: int, path: str) -> None:
        self._entries[path] = entries = entries_of(folder)
        lent = self._lent.get(path, set())
        for name, its_type in entries.items():
            if its_type == FILE and name in lent:
                continue
            inner = joined(path, name)
            with suppress(*NOT_THERE):  # the app has just removed it
                if its_type != FOLDER:
                    self._add_file(inner, os.lstat(name, dir_fd=folder))
                elif self._may_have_data(inner):
                    with opened(folder, name) as its:
                        self.stamps[inner] = folder_stamp(its, self._layer)
                        self._add(its, inner)

    def _may_have_data(self, folder: str) -> bool:
        is_of_interest = folder in self._lent or self._kinds.of_folder(folder) is not DROPPED
        return is_of_interest and folder.count("/") <= trees.DEPTH_MAX

    def _add_file(self, path: str, status: os.stat_result) -> None:
        self.stamps[path], self.newest_ns = stamp_of(status), max(self.newest_ns, status.st_ctime_ns)
        if stat.S_ISREG(status.st_mode):
            self.sizes[path] = status.st_size


def _digests(folder: Path, sizes: Mapping[str, int]) -> Iterator[tuple[str, str]]:
    """Of the smallest files, and of databases with a log, which a checkpoint changes."""
    databases = {path.removesuffix("-wal") for path, size in sizes.items() if path.endswith("-wal") and size}
    chosen, total = [path for path in databases if sizes.get(path, 0) <= DATABASE_BYTES_MAX], 0
    for path in sorted(sizes.keys() - databases, key=sizes.__getitem__):
        if (total := total + sizes[path]) <= COMPARED_BYTES_MAX and not path.endswith(JOURNALS):
            chosen.append(path)
    with opened_root(folder) as root:
        if root is None:
            return
        for path in chosen:
            parent, _, name = path.rpartition("/")
            with suppress(OSError), opened(root, parent) as its:  # without a digest, any write counts
                yield path, content_digest(its, name)
