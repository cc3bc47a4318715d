# Opens the files that an order names: a node's logs, a copy of another's, or
# those that an admin chose.
#
# Rule 1: an admin's pattern finds only regular files, and of a node's directory only the logs. The
#         rest of it holds keys, and the files of users.
from __future__ import annotations

import glob
import os
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

from idunno.base.errors import DiskFailed, InvalidArgument, NotFound, PermissionDenied
from idunno.grep.engine import log_order
from idunno.grep.messages import Order

FILES_MAX: Final = 256
COMPRESSED: Final = (".gz", ".bz2", ".xz", ".zst", ".lz4")


def open_files(order: Order) -> list[tuple[str, BinaryIO]]:
    """The files with their names, oldest first, all opened now. The caller closes them.

    The newest is opened first. So a rotation in between can show a file twice, but never hide one.
    The second is known by its inode, and dropped.
    """
    names = _chosen(order) if order.query.files else _logs(order)
    opened: dict[tuple[int, int], tuple[str, BinaryIO]] = {}
    for name in reversed(names[-FILES_MAX:]):
        try:
            handle = open(os.path.join(order.directory, name), "rb", buffering=0)  # noqa: SIM115
        except FileNotFoundError:
            continue  # rotated since it was listed: its bytes have another name now
        except OSError as error:
            for _, other in opened.values():
                other.close()
            raise DiskFailed(f"cannot read {name}: {error.strerror}") from error
        stat = os.fstat(handle.fileno())
        if opened.setdefault((stat.st_dev, stat.st_ino), (name, handle))[1] is not handle:
            handle.close()
    return list(opened.values())[::-1]


def _logs(order: Order) -> list[str]:
    try:
        keys = {name: key for name in os.listdir(order.directory) if (key := log_order(name)) is not None}
    except OSError as error:
        raise DiskFailed(f"cannot read the logs in {order.directory}: {error.strerror}") from error
    return sorted((name for name, key in keys.items() if order.only in ("", key[0])), key=keys.__getitem__)


def _chosen(order: Order) -> list[str]:
    pattern = order.query.files
    found = list(islice(glob.iglob(pattern, root_dir=order.directory), FILES_MAX + 1))
    if len(found) > FILES_MAX:
        raise InvalidArgument(f"{pattern} matches more than {FILES_MAX} files: give a narrower pattern")
    paths = {name: Path(os.path.realpath(os.path.join(order.directory, name))) for name in found}
    names = sorted(name for name, path in paths.items() if os.path.isfile(path))
    if not names:
        raise NotFound(f"no file that this node can read matches {pattern}; relative paths start at {order.directory}")
    for name in names:
        if _is_private(paths[name]):
            raise PermissionDenied(f"{name} is in a node's directory, where only logs/ can be searched")
    return names


def _is_private(path: Path) -> bool:
    node = next((folder for folder in path.parents if os.path.exists(folder / "cluster.key")), None)
    return node is not None and not path.is_relative_to(node / "logs")
