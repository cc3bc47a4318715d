"""All files of a volume, wherever a loan has them, as if they were in its folder. Functions raise
OSError."""

from __future__ import annotations

import heapq
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from idunno.sandbox.kept.layers import opened_root
from idunno.sandbox.kept.loans import Loan, kept_in
from idunno.sandbox.kept.moving import handle, opened, opened_path
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.kept.survey import Survey
from idunno.sandbox.kept.taking import add_deletions, has_begun
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES
from idunno.sandbox.volumes.places import recorded_places

ATTEMPTS_MAX: Final = 20


class Lent(NamedTuple):
    """The layer that has a volume's kept files."""

    survey: Survey
    root: int  # its descriptor
    folder: Path  # of its process

    def list_deletions(self, top: Path) -> None:
        if not has_begun(self.folder):
            add_deletions(self.survey, top)

    def paths(self) -> Iterator[str]:
        """Those of the kept files, and of the kept folders that are empty."""
        for path, kept in self.survey.kept.walk():
            yield from (joined(path, name) for name in kept.files)
            if path and not (kept.files or kept.folders):
                yield path


class Sizes(NamedTuple):
    """As `trees.stored_bytes` counts."""

    volume_bytes: int
    other_bytes: int = 0  # of the layer's files that are not kept
    lent_files: int = 0


@contextmanager
def lent_by(volume: Path) -> Iterator[Lent | None]:
    """None: all its files are in its folder."""
    with ExitStack() as stack:
        loan, folder = Loan.of(volume), None
        for path in loan.folders(volume) if loan is not None else ():
            with suppress(FileNotFoundError):  # its process has just ended
                folder = Path(handle(stack.enter_context(opened_path(path))))
                break
        root = None if folder is None else stack.enter_context(opened_root(folder))
        yield (
            None if loan is None or folder is None or root is None else Lent(Survey(folder, loan, volume), root, folder)
        )


def walk(volume: Path) -> Iterator[trees.Found]:
    """As `trees.walk`."""
    top = volume / FILES
    with lent_by(volume) as lent:
        if lent is None:
            yield from trees.walk(top)
            return
        lent.list_deletions(top)
        last = None
        for found in heapq.merge(trees.walk(top), _walk_lent(lent, top), key=lambda one: one.path.split("/")):
            if found.path != last:  # the volume's own entry comes first, and wins
                last = found.path
                yield found


def _walk_lent(lent: Lent, top: Path) -> Iterator[trees.Found]:
    bases, places = lent.survey.layer.bases, recorded_places(top)
    paths: dict[str, str | None] = {bases.name_of(path, places): path for path in lent.paths()}
    for inner in {name.rpartition("/")[0] for name in paths}:
        paths |= {name: bases.path_of(name) for name in (inner, *parents_of(inner))}
    names = sorted(paths.keys() - {""}, key=lambda name: name.split("/"))
    gone: set[str] = set()
    for parent, its in groupby(names, key=lambda name: (paths[name] or "").rpartition("/")[0]):
        with ExitStack() as stack:
            folder = None
            with suppress(FileNotFoundError, NotADirectoryError):  # the app has just removed it
                folder = stack.enter_context(opened(lent.root, parent))
            for name in its:
                descriptor = None if name.rpartition("/")[0] in gone else _open(folder, paths[name])
                if descriptor is None:
                    gone.add(name)
                    continue
                with trees.closing(descriptor):
                    yield trees.Found(name, os.fstat(descriptor), descriptor)


def _open(folder: int | None, path: str | None) -> int | None:
    """A folder of the volume's own layout has no path, and gets the status of the layer's root."""
    if folder is not None:
        with suppress(FileNotFoundError):
            return os.open((path or "").rpartition("/")[2] or ".", os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
    return None


def sizes(volume: Path) -> Sizes:
    """A file that moves into the layer meanwhile would count twice, so that is ruled out."""
    for _ in range(ATTEMPTS_MAX):
        before, measured = kept_in(volume), _sizes(volume)
        if kept_in(volume) == before:
            break
    return measured


def _sizes(volume: Path) -> Sizes:
    own_bytes = trees.stored_bytes(volume / FILES)
    with lent_by(volume) as lent:
        if lent is None:
            return Sizes(own_bytes)
        kept_bytes, other_bytes, count = trees.ByteCount(), 0, 0
        for path, kept in lent.survey.kept.walk():
            with suppress(FileNotFoundError, NotADirectoryError), opened(lent.root, path) as folder:
                count += len(kept.files)
                for name in (*kept.files, *kept.folders):
                    try:  # `suppress` costs as much as the system call
                        kept_bytes.add(os.lstat(name, dir_fd=folder))
                    except FileNotFoundError:
                        continue
                for name in kept.others:
                    with suppress(FileNotFoundError):
                        other_bytes += trees.stored_bytes(handle(folder, name))
        return Sizes(own_bytes + kept_bytes.total, other_bytes, count)
