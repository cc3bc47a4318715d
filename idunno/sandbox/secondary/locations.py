"""Where a volume's files are on the holder's disk: in its folder, or in a process's layer. No link
is followed. All methods raise OSError."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from idunno.sandbox.kept.baselines import Baseline
from idunno.sandbox.kept.contents import COMPARED_BYTES_MAX, content_digest, is_sqlite
from idunno.sandbox.kept.layers import Layer, shows_original
from idunno.sandbox.kept.loans import Loan
from idunno.sandbox.kept.moving import NOT_THERE, opened, opened_path, status_of
from idunno.sandbox.kept.names import is_within, joined
from idunno.sandbox.kept.originals import Originals
from idunno.sandbox.kept.stores import SHARED_MEMORY
from idunno.sandbox.secondary.ledger import FOLDER, OF_IMAGE
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.layout import FILES
from idunno.sandbox.volumes.places import recorded_places


class LentLayer:
    """The layer of the process that has the volume's loan. `root`: its descriptor."""

    def __init__(self, volume: Path, root: int) -> None:
        loan = Loan.of(volume)
        if loan is None or (folder := next(loan.folders(volume), None)) is None:
            raise FileNotFoundError("the folder of the app's process is gone")
        self.root, self.layer, self._keeps = root, Layer.of(folder), loan.keeps
        self.kinds, self.originals = self.layer.kinds, Originals(folder, self.layer)
        self._folder, self._baseline = folder, Baseline()
        self._bases, self._places = self.layer.bases, recorded_places(volume / FILES)
        self.declared = set(filter(None, map(self._bases.path_of_declared, loan.declared)))
        self.roots = {path for path, _ in self._bases.roots(self._places)}
        """The paths whose names do not follow from that of their folder."""

    def may_keep(self, path: str) -> bool:
        return self._keeps and not is_within(path, self.declared)

    def name_of(self, path: str) -> str:
        return self._bases.name_of(path, self._places)

    def path_of(self, name: str) -> str | None:
        """None: nothing in the layer has this name."""
        path = self._bases.path_of(name)
        return path if path is not None and self.name_of(path) == name else None

    def shown_original(self, path: str) -> str:
        """Where the entry is that a container sees here, if its layer has none; else ""."""
        original = self.originals.at(path) if self.layer.in_container else ""
        return original if original and shows_original(self.root, path) else ""

    def loaded_digest(self, path: str) -> str:
        """That of the file as the load has left it, or else as shipped; "": it is unknown."""
        if not self._baseline.has_loaded:
            self._baseline = Baseline.of(self._folder, 0)
        if path in self._baseline.digests or not (original := self.originals.at(path)):
            return self._baseline.digests.get(path, "")
        status = os.lstat(original)
        if not stat.S_ISREG(status.st_mode) or status.st_size > COMPARED_BYTES_MAX:
            return ""
        with opened_path(os.path.dirname(original)) as folder:
            return content_digest(folder, os.path.basename(original))

    def names_of_image(self, folder: str) -> Collection[str]:
        return self.originals.entries(folder) if self.layer.in_container else ()

    def entries(self, is_kept: Callable[[str, int], bool]) -> Iterator[tuple[str, int]]:
        """The name and inode of each for which `is_kept` holds."""
        for folder, inodes in listings(self.root):
            base = self.name_of(folder)
            for own_name, inode in inodes.items():
                path = joined(folder, own_name)
                name = self.name_of(path) if path in self.roots else joined(base, own_name)
                if path not in self.declared and is_kept(name, inode):
                    yield name, inode


class Locations:
    """`files`: the descriptor of the volume's folder."""

    def __init__(self, files: int) -> None:
        self.files = files
        self.lent: LentLayer | None = None

    def has(self, name: str, inode: int) -> bool:
        """Whether the file with this inode, or a folder, still has the name."""
        with self.found(name, inode) as found:
            return found is not None

    @contextmanager
    def found(self, name: str, inode: int) -> Iterator[trees.Found | None]:
        """What has the content for this name: the original, if the layer only refers to that."""
        with ExitStack() as stack:
            found = _opened(self.files, name, inode, stack)
            if found is None and (lent := self.lent) is not None and (path := lent.path_of(name)) is not None:
                found = _opened(lent.root, path, inode, stack)
                if original := _borrowed(lent, path, found, inode):
                    descriptor = stack.enter_context(trees.closing(os.open(original, os.O_PATH | os.O_NOFOLLOW)))
                    found = trees.Found(name, os.fstat(descriptor), descriptor)
            yield found

    def folder_status(self, name: str) -> os.stat_result:
        """A folder of the volume's own layout has no path, and gets the status of the top."""
        with self.found(name, FOLDER) as found:
            return os.fstat(self.files) if found is None else found.status


def identity(status: os.stat_result | None) -> int | None:
    """The inode for the ledger. None: there is nothing to keep, as for a socket or a whiteout."""
    if status is None:
        return None
    if stat.S_ISDIR(status.st_mode):
        return FOLDER
    return status.st_ino if stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode) else None


def is_shared_memory(top: int, path: str) -> bool:
    """Whether it is that of a SQLite database, and not an upload with such a name."""
    if not path.endswith(SHARED_MEMORY):
        return False
    parent, _, database = path.removesuffix(SHARED_MEMORY).rpartition("/")
    with opened(top, parent) as folder:
        return is_sqlite(folder, database)


def inodes_in(top: int, folder: str) -> dict[str, int]:
    """The `identity` of each of its entries that has one. This reads no status."""
    trees.check_depth(folder)
    with (
        opened(top, folder) as its,
        trees.closing(os.open(".", os.O_RDONLY, dir_fd=its)) as listed,
        os.scandir(listed) as scanned,
    ):
        return {
            one.name: FOLDER if is_folder else one.inode()
            for one in scanned
            if (is_folder := one.is_dir(follow_symlinks=False))
            or one.is_file(follow_symlinks=False)
            or one.is_symlink()
        }


def listings(top: int, folder: str = "") -> Iterator[tuple[str, dict[str, int]]]:
    """`inodes_in` for this folder and those below it, each before its own."""
    inodes = inodes_in(top, folder)
    yield folder, inodes
    for own_name, inode in inodes.items():
        if inode == FOLDER:
            yield from listings(top, joined(folder, own_name))


def _opened(top: int, path: str, inode: int, stack: ExitStack) -> trees.Found | None:
    parent, _, own_name = path.rpartition("/")
    with suppress(*NOT_THERE), opened(top, parent) as folder:
        descriptor = os.open(own_name or ".", os.O_PATH | os.O_NOFOLLOW, dir_fd=folder)
        stack.callback(os.close, descriptor)
        if identity(status := os.fstat(descriptor)) == inode:
            return trees.Found(path, status, descriptor)
    return None


def _borrowed(lent: LentLayer, path: str, found: trees.Found | None, inode: int) -> str:
    """As in `Survey.borrowed`."""
    if found is None:
        return lent.shown_original(path) if inode <= OF_IMAGE and status_of(lent.root, path) is None else ""
    if stat.S_ISLNK(found.status.st_mode) and not lent.layer.in_container:
        return lent.originals.linked_by(os.readlink("", dir_fd=found.descriptor)) or ""
    return ""
