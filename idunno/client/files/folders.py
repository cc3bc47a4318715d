# Puts, gets, deletes and restores whole folders.
#
# Rule 1: many files are transferred at once, within the bounds of `several`, so that they take no
#         more memory than one large transfer.
# Rule 2: optionally, a file that fails does not stop the others. The result names it, with the
#         reason.
from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path, PurePosixPath

from idunno.base.errors import Conflict, Corrupt, IdunnoError, InvalidArgument, NotFound, PermissionDenied
from idunno.base.ids import check_file_name
from idunno.base.os_errors import reason
from idunno.client.connection.base import REQUEST_S, TRANSFER_S, Base
from idunno.client.files.files import get_file, put_file
from idunno.client.files.local_files import replacing_aside
from idunno.client.files.transfer import Progress, Tally, several, sink_into
from idunno.sdfs.core.api import DeleteResponse, FileInfo, ListRow, PutResponse, RestoreResponse


@dataclass(frozen=True, slots=True)
class FolderPut:
    """The result of `put_folder`."""

    files: list[PutResponse]
    size: int
    left_out: dict[str, str] = field(default_factory=dict)
    """The files that could not be read, or that changed meanwhile: local path and reason."""


@dataclass(frozen=True, slots=True)
class FolderGot:
    """The result of `get_folder`."""

    files: list[FileInfo]
    size: int


@dataclass(frozen=True, slots=True)
class FolderRestored:
    """The result of `restore_folder`."""

    files: list[RestoreResponse]
    refused: dict[str, IdunnoError]
    """The files that stay in the trash: name and reason."""


@dataclass(frozen=True, slots=True)
class FolderDeleted:
    """The result of `delete_folder`."""

    files: list[DeleteResponse]
    refused: dict[str, IdunnoError]
    """The files that were not deleted: name and reason."""
    added: list[str]
    """The files that were stored while the others were deleted. They stay, too."""

    def why_not_all(self, prefix: str) -> str:
        """One line that says why files are left below `prefix`; "" if there are none."""
        if self.refused:
            kept, first = len(self.refused), next(iter(self.refused.values()))
            of = f"{kept:,} of {kept + len(self.files):,} files"
            return f"{of} below {prefix} could not be deleted, the first because: {first}"
        if self.added:
            return f"{self.added[0]} was stored below {prefix} meanwhile and was kept: delete {prefix} again"
        return ""


