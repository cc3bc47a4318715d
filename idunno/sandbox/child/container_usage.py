"""What a container uses. Its supervisor writes that into a memory file, for node and runner."""

from __future__ import annotations

import os
import struct
from typing import Final, NamedTuple

from idunno.base.memory_files import memory_file
from idunno.sandbox.volumes.changes import CHANGES_MAX, Change

_SUMS: Final = struct.Struct("dqqqqqq")
_CHANGE: Final = struct.Struct("q200s?201s")
_NUMBER: Final = struct.Struct("q")
_ASKED_AT: Final = _SUMS.size + CHANGES_MAX * _CHANGE.size
_ANSWERED_AT: Final = _ASKED_AT + _NUMBER.size
"""The number of the node's last request for the changes, and of the last one that they answer."""


class Usage(NamedTuple):
    """The sums over a container's processes."""

    cpu_s: float = 0.0
    memory_bytes: int = 0
    threads: int = 0
    stored_bytes: int = 0
    cached_bytes: int = 0  # in its cache directories
    cache_excess_bytes: int = 0  # what it has added since they are full
    command_bytes: int = 0  # the part of its memory that commands of `idunno exec` have


class UsageFile:
    """The memory file. It reads as zeros before the first write, and after `close`."""

    def __init__(self, descriptor: int | None = None) -> None:
        self.descriptor = memory_file("container usage") if descriptor is None else descriptor

    def write(self, usage: Usage) -> None:
        os.pwrite(self.descriptor, _SUMS.pack(*usage), 0)

    def read(self) -> Usage:
        return Usage(*_SUMS.unpack(self._read(_SUMS.size, 0)))

    def write_changes(self, changes: list[Change]) -> None:
        rows = ((one.time_ns, os.fsencode(one.path), one.is_database, os.fsencode(one.to_keep)) for one in changes)
        content = b"".join(_CHANGE.pack(*row) for row in rows)
        os.pwrite(self.descriptor, content.ljust(CHANGES_MAX * _CHANGE.size, b"\0"), _SUMS.size)

    def read_changes(self) -> list[Change]:
        """As from `most_telling`."""
        rows = _CHANGE.iter_unpack(self._read(CHANGES_MAX * _CHANGE.size, _SUMS.size))
        changes = (Change(time_ns, _text(path), flag, _text(to_keep)) for time_ns, path, flag, to_keep in rows)
        return [one for one in changes if one.time_ns]

    def ask_for_changes(self) -> int:
        """Returns the number that `answered` reaches when they have been listed again."""
        number = self.asked() + 1
        os.pwrite(self.descriptor, _NUMBER.pack(number), _ASKED_AT)
        return number

    def asked(self) -> int:
        return int(_NUMBER.unpack(self._read(_NUMBER.size, _ASKED_AT))[0])

    def write_answered(self, number: int) -> None:
        os.pwrite(self.descriptor, _NUMBER.pack(number), _ANSWERED_AT)

    def answered(self) -> int:
        return int(_NUMBER.unpack(self._read(_NUMBER.size, _ANSWERED_AT))[0])

    @property
    def is_closed(self) -> bool:
        return self.descriptor < 0

    def close(self) -> None:
        descriptor, self.descriptor = self.descriptor, -1
        os.close(descriptor)

    def _read(self, size: int, offset: int) -> bytes:
        content = os.pread(self.descriptor, size, offset) if self.descriptor >= 0 else b""
        return content.ljust(size, b"\0")


def _text(field: bytes) -> str:
    return field.rstrip(b"\0").decode(errors="replace")
