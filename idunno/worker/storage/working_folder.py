# Makes the writable copy of a model's folder in which its code runs. These functions block on the
# disk: call them in a thread.
#
# Rule 1: the copy has no hard link, or the process could change the worker's cache. Large files are
#         symbolic links into the read-only folder.
# Rule 2: sources are always copied, so that paths from a resolved `__file__` stay writable. So are
#         ONNX files with their external data, for which onnx and onnxruntime refuse links.
# Rule 3: the process copies a linked file when Python opens it for writing (large_files.py). Native
#         code writes a database, so those are copied beforehand.
from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from idunno.models.hosted.companions import is_database_file
from idunno.sandbox.host.limits import DISK_RESERVE
from idunno.worker.storage.external_data import external_data

COPIED_BYTES_MAX: Final = 64 * 1024**2
"""The smallest files are copied up to this total, which adds about 50 ms to a load."""
DATABASE_BYTES_MAX: Final = 512 * 1024**2
"""The smallest of the other databases are copied up to this total, as far as the disk has room."""
PAGE_BYTES_MIN: Final = 512
"""The size of a database is a multiple of this, so few other files are opened."""
REQUIRED_BYTES_MAX: Final = 1024**3
"""The most that is copied for rule 2. A model that needs more keeps its read-only folder."""
BLOCK_BYTES: Final = 4096
"""What a file or folder may take beyond its size."""


def make_copy(folder: Path, target: Path) -> bool:
    """Returns False, and makes nothing, if the copies are too large for the limit or the disk."""
    import shutil

    sizes = _sizes(folder)
    copied = _to_copy(sizes)
    needed = sum(sizes[path] for path in copied)
    room = shutil.disk_usage(folder).free - DISK_RESERVE
    if needed > min(REQUIRED_BYTES_MAX, max(COPIED_BYTES_MAX, room)):
        return False
    copied |= _databases(sizes, copied, min(DATABASE_BYTES_MAX, room - needed))
    for path in sizes:
        destination = target / path.relative_to(folder)
        destination.parent.mkdir(parents=True, exist_ok=True)
        if path in copied:
            shutil.copyfile(path, destination)
        else:
            destination.symlink_to(path)
    return True


def room_for_copy(folder: Path) -> tuple[int, int]:
    """The free bytes and inodes that `make_copy` needs."""
    sizes = _sizes(folder)
    needed = sum(sizes[path] for path in _to_copy(sizes))
    if needed > REQUIRED_BYTES_MAX:
        return 0, 0
    inodes = len(sizes) + len({path.parent for path in sizes})
    return needed + inodes * BLOCK_BYTES + (DISK_RESERVE if needed > COPIED_BYTES_MAX else 0), inodes


def _sizes(folder: Path) -> dict[Path, int]:
    return {path: path.stat().st_size for path in folder.rglob("*") if path.is_file()}


def _to_copy(sizes: Mapping[Path, int]) -> set[Path]:
    copied, total = set(), 0
    for path in sorted(sizes, key=lambda path: (sizes[path], path)):
        total += sizes[path]
        if total <= COPIED_BYTES_MAX or path.suffix == ".py":
            copied.add(path)
    graphs = {path for path in sizes if path.suffix == ".onnx"}
    for graph in graphs if sizes.keys() - copied - graphs else ():  # else no large graph need be read
        if data := sizes.keys() & external_data(graph):
            copied |= {graph, *data}
    return copied


def _databases(sizes: Mapping[Path, int], copied: set[Path], bytes_max: int) -> set[Path]:
    """Each with the rest of its store, such as its journal or Chroma's index."""
    from idunno.sandbox.kept.stores import stores_in  # it would slow the node's start

    if len(copied) == len(sizes):
        return set()
    stores = []
    for database in (
        path for path, size in sizes.items() if size % PAGE_BYTES_MIN == 0 and is_database_file(str(path))
    ):
        folder = database.parent
        names = next((one for one in stores_in(os.listdir(folder)) if database.name in one), {database.name})
        paths = {path for name in names for path in (folder / name, *(folder / name).rglob("*"))}
        stores.append((paths & sizes.keys()) - copied)
    chosen, total = set[Path](), 0
    for size, store in sorted((sum(map(sizes.__getitem__, paths)), sorted(paths)) for paths in stores):
        if (total := total + size) <= bytes_max:
            chosen.update(store)
    return chosen
