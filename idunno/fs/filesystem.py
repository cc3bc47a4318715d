# `idunno://`, the file store for libraries that use fsspec (pandas, numpy,
# pyarrow, dask).
#
# Rule 1: an instance holds only its arguments. fsspec caches and pickles it by them, and it is safe
#         in threads and after a fork.
# Rule 2: nothing is cached: every result is the cluster's current state. Only an open file stays at
#         its version.
# Rule 3: an unknown option is a TypeError. If a mistyped option were ignored, the caller would get
#         another version, or another cluster, than it meant.
# Rule 4: a file is reported as missing only when the cluster has said so, never because the cluster
#         did not respond.
from __future__ import annotations

import errno
import hashlib
import os
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import IO, Any

from fsspec.callbacks import DEFAULT_CALLBACK, Callback
from fsspec.compression import compr
from fsspec.core import get_compression

from idunno.base.disk import Buffer
from idunno.base.errors import IdunnoError, NotFound
from idunno.base.ids import check_file_name
from idunno.client.connection.base import REQUEST_S, TRANSFER_S
from idunno.client.files.transfer import Progress, several
from idunno.coordinator.state_machine.schema.records import BLOCK_BYTES_MAX
from idunno.fs.cache_files import put_for_cache
from idunno.fs.connection import Connection, connection
from idunno.fs.errors import ConflictError, os_error
from idunno.fs.files import CompressedFile, ReadFile, TextFile, WriteFile
from idunno.fs.listing import Info, below, directory_entry, file_entry, hidden, lookup
from idunno.fs.patterns import LiteralNames
from idunno.fs.streams import Reader
from idunno.sdfs.client.file_client import FileClient, source_of
from idunno.sdfs.core.api import FileInfo


