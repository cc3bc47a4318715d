# Which names a pattern stands for.
#
# Rule 1: a name that exists means itself, in the cluster and on the local disk, even when it looks
#         like a pattern. So `a[1].txt` is the file of that name, and stands for a1.txt only when
#         there is no such file.
from __future__ import annotations

import errno
import glob
import os
from typing import Any

from fsspec.callbacks import DEFAULT_CALLBACK, Callback
from fsspec.implementations.local import LocalFileSystem
from fsspec.spec import AbstractFileSystem


class LiteralNames(AbstractFileSystem):  # type: ignore[misc]
    """A filesystem whose `cat`, `cp`, `get`, `mv`, `put` and `rm` follow rule 1.

    fsspec by itself takes every name that looks like a pattern for one.
    """

    def expand_path(
        self,
        path: str | os.PathLike[str] | list[Any],
        recursive: bool = False,
        maxdepth: int | None = None,
        assume_literal: bool = False,
        withdirs: bool = True,
        **options: Any,
    ) -> list[str]:
        """The names that a path, or a list of them, stands for. `recursive` adds all that lies
        below, and without `withdirs` only files are found."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        deeper = None if maxdepth is None else maxdepth - 1
        found: set[str] = set()
        for name in [path] if isinstance(path, (str, os.PathLike)) else path:
            name = self._strip_protocol(name)
            if not assume_literal and glob.has_magic(name) and not self.exists(name):
                matches = self.glob(name, maxdepth=maxdepth, detail=True, **options)
                found.update(match for match, entry in matches.items() if withdirs or entry["type"] == "file")
                if recursive and deeper != 0:
                    for match in matches:
                        found.update(self.find(match, maxdepth=deeper, withdirs=withdirs))
                continue
            if recursive:
                found.update(self.find(name, maxdepth=maxdepth, withdirs=withdirs))
            if name not in found and (not recursive or (self.exists(name) if withdirs else self.isfile(name))):
                found.add(name)
        if not found:
            raise FileNotFoundError(errno.ENOENT, "no file and no directory of that name in the cluster", str(path))
        return sorted(found)

    def put(
        self,
        lpath: str | os.PathLike[str] | list[Any],
        rpath: str | list[str],
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        """Store local files. If `rpath` ends with "/" or is a directory, they go into it."""
        disk = LocalFileSystem()
        if isinstance(rpath, str):
            if isinstance(lpath, list):
                lpath = [glob.escape(one) if _is_literal(disk, one) else one for one in map(os.fspath, lpath)]
            elif _is_literal(disk, lpath):
                lpath, rpath = _pairs(disk, lpath, self, rpath, recursive, maxdepth)
        super().put(lpath, rpath, recursive=recursive, callback=callback, maxdepth=maxdepth, **options)

    def get(
        self,
        rpath: str | list[str],
        lpath: str | os.PathLike[str] | list[Any],
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        """Fetch files. If `lpath` ends with "/" or is a directory, they go into it."""
        if isinstance(lpath, (str, os.PathLike)) and isinstance(rpath, str) and _is_literal(self, rpath):
            rpath, lpath = _pairs(self, rpath, LocalFileSystem(), lpath, recursive, maxdepth)
        super().get(rpath, lpath, recursive=recursive, callback=callback, maxdepth=maxdepth, **options)

    def copy(
        self,
        path1: str | list[str],
        path2: str | list[str],
        recursive: bool = False,
        maxdepth: int | None = None,
        on_error: str | None = None,
        **options: Any,
    ) -> None:
        """Copy within the cluster. If `path2` ends with "/" or is a directory, the files go into
        it."""
        if isinstance(path1, str) and isinstance(path2, str) and _is_literal(self, path1):
            path1, path2 = _pairs(self, path1, self, path2, recursive, maxdepth)
        super().copy(path1, path2, recursive=recursive, maxdepth=maxdepth, on_error=on_error, **options)


def _is_literal(filesystem: AbstractFileSystem, name: str | os.PathLike[str]) -> bool:
    """Whether the name looks like a pattern, but something exists by that very name."""
    return glob.has_magic(os.fspath(name)) and bool(filesystem.exists(os.fspath(name)))


def _pairs(
    source: AbstractFileSystem,
    name: str | os.PathLike[str],
    target: AbstractFileSystem,
    place: str | os.PathLike[str],
    recursive: bool,
    maxdepth: int | None,
) -> tuple[list[str], list[str]]:
    """The files to copy, and the target of each.

    The files are `name` itself, or with `recursive` those below it. The targets are those that
    fsspec would choose if the name did not look like a pattern.
    """
    given, root = source._strip_protocol(os.fspath(name)), os.fspath(place)
    files = [given] if source.isfile(given) else source.find(given, maxdepth=maxdepth) if recursive else []
    if outside := next((file for file in files if ".." in file.split("/")), None):
        raise OSError(errno.EINVAL, "the listing names a file outside the directory", outside)
    if (root.endswith("/") or target.isdir(root)) and not os.fspath(name).endswith("/"):
        root = f"{root.rstrip('/')}/{given.rpartition('/')[2]}"
    return files, [root.rstrip("/") + file[len(given) :] for file in files]
