"""A volume's record of the process that has its kept files. Functions raise OSError.

Rule 1: It is on the disk before any file moves, and goes only once all are back.
Rule 2: A process's folder has a file with the name of its set, by which a loan finds it.
"""

from __future__ import annotations

import json
import os
import posixpath
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from idunno.base.os_errors import exists
from idunno.sandbox.kept.moving import FILE, FOLDER, NOT_THERE, entries_of, opened, opened_path
from idunno.sandbox.kept.names import RESERVED, Bases, by_folder, is_within, joined
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import CONTAINERS, DISCARDED, FILES, LOAN, LOCK, SANDBOXES, UNFINISHED
from idunno.sandbox.volumes.places import Places, recorded_places


class Whereabouts(NamedTuple):
    """Where a volume's kept files are, by their paths in a layer."""

    lent: dict[str, set[str]]  # for each kept folder, the names that have left the volume
    held: dict[str, int]  # the type of each entry that the volume has itself


class Loan(NamedTuple):
    """`process` is also the name of its set."""

    process: str
    keeps: bool = True  # False: the app is ephemeral, so only `whole` comes back
    declared: Sequence[str] = ()  # the paths that the process has from the volume's own folder
    whole: Sequence[str] = ()  # paths that were declared since, and take all that the process has there
    names: Mapping[str, Sequence[str]] | None = None  # of what is lent, by folder; None: it is a takeover
    inodes: Sequence[int] = ()  # of the lent files, sorted
    began_ns: int = 0

    @classmethod
    def of(cls, volume: Path) -> Loan | None:
        try:
            return cls(*json.loads((volume / LOAN).read_bytes()))
        except FileNotFoundError:
            return None

    def record(self, volume: Path) -> None:
        trees.write_atomically(volume / LOAN, json.dumps(self))

    def folders(self, volume: Path) -> Iterator[Path]:
        """Where its process's folder may be, in the order in which that moves."""
        directory = volume.parents[1]
        marks = chain(*(directory.glob(f"{name}/*/{self.process}") for name in (SANDBOXES, CONTAINERS)))
        yield from (mark.parent for mark in marks)
        if exists(directory / DISCARDED / self.process):
            yield directory / DISCARDED / self.process

    def whereabouts(self, bases: Bases, volume: Path | None) -> Whereabouts:
        """The lending may be under way, or interrupted. A name that the volume has gained since the
        loan began is another one for a lent file (`lending.gather`)."""
        if volume is None:
            return Whereabouts({}, {})
        names, present, places = self.names or {}, kept_in(volume), recorded_places(volume / FILES)
        lent, of_places = dict[str, set[str]](), by_folder(places | RESERVED)
        for folder, its in names.items():
            if (path := bases.path_of(folder)) is not None and not is_within(folder, places):
                lent.setdefault(path, set()).update(
                    set(its).difference(present.get(folder, ()), of_places.get(folder, ()))
                )
        held: dict[str, int] = {}
        for name in (joined(folder, name) for folder, its in present.items() for name in its):
            if (path := bases.path_of(name)) and bases.name_of(path, places) == name:
                held[path] = FOLDER if name in present else FILE
        for folder, its in present.items():
            if (path := bases.path_of(folder)) in lent:
                lent[path].difference_update(set(its).difference(names.get(folder, ()), RESERVED))
        return Whereabouts(lent, held)

    def has_lent(self, status: os.stat_result) -> bool:
        """Whether it is a lent file, under any name. A new file may reuse a removed inode."""
        at = bisect_left(self.inodes, status.st_ino)
        return at < len(self.inodes) and self.inodes[at] == status.st_ino and status.st_mtime_ns <= self.began_ns


def begin_loan(volume: Path, process: str, paths: Sequence[str], *, keeps: bool) -> None:
    """Before a process starts with these declared paths."""
    inodes: list[int] = []
    names = kept_in(volume, inodes) if keeps else {}
    (volume / LOCK).touch()  # for the time by the file system's own clock, which lags
    Loan(process, keeps, paths, (), names, sorted(inodes), (volume / LOCK).stat().st_mtime_ns).record(volume)


def begin_takeover(volume: Path, process: str, paths: Sequence[str], *, keeps: bool) -> None:
    """Claim the files of a process that has started without the volume, or without some of these
    paths. It may be running, or have ended."""
    find = Places(volume / FILES, warn=lambda text: None).find
    new = [path for path in paths if not find(posixpath.normpath(path))]
    loan = Loan.of(volume) or Loan(process, keeps, [path for path in paths if path not in new])
    loan._replace(whole=new).record(volume)


def kept_in(volume: Path, inodes: list[int] | None = None) -> dict[str, list[str]]:
    """As `Loan.names`, of the kept files in the volume's folder. It adds their `inodes`."""
    of_places, listed = by_folder(recorded_places(volume / FILES)), dict[str, list[str]]()

    def add(folder: int, path: str) -> None:
        entries, not_kept = entries_of(folder, inodes), of_places.get(path, ())
        listed[path] = names = [name for name in entries if name not in not_kept and not name.startswith(UNFINISHED)]
        for name in names:
            if entries[name] == FOLDER and path.count("/") < trees.DEPTH_MAX:
                with suppress(*NOT_THERE), opened(folder, name) as inner:  # it has just been lent
                    add(inner, joined(path, name))

    with opened_path(volume / FILES) as top:
        add(top, "")
    return listed


def files_among(names: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """The whole names in `Loan.names`, without those of folders and of the volume's own records."""
    whole = (joined(folder, name) for folder, its in names.items() for name in its)
    return (name for name in whole if name not in names and name not in RESERVED)
