# `dump`: writes the state that the nodes report into one zip file, for a
# bug report.
#
# Rule 1: each node has a folder. `manifest.json` lists which nodes responded, which did not and
#         why, and which state machine is in the file.
# Rule 2: the client does not trust nodes to send little, or to use harmless names.
from __future__ import annotations

import os
import re
import time
from typing import IO, TYPE_CHECKING, Any, Final

import msgspec

from idunno.base.errors import DecodeError, IdunnoError, Unavailable
from idunno.base.structs import AsDataclass
from idunno.base.version import VERSION
from idunno.client.admin.backups import private
from idunno.client.connection.base import Base
from idunno.coordinator.api import DUMP, Dump, Dumped, DumpPart

if TYPE_CHECKING:
    import zipfile

DUMP_S: Final = 60.0
"""The state machine takes at most 20 s, and each group of nodes that is called at once 8 s."""
BYTES_MAX: Final = 512 * 1024 * 1024
FORMAT: Final = 1
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,80}")


class DumpMade(msgspec.Struct, AsDataclass, frozen=True):
    """A report that `dump` wrote."""

    node: str  # the node that collected the parts
    nodes: list[str]
    missing: dict[str, str]
    index: int
    digest: str
    complete: bool  # whether the whole state machine is in it
    size: int


class Dumps(Base):
    async def dump(self, target: str | os.PathLike[str]) -> DumpMade:
        """Write the state of all reachable nodes to the local zip file `target`, for a bug report.

        It contains no secrets, values of variables, errors of users' code or file contents. Raises
        PermissionDenied, InvalidArgument, Unavailable, OSError.

        >>> await cluster.dump("dump.zip")
        """
        try:
            with private(target) as file:
                return await self._write_dump(file)
        except IdunnoError as error:
            if not error.may_have_happened:
                raise
            raise Unavailable(f"the dump was cut off: {error}; nothing was written, try again") from error

    async def _write_dump(self, file: IO[bytes]) -> DumpMade:
        import zipfile

        deadline = self._deadline(DUMP_S)
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
            async with self.session.open(DUMP, Dump(), timeout_s=deadline.left_s("dump")) as stream:
                await _receive(stream, archive)
                made: Dumped = await stream.response()
            manifest = {
                "format": FORMAT,
                "client": VERSION,
                "made_at": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
                **msgspec.to_builtins(made),
            }
            archive.writestr("manifest.json", msgspec.json.format(msgspec.json.encode(manifest)))
        return DumpMade(made.node, made.nodes, made.missing, made.index, made.digest, made.complete, file.tell())


async def _receive(stream: Any, archive: zipfile.ZipFile) -> None:
    """Write the parts to the archive as they come. The pieces of one file follow each other."""
    open_name, opened, total = "", None, 0
    try:
        while (item := await stream.receive()) is not None:
            try:
                part = msgspec.msgpack.decode(item.note, type=DumpPart)
            except msgspec.MsgspecError as error:
                raise DecodeError(f"{len(item.note)} bytes do not name a part of a dump: {error}") from None
            total += len(item.body)
            if not _NAME.fullmatch(part.node) or not _NAME.fullmatch(part.file) or total > BYTES_MAX:
                raise DecodeError(
                    f"{part.node[:40]!r} sent {part.file[:40]!r}, {total} bytes in all: that is not a dump"
                )
            name = f"{part.node}/{part.file}"
            if name != open_name:
                if opened is not None:
                    opened.close()
                if name in archive.NameToInfo:
                    raise DecodeError(f"{name} came twice: that is not a dump")
                open_name, opened = name, archive.open(name, "w")
            assert opened is not None
            opened.write(item.body)
    finally:
        if opened is not None:
            opened.close()