class IdunnoFileSystem(LiteralNames):
    """The files of a cluster. See `idunno docs files`.

    `where`: the cluster, as the commands take it (see `idunno docs command-line`); by default
    $IDUNNO_CLUSTER, then the local one.

    `timeout_s`: for every call; by default 30 s for a metadata request and an hour for a file's
    content.

    fsspec gives the other arguments to all filesystems. Here they change nothing, because nothing
    is cached.
    """

    protocol = "idunno"
    root_marker = ""

    def __init__(
        self,
        where: str | None = None,
        timeout_s: float | None = None,
        *,
        use_listings_cache: bool = False,
        listings_expiry_time: float | None = None,
        max_paths: int | None = None,
        asynchronous: bool = False,
        loop: Any = None,
    ) -> None:
        super().__init__()
        self.where = os.fspath(where) if where is not None else None
        self.timeout_s = timeout_s
        self.request_s = timeout_s if timeout_s is not None else REQUEST_S
        self.transfer_s = timeout_s if timeout_s is not None else TRANSFER_S

    def connection(self) -> Connection:
        """Raises OSError when the cluster cannot be reached."""
        return connection(self.where, self.timeout_s)

    @property
    def fsid(self) -> str:
        found = self.connection()
        return f"idunno_{found.run('', found.cluster.status()).cluster}"

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        stripped = super()._strip_protocol(path)
        # fsspec strips a list name by name
        return stripped.lstrip("/") if isinstance(stripped, str) else stripped

    # -- listing -----------------------------------------------------------------------------------

    def info(self, path: str, version: int | None = None, *, refresh: bool = True) -> Info:
        """The entry of a directory or of a file's version, by default the current one.

        Raises FileNotFoundError. Nothing is cached, so `refresh` is ignored.
        """
        path = self._strip_protocol(path)
        if version is not None:
            return file_entry(path, self._stat(path, version))
        found = self._call(path, partial(lookup, path=path))
        if found is None:
            raise FileNotFoundError(errno.ENOENT, "no file and no directory of that name in the cluster", path)
        return found

    def exists(self, path: str, **options: Any) -> bool:
        return self._type(path, **options) is not None

    def isfile(self, path: str) -> bool:
        return self._type(path) == "file"

    def isdir(self, path: str) -> bool:
        return self._type(path) == "directory"

    def _type(self, path: str, **options: Any) -> str | None:
        try:
            return str(self.info(path, **options)["type"])
        except FileNotFoundError:
            return None

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        path = self._strip_protocol(path)
        entries = self._below(path, 1)
        if not entries and path:
            entries = {path: self.info(path)}
        return list(entries.values()) if detail else list(entries)

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **_: Any
    ) -> Any:
        """The names of all files below `path`, sorted. With `detail`, a dict from name to entry."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        path = self._strip_protocol(path)
        entries = self._below(path, maxdepth)
        if entries and path and withdirs:
            entries = {path: directory_entry(path), **entries}
        elif not entries and self.isfile(path):
            entries = {path: self.info(path)}
        if not withdirs:
            entries = {name: entry for name, entry in entries.items() if entry["type"] == "file"}
        return entries if detail else list(entries)

    def du(
        self, path: str, total: bool = True, maxdepth: int | None = None, withdirs: bool = False, **_: Any
    ) -> int | dict[str, int]:
        """The size of the current versions in bytes, counting one copy of each."""
        found: dict[str, Info] = self.find(path, maxdepth=maxdepth, withdirs=withdirs, detail=True)
        sizes = {name: int(entry["size"]) for name, entry in found.items()}
        return sum(sizes.values()) if total else sizes

    def versions(self, path: str) -> list[Info]:
        """A file's versions, newest first, at most the last 1,000. Raises FileNotFoundError."""
        path = self._visible(path)
        rows = self._call(path, lambda files: files.versions(path))
        return [file_entry(path, row) for row in rows]

    def created(self, path: str) -> datetime:
        """When the current version was stored; a version never changes."""
        return datetime.fromtimestamp(self._file(path)["created"], UTC)

    modified = created

    def ukey(self, path: str) -> str:
        entry = self._file(path)
        return hashlib.sha256(f"{entry['name']}\n{entry['version']}\n{entry['created']}".encode()).hexdigest()

    def checksum(self, path: str) -> int:
        """A number for the current version. It stays the same until a new version is stored."""
        return int(self.ukey(path), 16)

    # -- reading -----------------------------------------------------------------------------------

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: dict[str, Any] | None = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        """Open a file as fsspec does. `version=N` opens an old version for reading."""
        text = {key: options.pop(key) for key in ("encoding", "errors", "newline") if key in options}
        binary = mode if "b" in mode else mode.replace("t", "") + "b"
        file = super().open(path, binary, block_size=block_size, cache_options=cache_options, **options)
        if (kind := get_compression(path, compression)) is not None:
            compressed = compr[kind](file, mode=binary[0])
            file = CompressedFile(compressed, file) if isinstance(file, WriteFile) else compressed
        return file if "b" in mode else TextFile(file, **text)

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        *,
        cache_type: str = "none",
        version: int | None = None,
        size: int | None = None,
        default_cache: str | None = None,
    ) -> ReadFile | WriteFile:
        """`size` (from fsspec, for pickled files) and `default_cache` (from dask) change
        nothing."""
        block_size = block_size or BLOCK_BYTES_MAX
        if mode == "rb":
            info = self._stat(path, version)
            return ReadFile(self, info, block_size=block_size, cache_type=cache_type, cache_options=cache_options)
        if "+" in mode:
            raise ValueError(
                f"{path}: files cannot be changed in place, as {mode} would: change a local copy, then `fs.put` it"
            )
        if mode not in ("wb", "ab", "xb") or version is not None:
            raise ValueError(f"{path}: modes are rb (any version), wb, ab and xb (the next version), not {mode}")
        self._new_name(path)
        before: FileInfo | None = None
        if mode == "ab":
            with suppress(FileNotFoundError):
                before = self._stat(path)
        elif mode == "xb" and self.isfile(path):
            raise FileExistsError(errno.EEXIST, "this file exists already", path)
        if_version = None if mode == "wb" else before.version if before is not None else 0
        return WriteFile(
            self, path, mode, if_version=if_version, before=before, block_size=block_size, autocommit=autocommit
        )

    def cat_file(
        self, path: str, start: int | None = None, end: int | None = None, version: int | None = None
    ) -> bytes:
        """Bytes [start, end) of a file. Negative positions count from its end."""
        path = self._strip_protocol(path)
        info = self._stat(path, version)
        first, last, _step = slice(start, end).indices(info.size)
        if first >= last:
            return b""
        found = self._call(path, lambda files: files.read(info, first, last - first, timeout_s=self.transfer_s))
        return bytes(found)

    def get_file(
        self,
        rpath: str,
        lpath: str | os.PathLike[str] | IO[bytes] | None = None,
        callback: Callback = DEFAULT_CALLBACK,
        outfile: IO[bytes] | None = None,
        version: int | None = None,
    ) -> None:
        """Fetch into a local file, which is written atomically, or into an open file."""
        rpath, found = self._visible(rpath), self.connection()
        open_file = outfile if outfile is not None or isinstance(lpath, (str, os.PathLike)) else lpath
        if open_file is not None:
            found.run(rpath, found.cluster.get(rpath, open_file, version=version, progress=_progress(callback)))
            return
        assert isinstance(lpath, (str, os.PathLike)), "neither a path nor a file to write to"
        target = Path(lpath)
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            found.run(rpath, found.cluster.get(rpath, target, version=version, progress=_progress(callback)))
        except FileNotFoundError:
            if version is not None or not self.isdir(rpath):
                raise
            target.mkdir(exist_ok=True)  # fsspec fetches its files one by one

    # -- writing -----------------------------------------------------------------------------------

    def pipe_file(self, path: str, value: Buffer, mode: str = "overwrite", **_: Any) -> None:
        """Store `value` as a file's next version.

        With mode "create", raises FileExistsError when the file exists, even if another writer has
        just made it.
        """
        path = self._new_name(path)
        create = mode == "create"
        if self._intrans:
            with self.open(path, "xb" if create else "wb") as file:
                file.write(value)
            return
        view = memoryview(value).cast("B")
        self._call(
            path,
            lambda files: files.put(
                source_of(view), path, size=len(view), if_version=0 if create else None, timeout_s=self.transfer_s
            ),
            create=create,
        )

    def put_file(
        self,
        lpath: str | os.PathLike[str],
        rpath: str,
        callback: Callback = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        **options: Any,
    ) -> None:
        if os.path.isdir(lpath):
            return  # a directory comes with its files
        rpath = self._new_name(rpath)
        put = partial(self._put_local, lpath, rpath, callback, options)
        if not put_for_cache(os.fspath(lpath), rpath, put):
            put(mode == "create")

    def _put_local(
        self, lpath: str | os.PathLike[str], rpath: str, callback: Callback, options: dict[str, Any], create: bool
    ) -> None:
        if self._intrans:
            # fsspec's own `put_file` would write over a file that is created before the commit.
            with open(lpath, "rb") as source, self.open(rpath, "xb" if create else "wb", **options) as file:
                callback.set_size(os.fstat(source.fileno()).st_size)
                while piece := source.read(BLOCK_BYTES_MAX):
                    callback.relative_update(file.write(piece))
            return
        found = self.connection()
        put = found.cluster.put(lpath, rpath, if_version=0 if create else None, progress=_progress(callback))
        found.run(rpath, put, create=create)

    def cp_file(
        self,
        path1: str,
        path2: str,
        version: int | None = None,
        *,
        planned: list[tuple[str, str]] | None = None,
    ) -> None:
        """Copy one version, the current one by default, as the next version of `path2`.

        With `planned` nothing is copied. The names of the file and of its copy are added to that
        list, for `mv`.
        """
        path1, path2 = self._strip_protocol(path1), self._strip_protocol(path2)
        if planned is not None:
            if self.info(path1)["type"] == "file":  # a directory comes with its files
                planned.append((path1, self._new_name(path2)))
            return
        try:
            info = self._stat(path1, version)
        except IsADirectoryError:
            return  # it comes with its files
        self._copy(info, self._new_name(path2))

    def _copy(self, info: FileInfo, path: str) -> None:
        async def copy(files: FileClient) -> None:
            reader = Reader(files, info, self.transfer_s)
            try:
                await files.put(reader.source(), path, size=info.size, timeout_s=self.transfer_s)
            finally:
                reader.drop()

        self._call(path, copy)

    def mv(
        self,
        path1: str | list[str],
        path2: str | list[str],
        recursive: bool = False,
        maxdepth: int | None = None,
        **_: Any,
    ) -> None:
        """Copy all files, then delete each one that still has the version that was copied.

        Names are as in `copy`. After an error while copying, nothing is deleted. A file that got a
        new version meanwhile stays where it is, and ConflictError says so. A file that was not
        listed, because it came later or is deeper than `maxdepth`, stays too.
        """
        planned: list[tuple[str, str]] = []
        self.copy(path1, path2, recursive=recursive, maxdepth=maxdepth, on_error="raise", planned=planned)
        if not planned and not recursive:
            raise IsADirectoryError(errno.EISDIR, "there are only directories: give recursive=True", str(path1))
        self._check_move(path1, path2, planned)
        planned = [(source, target) for source, target in planned if source != target]
        copied: dict[str, int] = {}
        for source, target in planned:
            info = self._stat(source)
            self._copy(info, target)
            copied[source] = info.version
        if changed := self._call(", ".join(list(copied)[:3]), partial(_delete_all, versions=copied)):
            raise ConflictError(
                errno.ESTALE,
                f"{len(changed)} of the files copied were stored again meanwhile, and were kept",
                min(changed),
            )

    def _check_move(self, path1: str | list[str], path2: str | list[str], planned: list[tuple[str, str]]) -> None:
        """Raises OSError (EINVAL) if the move would write over what it moves."""
        sources = {source for source, target in planned if source != target}
        both = next((target for _, target in planned if target in sources), None)
        if both is None and not isinstance(path2, list):
            place = self._strip_protocol(path2)
            roots = self._strip_protocol(path1 if isinstance(path1, list) else [path1])
            is_below = any(place.startswith(f"{root}/") for root in roots)
            if is_below and any(source.startswith(f"{place}/") for source, _ in planned):
                both = place
        if both is not None:
            raise OSError(errno.EINVAL, "this would be moved and written over at once: move it first", both)
        source_of_target: dict[str, str] = {}
        for source, target in planned:
            if (other := source_of_target.setdefault(target, source)) != source:
                raise OSError(errno.EINVAL, f"both {other} and {source} would get this name: rename one", target)

    def touch(self, path: str, truncate: bool = True, **_: Any) -> None:
        """Store an empty new version; with truncate=False only when there is no such file."""
        try:
            self.pipe_file(path, b"", mode="overwrite" if truncate else "create")
        except FileExistsError:
            assert not truncate, "nothing was to be created"

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        """Store nothing, because a directory appears with its first file.

        Raises FileExistsError when there is a file or directory of that name.
        """
        if self.exists(path):
            raise FileExistsError(errno.EEXIST, "this file or directory exists already", path)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        if not exist_ok:
            self.mkdir(path)

    def rmdir(self, path: str) -> None:
        """Delete nothing: an empty directory does not exist. Raises OSError when it has files."""
        path = self._strip_protocol(path)
        kind = self._type(path)
        if kind == "file":
            raise NotADirectoryError(errno.ENOTDIR, "this is a file: use rm", path)
        if kind == "directory" and path:
            raise OSError(errno.ENOTEMPTY, "the directory has files: use rm with recursive=True", path)

    def rm_file(self, path: str) -> None:
        """Delete all versions of a file."""
        path = self._visible(path)
        try:
            self._call(path, lambda files: files.delete(path))
        except FileNotFoundError:
            if self.isdir(path):
                raise IsADirectoryError(errno.EISDIR, "this is a directory: give recursive=True", path) from None
            raise

    def rm(self, path: str | list[str], recursive: bool = False, maxdepth: int | None = None) -> None:
        """Delete all versions of files, and with `recursive` of all files below them."""
        chosen = self.expand_path(path)
        if not recursive:
            for one in chosen:
                self.rm_file(one)
            return
        names: dict[str, None] = {}
        for one in chosen:
            names.update(dict.fromkeys(self.find(one, maxdepth=maxdepth)))
            if one not in names and self.info(one)["type"] == "file":
                names[one] = None
        self._call(", ".join(chosen[:3]), partial(_delete_all, versions=names))

    # ----------------------------------------------------------------------------------------------

    def _call[T](self, path: str, work: Callable[[FileClient], Coroutine[Any, Any, T]], *, create: bool = False) -> T:
        found = self.connection()
        return found.run(path, work(found.cluster.file_client.within(self.request_s)), create=create)

    def _below(self, path: str, depth: int | None) -> dict[str, Info]:
        return self._call(path, partial(below, path=path, depth=depth))

    def _stat(self, path: str, version: int | None = None) -> FileInfo:
        """Raises FileNotFoundError, IsADirectoryError."""
        path = self._visible(path)
        try:
            return self._call(path, lambda files: files.stat(path, version=version))
        except FileNotFoundError:
            if self.isdir(path):
                raise IsADirectoryError(errno.EISDIR, "this is a directory", path) from None
            raise

    def _file(self, path: str) -> Info:
        """Raises FileNotFoundError, IsADirectoryError."""
        entry = self.info(path)
        if entry["type"] != "file":
            raise IsADirectoryError(errno.EISDIR, "this is a directory: it has no version", path)
        return entry

    def _visible(self, path: str) -> str:
        visible: str = self._strip_protocol(path)
        if hidden(visible):
            raise FileNotFoundError(errno.ENOENT, "files below .idunno/ are reserved for the system", visible)
        return visible

    def _new_name(self, path: str) -> str:
        """Raises OSError (EINVAL) for an invalid file name."""
        path = self._strip_protocol(path)
        try:
            return check_file_name(path)
        except IdunnoError as error:
            raise os_error(error, path) from error


async def _delete_all(files: FileClient, versions: Mapping[str, int | None]) -> list[str]:
    """Delete each file that still has its version; None means any. Returns the other files."""
    changed = []

    async def delete(name: str, version: int | None) -> None:
        with suppress(NotFound):  # another client has just deleted it
            if version is None or (await files.stat(name)).version == version:
                await files.delete(name)
            else:
                changed.append(name)

    await several((0, partial(delete, name, version)) for name, version in versions.items())
    return changed


def _progress(callback: Callback) -> Progress:
    def on_progress(done: int, total: int) -> None:
        if callback.size is None:
            callback.set_size(total)
        callback.absolute_update(done)

    return on_progress
