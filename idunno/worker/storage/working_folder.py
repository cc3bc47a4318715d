# Makes the writable copy of a model's folder in which its code runs. These functions block on the
# disk: call them in a thread.
#
# Rule 1: the copy has no hard link, or the process could change the worker's cache. Large files are
#         symbolic links into the read-only folder.
# Rule 2: sources are always copied, so that paths from a resolved `__file__` stay writable. So are
#         ONNX files with their external data, for which onnx and onnxruntime refuse links.
from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from idunno.sandbox.host.limits import DISK_RESERVE
from idunno.worker.storage.external_data import external_data

COPIED_BYTES_MAX: Final = 64 * 1024**2
"""The smallest files are copied up to this total, which adds about 50 ms to a load."""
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
    if needed > min(REQUIRED_BYTES_MAX, max(COPIED_BYTES_MAX, shutil.disk_usage(folder).free - DISK_RESERVE)):
        return False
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
