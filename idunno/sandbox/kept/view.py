"""All files of a volume, wherever a loan has them, as if they were in its folder. Functions raise
OSError."""

from __future__ import annotations

import errno
import heapq
import os
import stat
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from idunno.formats.volume_copies import DELETED_FILE
from idunno.sandbox.kept import deleted
from idunno.sandbox.kept.baselines import Baseline
from idunno.sandbox.kept.layers import opened_root
from idunno.sandbox.kept.loans import Loan, kept_in
from idunno.sandbox.kept.moving import NOT_THERE, handle, opened, opened_path
from idunno.sandbox.kept.names import joined, parents_of
from idunno.sandbox.kept.stores import JOURNALS
from idunno.sandbox.kept.survey import Survey
from idunno.sandbox.kept.taking import has_begun
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES
from idunno.sandbox.volumes.places import recorded_places

ATTEMPTS_MAX: Final = 20


class Lent(NamedTuple):
    """The layer that has a volume's kept files."""

    survey: Survey
    root: int  # its descriptor
    folder: Path  # of its process

    def deletions(self, top: Path) -> set[str]:
        """The volume's list, as it would be if the process ended now."""
        listed = deleted.read(top)
        return listed if has_begun(self.folder) else self.survey.deletions(listed)

    def paths(self) -> Iterator[str]:
        """Those of the kept files, and of the kept folders that are empty."""
        for path, kept in self.survey.kept.walk():
            yield from (joined(path, name) for name in kept.files)
            if path and not (kept.files or kept.folders):
                yield path
        yield from self.survey.borrowed


class Sizes(NamedTuple):
    """As `trees.stored_bytes` counts."""

    volume_bytes: int
    other_bytes: int = 0  # of the layer's files that are not kept
    lent_files: int = 0  # without journals, which come and go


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
    """As `trees.walk`. It fails at its end if files were lent or taken back meanwhile, since it may
    have missed those."""
    top, before = volume / FILES, _stage(volume)
    with lent_by(volume) as lent:
        if lent is None:
            yield from trees.walk(top)
        else:
            own = (found for found in trees.walk(top) if found.path != DELETED_FILE)
            walks = own, _deletions(lent.deletions(top), volume), _walk_lent(lent, top)
            last = None
            for found in heapq.merge(*walks, key=lambda one: one.path.split("/")):
                if found.path != last:  # both have the folder
                    last = found.path
                    yield found
    after = _stage(volume)
    was_lending = before.unlent is not None and before.unlent != kept_in(volume)
    if was_lending or after.is_taking or after.process != before.process:
        raise OSError(errno.EAGAIN, "its files were being moved for a start or a stop")


class _Stage(NamedTuple):
    """How far a volume's loan has got."""

    process: str = ""
    is_taking: bool = False
    unlent: dict[str, list[str]] | None = None  # as from `kept_in`, until the load has ended


def _stage(volume: Path) -> _Stage:
    if (loan := Loan.of(volume)) is None:
        return _Stage()
    if (folder := next(loan.folders(volume), None)) is None:
        return _Stage(loan.process, unlent=kept_in(volume))
    is_lending = loan.names is not None and not Baseline.of(folder, 0).has_loaded
    return _Stage(loan.process, has_begun(folder), kept_in(volume) if is_lending else None)


def _deletions(names: set[str], volume: Path) -> Iterator[trees.Found]:
    """The volume's own list must not get them yet, since the app may bring a file back."""
    if names:
        with tempfile.TemporaryFile(dir=volume, buffering=0) as file:
            file.write(deleted.encoded(names).encode())
            os.utime(file.fileno(), ns=(0, 0))  # or each copy would differ from the last
            yield trees.Found(DELETED_FILE, os.fstat(file.fileno()), file.fileno())


def _walk_lent(lent: Lent, top: Path) -> Iterator[trees.Found]:
    bases, places, borrowed = lent.survey.layer.bases, recorded_places(top), lent.survey.borrowed
    paths = {bases.name_of(path, places): path for path in lent.paths()}
    for inner in {name.rpartition("/")[0] for name in paths}:
        # A folder of the volume's own layout has no path, and gets the status of the layer's root.
        paths |= {name: bases.path_of(name) or "" for name in (inner, *parents_of(inner)) if name not in paths}
    names = sorted(paths.keys() - {""}, key=lambda name: name.split("/"))
    folders = {""}
    for parent, its in groupby(names, key=lambda name: paths[name].rpartition("/")[0]):
        with ExitStack() as stack:
            folder = None
            with suppress(*NOT_THERE):  # the app has just removed it
                folder = stack.enter_context(opened(lent.root, parent))
            for name in its:
                trees.check_depth(max(name, paths[name], key=len))
                if name.rpartition("/")[0] in folders and (descriptor := _open(folder, paths[name], borrowed)):
                    with trees.closing(descriptor):
                        found = trees.Found(name, os.fstat(descriptor), descriptor)
                        if stat.S_ISDIR(found.status.st_mode):
                            folders.add(name)
                        yield found


def _open(folder: int | None, path: str, borrowed: Mapping[str, str]) -> int | None:
    """None: it is gone."""
    with suppress(FileNotFoundError):
        if path in borrowed:
            return os.open(borrowed[path], os.O_PATH | os.O_NOFOLLOW)
        if folder is not None:
            return os.open(path.rpartition("/")[2] or ".", os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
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
            with suppress(*NOT_THERE), opened(lent.root, path) as folder:
                count += sum(not name.endswith(JOURNALS) for name in kept.files)
                for name in (*kept.files, *kept.folders):
                    try:  # `suppress` costs as much as the system call
                        kept_bytes.add(os.lstat(name, dir_fd=folder))
                    except FileNotFoundError:
                        continue
                for name in kept.others:
                    with suppress(FileNotFoundError):
                        other_bytes += trees.stored_bytes(handle(folder, name))
        for original in lent.survey.borrowed.values():
            with suppress(FileNotFoundError):
                kept_bytes.add(os.lstat(original))
        return Sizes(own_bytes + kept_bytes.total, other_bytes, count)