class Folders(Base):
    async def put_folder(
        self,
        folder: str | os.PathLike[str],
        name: str,
        *,
        write_quorum: int | None = None,
        skip_unreadable: bool = False,
        progress: Progress | None = None,
    ) -> FolderPut:
        """Store every file below `folder` as `name`/its relative path.

        Empty folders are not stored, and links to folders are not followed. Anything that is not a
        readable file is refused before anything is sent. A later error ends the call, and the files
        that were stored until then stay. With `skip_unreadable`, unreadable files and those that
        change meanwhile are left out instead, and `left_out` of the result names them.

        >>> await cluster.put_folder("holiday", "images/holiday")
        """
        from idunno.client.files.local_folder import LocalFile, scan_folder

        deadline = self._deadline(TRANSFER_S)
        found = await asyncio.to_thread(scan_folder, folder, name)
        left_out = found.unreadable
        if left_out and not skip_unreadable:
            raise InvalidArgument(f"{folder} is not stored: {found.why_unreadable()}")
        tally = Tally(progress, sum(file.size for file in found.files))

        async def one(file: LocalFile) -> PutResponse | None:
            try:
                return await put_file(
                    self,
                    Path(file.path),
                    file.name,
                    write_quorum=write_quorum,
                    deadline=deadline,
                    progress=tally.part(),
                )
            except (OSError, InvalidArgument) as error:
                if not skip_unreadable or isinstance(error, PermissionDenied):  # this is the cluster's error
                    raise
                left_out[file.path] = reason(error) if isinstance(error, OSError) else str(error)
                return None

        responses = await several([(file.size, partial(one, file)) for file in found.files])
        stored = [response for response in responses if response is not None]
        return FolderPut(stored, sum(response.size for response in stored), left_out)

    async def get_folder(
        self, prefix: str, folder: str | os.PathLike[str], *, progress: Progress | None = None
    ) -> FolderGot:
        """Fetch every file below `prefix`, which ends in "/", into the local `folder`.

        >>> await cluster.get_folder("images/holiday/", "holiday")
        """
        if not prefix.endswith("/"):
            raise InvalidArgument(f"{prefix!r} names one file: end it with '/' to get everything below it")
        deadline = self._deadline(TRANSFER_S)
        rows = await self._file_client.within(deadline.left_s(f"ls {prefix}")).ls(prefix)
        if not rows:
            raise NotFound(f"there is no file below {prefix}: see `idunno ls {prefix}`")
        _check_tree([row.name for row in rows])
        tally = Tally(progress, sum(row.size for row in rows))

        async def one(row: ListRow) -> FileInfo:
            if not check_file_name(row.name, system=True).startswith(prefix):
                raise Corrupt(f"the listing of {prefix} names {row.name}, which is not below it: ask another node")
            path = Path(folder, row.name[len(prefix) :])
            path.parent.mkdir(parents=True, exist_ok=True)
            async with replacing_aside(path) as file:
                get = partial(get_file, self, row.name, sink_into(file), deadline=deadline, progress=tally.part())
                try:
                    return await get(version=row.version)
                except NotFound:  # the version has expired since the listing, so get the newest one
                    return await get()

        infos = await several([(row.size, partial(one, row)) for row in rows])
        return FolderGot(infos, sum(info.size for info in infos))

    async def delete(self, name: str) -> DeleteResponse:
        """Delete a file with all its versions, or everything below a name that ends in "/".

        For a day, `restore` and `restore_folder` can bring it back. Raises NotFound,
        PermissionDenied, and Conflict if some files of a folder stay.

        >>> await cluster.delete("greeting.txt")
        >>> await cluster.delete("images/holiday/")
        """
        if not name.endswith("/"):
            return await self._file_client.delete(name, timeout_s=self._deadline().left_s())
        done = await self.delete_folder(name)
        if why := done.why_not_all(name):
            raise Conflict(why)
        return DeleteResponse(name, sum(file.versions for file in done.files))

    async def delete_folder(self, prefix: str, *, progress: Progress | None = None) -> FolderDeleted:
        """Delete every file below `prefix`, which ends in "/", with all versions.

        If a file is refused, for example because it belongs to another user, `refused` names it.
        Any other error ends the call; a second call continues. `progress(done, total)` is called
        with numbers of files. Raises NotFound if there is no file. For a day, `restore_folder` can
        bring the files back.

        >>> await cluster.delete_folder("images/holiday/")
        """
        if not prefix.endswith("/"):
            raise InvalidArgument(f"{prefix!r} names one file: end it with '/' to delete everything below it")
        deadline = self._deadline(TRANSFER_S)
        rows = await self._file_client.within(deadline.left_s(f"ls {prefix}")).ls(prefix)
        if not rows:
            raise NotFound(f"there is no file below {prefix}: see `idunno ls`")
        deleted: list[DeleteResponse] = []
        refused: dict[str, IdunnoError] = {}
        seen = 0

        async def one(name: str) -> None:
            nonlocal seen
            timeout_s = min(REQUEST_S, deadline.left_s(f"delete of {name}"))
            try:
                deleted.append(await self._file_client.delete(name, timeout_s=timeout_s))
            except NotFound:
                pass  # another caller deleted it first
            except (Conflict, PermissionDenied) as error:
                refused[name] = error
            seen += 1
            if progress is not None:
                progress(seen, len(rows))

        await several((0, partial(one, row.name)) for row in rows)
        left = await self._file_client.within(deadline.left_s(f"ls {prefix}")).ls(prefix)
        return FolderDeleted(deleted, refused, [row.name for row in left if row.name not in refused])

    async def restore_folder(self, prefix: str, *, progress: Progress | None = None) -> FolderRestored:
        """Restore every file below `prefix`, which ends in "/", from the trash.

        A file is refused if it belongs to another user, or if its name is in use again. It stays in
        the trash, and `refused` names it. Any other error ends the call; a second call continues.
        `progress(done, total)` is called with numbers of files. Raises NotFound if the trash has
        none.

        >>> await cluster.restore_folder("images/holiday/")
        """
        if not prefix.endswith("/"):
            raise InvalidArgument(f"{prefix!r} names one file: end it with '/' to restore everything below it")
        deadline = self._deadline(TRANSFER_S)
        rows = await self._file_client.within(deadline.left_s(f"trash ls {prefix}")).trash(prefix)
        names = list(dict.fromkeys(row.name for row in rows))  # a file that was deleted twice is listed twice
        if not names:
            raise NotFound(f"the trash has nothing below {prefix}; see `idunno trash ls`")
        restored: list[RestoreResponse] = []
        refused: dict[str, IdunnoError] = {}

        async def one(name: str) -> None:
            timeout_s = min(REQUEST_S, deadline.left_s(f"restore of {name}"))
            try:
                restored.append(await self._file_client.within(timeout_s).restore(name))
            except (Conflict, NotFound, PermissionDenied) as error:
                refused[name] = error
            if progress is not None:
                progress(len(restored) + len(refused), len(names))

        await several((0, partial(one, name)) for name in names)
        return FolderRestored(restored, refused)


def _check_tree(names: Iterable[str]) -> None:
    """Raises InvalidArgument if a local folder cannot hold all of these names.

    In the store, the name of a file may also be the folder part of other names.
    """
    files = set(names)
    for name in sorted(files):
        above = next((str(path) for path in PurePosixPath(name).parents if str(path) in files), None)
        if above is not None:
            raise InvalidArgument(
                f"{above} is a file, and {name} is below it: no local folder can hold both; get them one by one, e.g. "
                f"`idunno get {above} FILE`"
            )
