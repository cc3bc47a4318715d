# Lists the files below a folder on the user's machine, before any of
# them is stored.
#
# Rule 1: one scan finds everything that cannot be stored, with the reason. Permissions and content
#         may still change before a file is read.
# Rule 2: links to files are followed. Links to folders are not, because they may lead in circles.
from __future__ import annotations

import os
import stat
from dataclasses import dataclass, field
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.base.ids import check_file_name
from idunno.base.os_errors import reason

NAMED_MAX: Final = 10


@dataclass(frozen=True, slots=True)
class LocalFile:
    path: str
    name: str
    """The name that the file gets in the cluster."""
    size: int


@dataclass(slots=True)
class LocalFolder:
    files: list[LocalFile] = field(default_factory=list)
    """Sorted by name."""
    unreadable: dict[str, str] = field(default_factory=dict)
    """The files and folders that cannot be stored: path and reason."""
    empty: list[str] = field(default_factory=list)
    """The empty folders. They are not stored, because the cluster knows only files."""
    linked: list[str] = field(default_factory=list)
    """The links to folders."""

    def why_unreadable(self) -> str:
        """The first NAMED_MAX of `unreadable`, each with its reason."""
        named = [f"{path}: {why}" for path, why in list(self.unreadable.items())[:NAMED_MAX]]
        more = len(self.unreadable) - len(named)
        return "; ".join([*named, f"and {more:,} more"] if more else named)


def scan_folder(folder: str | os.PathLike[str], name: str) -> LocalFolder:
    """List everything below `folder`, which is to be stored below `name`.

    Raises OSError if `folder` itself cannot be read, InvalidArgument if `name` is not a valid name.
    """
    root, prefix = os.fspath(folder), check_file_name(name.rstrip("/"))
    found = LocalFolder()

    def refused(error: OSError) -> None:
        if error.filename == root:
            raise error
        found.unreadable[str(error.filename)] = reason(error)

    for place, folders, names in os.walk(root, onerror=refused):
        if not folders and not names:
            found.empty.append(place)
        found.linked += [path for path in (os.path.join(place, one) for one in folders) if os.path.islink(path)]
        for path in (os.path.join(place, one) for one in names):
            try:
                size = _size(path)
                target = check_file_name(f"{prefix}/{path[len(root) :].lstrip('/')}")
            except FileNotFoundError:
                continue  # it was removed after the scan began
            except OSError as error:
                found.unreadable[path] = reason(error)
            except InvalidArgument as error:
                found.unreadable[path] = str(error)
            else:
                found.files.append(LocalFile(path, target, size))
    found.files.sort(key=lambda file: file.name)
    return found


def _size(path: str) -> int:
    """The size of a file. Raises OSError or InvalidArgument if it cannot be read as a file."""
    try:
        about = os.stat(path)
    except FileNotFoundError:
        if os.path.islink(path):
            raise InvalidArgument(f"a link to {os.readlink(path)}, which does not exist") from None
        raise
    if not stat.S_ISREG(about.st_mode):
        raise InvalidArgument("neither a file nor a folder")
    if not os.access(path, os.R_OK):
        raise InvalidArgument("you are not allowed to read it")
    return about.st_size
