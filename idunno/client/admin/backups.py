# `snapshot`: writes a cluster's metadata to a file.
#
# Rule 1: the file is written atomically, and no other user may read it (0600).
# Rule 2: keys are encrypted in this process. The passphrase never leaves it, and the keys never
#         reach the disk unencrypted.
# Rule 3: backup_file is imported where it is used. It imports the state machine and the
#         cryptography, which would cost every command 40 ms.
from __future__ import annotations

import asyncio
import contextlib
import os
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Final

import msgspec

from idunno.base.errors import Corrupt, DecodeError, IdunnoError, InvalidArgument, Unavailable
from idunno.base.os_errors import naming
from idunno.base.structs import AsDataclass
from idunno.client.connection.base import Base
from idunno.client.files.local_files import replacing
from idunno.coordinator.api import TAKE_BACKUP, BackupTaken, TakeBackup
from idunno.wire.calls import Item, Stream

SNAPSHOT_S: Final = 3_600.0
SILENCE_S: Final = 300.0
"""A node that sends nothing for this long has stalled. Shorter pauses are normal: it fetches small
files from other nodes, which takes up to 30 s each."""


@contextlib.contextmanager
def private(target: str | os.PathLike[str]) -> Iterator[IO[bytes]]:
    """Open a file for writing. It appears atomically, and no other user can read it.

    Raises InvalidArgument, OSError.
    """
    path = Path(target)
    if path.is_dir():
        raise InvalidArgument(f"{path} is a folder: name the file to write")
    with naming(path), replacing(path, private=True) as file:  # also names the file if closing fails after an error
        yield file


class Snapshot(msgspec.Struct, AsDataclass, frozen=True):
    """A backup that `snapshot` wrote."""

    cluster: str
    index: int
    files: int
    size: int
    keys: bool
    smalls_missing: int


class Backups(Base):
    async def snapshot(self, target: str | os.PathLike[str], *, passphrase: str | None = None) -> Snapshot:
        """Back up the cluster's metadata to the local file `target`, for `idunno restore`.

        It includes the contents of files of up to 4 KiB. With a `passphrase` it also includes the
        cluster's keys, encrypted. The cluster is not changed. Raises PermissionDenied,
        InvalidArgument, NoQuorum, OSError.

        >>> await cluster.snapshot("backup.idunno", passphrase="correct horse battery")
        """
        if passphrase is not None:
            from idunno.coordinator.backup_file import check_passphrase

            check_passphrase(passphrase)
        try:
            with private(target) as file:
                return await self._write_snapshot(file, passphrase)
        except IdunnoError as error:
            if not error.may_have_happened:
                raise
            raise Unavailable(f"the snapshot was cut off: {error}; nothing was written, try again") from error

    async def _write_snapshot(self, file: IO[bytes], passphrase: str | None) -> Snapshot:
        from idunno.coordinator import backup_file as b

        deadline = self._deadline(SNAPSHOT_S)
        writer, head, size = b.Writer(), None, 0
        keys = bytearray()
        request = TakeBackup(keys=passphrase is not None)
        async with self.session.open(TAKE_BACKUP, request, timeout_s=deadline.left_s("snapshot")) as stream:
            while (item := await _next(stream)) is not None:
                if item.note == b.HEAD:
                    head = b.decode_head(bytes(item.body), "the node's response")
                    size += file.write(writer.begin(head))
                elif item.note == b.KEYS and len(keys) + len(item.body) <= b.BYTES_MAX[b.KEYS] // 2:
                    keys += item.body
                elif item.note in (b.MACHINE, b.SMALL) and head is not None and item.body:
                    size += file.write(writer.record(item.note, bytes(item.body)))
                else:
                    raise DecodeError(
                        f"the snapshot has an item of unknown kind {item.note[:8]!r}: does the "
                        "node run a newer version?"
                    )
            taken: BackupTaken = await stream.response()
        if head is None or bool(keys) != (passphrase is not None):
            raise Corrupt("the node's response is incomplete: try again")
        if passphrase is not None:
            size += file.write(writer.record(b.KEYS, b.seal_keys(bytes(keys), passphrase, head, secrets.token_bytes)))
        size += file.write(writer.end())
        return Snapshot(taken.cluster, taken.index, taken.files, size, passphrase is not None, taken.smalls_missing)


async def _next(stream: Stream[BackupTaken]) -> Item | None:
    try:
        async with asyncio.timeout(SILENCE_S):
            return await stream.receive()
    except TimeoutError:
        raise Unavailable(f"the node sent nothing for {SILENCE_S:g} s; nothing was written, try another one") from None
