"""A volume's record of the process that has its kept files. Functions raise OSError.

Rule 1: It is on the disk before any file moves, and goes only once all are back.
Rule 2: A process's folder has a file with the name of its set, by which a loan finds it.
"""

from __future__ import annotations

import json
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from idunno.base.os_errors import exists
from idunno.sandbox.kept.moving import FOLDER, entries_of, opened, opened_path
from idunno.sandbox.kept.names import RESERVED, Bases, joined
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import CONTAINERS, DISCARDED, FILES, LOAN, SANDBOXES
from idunno.sandbox.volumes.places import Places, recorded_places


class Loan(NamedTuple):
    """`process` is also the name of its set."""

    process: str
    keeps: bool = True  # False: the app is ephemeral, so only `whole` comes back
    declared: Sequence[str] = ()  # the paths that the process has from the volume's own folder
    whole: Sequence[str] = ()  # paths that were declared since, and take all that the process has there
    names: Mapping[str, Sequence[str]] | None = None  # of what is lent, by folder; None: it is a takeover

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

    def paths(self, bases: Bases) -> dict[str, set[str]]:
        """What is lent, by its folder in the layer."""
        lent: dict[str, set[str]] = {}
        for folder, names in (self.names or {}).items():
            if (path := bases.path_of(folder)) is not None:
                lent.setdefault(path, set()).update(set(names) - RESERVED if not folder else names)
        return lent


def begin_loan(volume: Path, process: str, paths: Sequence[str], *, keeps: bool) -> None:
    """Before a process starts with these declared paths."""
    Loan(process, keeps, paths, names=kept_in(volume) if keeps else {}).record(volume)


def begin_takeover(volume: Path, process: str, paths: Sequence[str], *, keeps: bool) -> None:
    """Claim the files of a process that has started without the volume, or without some of these
    paths. It may be running, or have ended."""
    find = Places(volume / FILES, warn=lambda text: None).find
    new = [path for path in paths if not find(posixpath.normpath(path))]
    loan = Loan.of(volume) or Loan(process, keeps, [path for path in paths if path not in new])
    loan._replace(whole=new).record(volume)


def kept_in(volume: Path) -> dict[str, list[str]]:
    """As `Loan.names`, of the kept files that the volume's folder has now."""
    places, listed = recorded_places(volume / FILES), dict[str, list[str]]()

    def add(folder: int, path: str) -> None:
        entries = entries_of(folder)
        prefix = f"{path}/" if path else ""
        listed[path] = names = [name for name in entries if not places or prefix + name not in places]
        for name in names:
            if entries[name] == FOLDER and path.count("/") < trees.DEPTH_MAX:
                with opened(folder, name) as inner:
                    add(inner, joined(path, name))

    with opened_path(volume / FILES) as top:
        add(top, "")
    return listed


def files_among(names: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """The whole names in `Loan.names`, without those of folders and of the volume's own records."""
    whole = (joined(folder, name) for folder, its in names.items() for name in its)
    return (name for name in whole if name not in names and name not in RESERVED)
