# Moves files between the user's machine and SDFS.
#
# Rule 1: memory is bounded. Content of any size passes through in pieces; of a folder's small
#         files, several are transferred at once.
# Rule 2: names that come back from the cluster are checked again before they become local paths.
from __future__ import annotations

import io
import os
from contextlib import nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import IO, Final

from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.base.ids import check_file_name
from idunno.client.connection.base import TRANSFER_S, Base, Deadline, new_request
from idunno.client.files.local_files import open_file, replacing_aside, target_path
from idunno.client.files.sources import Content, binary_file, local_path, writable_file
from idunno.client.files.transfer import LineEnds, Progress, Tally, sink_into, sink_of, source_of
from idunno.sdfs.client.download import Sink
from idunno.sdfs.client.file_calls import FileCalls
from idunno.sdfs.client.retry import Asker
from idunno.sdfs.core.api import STAT, FileInfo, PutResponse, RetainRow, Stat

DISCARD_S: Final = 5.0
"""The timeout for deleting the file of a failed request. The request's error is delayed
meanwhile."""


class Files(Base, FileCalls):
    def _asker(self, what: str) -> Asker:
        return self._file_client.within(self._deadline().left_s())._asker(what)

    async def put(
        self,
        source: Content,
        name: str,
        *,
        write_quorum: int | None = None,
        if_version: int | None = None,
        progress: Progress | None = None,
    ) -> PutResponse:
        """Store a file as the next version of `name`.

        `source` is a local path, bytes, or a file that is open in binary mode. With `if_version` it
        is stored only if that is the current version (0: there is none yet), else Conflict is
        raised. `write_quorum` is the number of synced copies to wait for. `progress(done, total)`
        is called with byte counts. Raises OSError if the file cannot be read.

        >>> await cluster.put("cats.zip", "images/cats.zip")
        >>> await cluster.put(b"hello", "greeting.txt", if_version=0)
        """
        check_file_name(name)
        deadline = self._deadline(TRANSFER_S)
        given = local_path(source) if isinstance(source, (str, os.PathLike)) else nullcontext(binary_file(source))
        with given as file:
            return await put_file(
                self, file, name, write_quorum=write_quorum, if_version=if_version, deadline=deadline, progress=progress
            )

    async def get(
        self,
        name: str,
        target: str | os.PathLike[str] | IO[bytes],
        *,
        version: int | None = None,
        as_of_ms: int | None = None,
        progress: Progress | None = None,
    ) -> FileInfo:
        """Fetch a file, by default its current version.

        `version` selects another version, and `as_of_ms` the one that was current at that time (ms
        since 1970). `target` is a local path, or a file that is open in binary mode. A local file
        is written atomically. Raises NotFound, Corrupt, Unavailable (no node that is up has a
        copy), OSError.

        >>> await cluster.get("images/cats.zip", "cats.zip")
        >>> await cluster.get("greeting.txt", io.BytesIO(), version=1)
        """
        deadline = self._deadline(TRANSFER_S)
        get = partial(get_file, self, name, version=version, as_of_ms=as_of_ms, deadline=deadline, progress=progress)
        if not isinstance(target, (str, os.PathLike)):
            return await get(sink_of(writable_file(target)))
        async with replacing_aside(target_path(name, target)) as file:
            return await get(sink_into(file))

    async def get_versions(
        self, name: str, count: int, target: str | os.PathLike[str] | IO[bytes], *, progress: Progress | None = None
    ) -> list[FileInfo]:
        """Fetch the last `count` versions into one file, the newest first.

        Each is preceded by a line `=== NAME version V ===`. `target` is as in `get`.

        >>> await cluster.get_versions("greeting.txt", 3, "greetings.txt")
        """
        if count < 1:
            raise InvalidArgument(f"{count} versions of {name}: ask for at least 1")
        deadline = self._deadline(TRANSFER_S)
        found = (await self._call(STAT, Stat(name, last=count), deadline)).versions
        tally = Tally(progress, sum(info.size for info in found))
        if isinstance(target, (str, os.PathLike)):
            async with replacing_aside(target_path(name, target)) as file:
                await self._write_versions(found, file, deadline, tally)
        else:
            await self._write_versions(found, writable_file(target), deadline, tally)
        return found

    async def _write_versions(self, found: list[FileInfo], file: IO[bytes], deadline: Deadline, tally: Tally) -> None:
        ends = LineEnds(file)
        for info in found:
            ends.end_line()  # the header gets a line of its own, even if the version before did not end its last line
            ends.write(f"=== {info.name} version {info.version} ===\n".encode())
            await get_file(
                self, info.name, sink_of(ends), version=info.version, deadline=deadline, progress=tally.part()
            )

    async def retain(
        self, prefix: str, *, versions: int = 0, age_s: float = 0.0, show: bool = False
    ) -> list[RetainRow]:
        """Set the retention rule for the files below `prefix`, and return the rules in effect.

        It keeps the last `versions` versions, and those replaced less than `age_s` seconds ago.
        Zero means no limit. With `show`, nothing is changed.

        >>> await cluster.retain("logs/", versions=10, age_s=7 * 86_400)
        """
        age_ms = round(age_s * 1000)
        return await self._file_client.retain(
            prefix, versions=versions, age_ms=age_ms, show=show, timeout_s=self._deadline().left_s()
        )


async def put_file(
    client: Base,
    file: Path | IO[bytes],
    name: str,
    *,
    deadline: Deadline,
    write_quorum: int | None = None,
    if_version: int | None = None,
    system: bool = False,
    progress: Progress | None = None,
) -> PutResponse:
    with open_file(file) if isinstance(file, Path) else nullcontext(file) as opened:
        source, size = source_of(opened)
        return await client.file_client.put(
            source,
            name,
            size=size,
            write_quorum=write_quorum,
            if_version=if_version,
            progress=progress,
            timeout_s=deadline.left_s(f"put of {name}"),
            system=system,
            put=new_request(),
        )


async def get_file(
    client: Base,
    name: str,
    sink: Sink,
    *,
    deadline: Deadline,
    version: int | None = None,
    as_of_ms: int | None = None,
    progress: Progress | None = None,
) -> FileInfo:
    timeout_s = deadline.left_s(f"get of {name}")
    return await client.file_client.get(
        name, sink, version=version, as_of_ms=as_of_ms, progress=progress, timeout_s=timeout_s
    )


async def read_file(client: Base, name: str, deadline: Deadline, version: int | None = None) -> bytes:
    """The content of a file that fits in memory."""
    content = io.BytesIO()
    await get_file(client, name, sink_of(content), deadline=deadline, version=version)
    return content.getvalue()


async def discard(client: Base, name: str, error: IdunnoError | None = None) -> None:
    """Delete a file that was put for a request that `error` refused, or that was never made,
    because no user would find it.

    It stays if the request may have happened.
    """
    if error is None or not error.may_have_happened:
        with suppress(IdunnoError):  # the caller raises the refusal, which matters more
            await client.file_client.delete(name, timeout_s=DISCARD_S)
