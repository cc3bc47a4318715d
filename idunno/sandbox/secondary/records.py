"""The changes that a stream carries. A record is a HEADER, a name, and data.

Names are bytes, relative to the volume's FILES, and their parents exist. The receiver trusts none.
"""

from __future__ import annotations

import os
import stat
import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from idunno.base.errors import Corrupt
from idunno.sandbox.volumes.owners import in_container

FOLDER: Final = 1
"""Data: a status. An existing folder keeps its entries, and anything else is replaced."""
FILE: Final = 2
"""Data: a status. An empty file replaces whatever has the name."""
SYMLINK: Final = 3
"""Data: a status, then the target. It replaces whatever has the name."""
HARD_LINK: Final = 4
"""Data: an existing name. It replaces whatever has the new name."""
WRITE: Final = 5
"""Number: the offset. This and RESIZE set the modification time, so a STATUS comes after them."""
RESIZE: Final = 6
"""Number: the size."""
STATUS: Final = 7
"""Data: a status. Only here and for FOLDER, the name may be empty, for the top folder."""
REMOVE: Final = 8
"""Also a whole tree. The name may be missing."""
RENAME: Final = 9
"""Data: the old name. It replaces whatever has the new name. If both are links to one file, the
old name is gone too."""

HEADER: Final = struct.Struct("<BHIq")
"""The operation, the lengths of the name and the data, and a number."""
NAME_BYTES_MAX: Final = 4_095
DATA_BYTES_MAX: Final = 1024 * 1024
RECORD_BYTES_MAX: Final = HEADER.size + NAME_BYTES_MAX + DATA_BYTES_MAX

_STATUS: Final = struct.Struct("<HqqqI")
"""A time has seconds and nanoseconds, since an app can set one that exceeds 64 bits."""
STATUS_BYTES: Final = _STATUS.size

type Record = tuple[int, bytes, int, memoryview]
"""The operation, name, number and data."""


class Status(NamedTuple):
    mode: int  # only the permissions
    user: int  # both as in `owners.in_container`
    group: int
    modified_ns: int


def packed_status(status: os.stat_result, root_id: int | None) -> bytes:
    user, group = in_container(status.st_uid, root_id), in_container(status.st_gid, root_id)
    return _STATUS.pack(stat.S_IMODE(status.st_mode), user, group, *divmod(status.st_mtime_ns, 10**9))


def unpacked_status(data: memoryview) -> Status:
    """Raises Corrupt."""
    if len(data) != STATUS_BYTES:
        raise Corrupt("a status has the wrong length")
    mode, user, group, seconds, nanoseconds = _STATUS.unpack(data)
    if mode > 0o7777 or nanoseconds >= 10**9 or max(user, group) >= 2**31:
        raise Corrupt("a status is out of range")
    return Status(mode, user, group, seconds * 10**9 + nanoseconds)


def parsed(batch: memoryview) -> Iterator[Record]:
    """Raises Corrupt."""
    at, size = 0, len(batch)
    while at < size:
        name_at = at + HEADER.size
        if name_at > size:
            raise Corrupt("a record is incomplete")
        operation, name_bytes, data_bytes, number = HEADER.unpack_from(batch, at)
        data_at = name_at + name_bytes
        at = data_at + data_bytes
        if at > size or name_bytes > NAME_BYTES_MAX or data_bytes > DATA_BYTES_MAX or number < 0:
            raise Corrupt("a record is incomplete or out of range")
        yield operation, bytes(batch[name_at:data_at]), number, batch[data_at:at]
