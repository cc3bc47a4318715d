"""What a container uses. Its supervisor writes that into a memory file, for node and runner."""

from __future__ import annotations

import os
import struct
from typing import Final, NamedTuple

from idunno.base.memory_files import memory_file

_SUMS: Final = struct.Struct("dqqqqqq")
_NUMBER: Final = struct.Struct("q")
_CHANGED_AT, _LAYER_AT, _OTHER_AT, _ASKED_AT, _ANSWERED_AT = (_SUMS.size + at * _NUMBER.size for at in range(5))
"""The last two number the node's last request for a measurement, and the last answered one."""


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
        """Its `stored_bytes` are without those of the layer, which `read` adds."""
        os.pwrite(self.descriptor, _SUMS.pack(*usage), 0)

    def read(self) -> Usage:
        usage, other_bytes = Usage(*_SUMS.unpack(self._read(_SUMS.size, 0))), self.other_bytes()
        layer_bytes = self._number(_LAYER_AT) if other_bytes is None else other_bytes
        return usage._replace(stored_bytes=usage.stored_bytes + layer_bytes)

    def write_layer(self, size: int, changed_ns: int) -> None:
        """What the supervisor has measured."""
        self._write_number(size, _LAYER_AT)
        self._write_number(changed_ns, _CHANGED_AT)

    def changed_ns(self) -> int:
        """When a file or folder that may have data has last changed."""
        return self._number(_CHANGED_AT)

    def write_other_bytes(self, size: int) -> None:
        """The node measures the layer from now on. This is the size of what is not kept."""
        self._write_number(size + 1, _OTHER_AT)

    def other_bytes(self) -> int | None:
        """None: the node does not measure the layer."""
        return number - 1 if (number := self._number(_OTHER_AT)) else None

    def ask_for_changes(self) -> int:
        """Returns the number that `answered` reaches when they have been listed again."""
        number = self.asked() + 1
        self._write_number(number, _ASKED_AT)
        return number

    def asked(self) -> int:
        return self._number(_ASKED_AT)

    def write_answered(self, number: int) -> None:
        self._write_number(number, _ANSWERED_AT)

    def answered(self) -> int:
        return self._number(_ANSWERED_AT)

    @property
    def is_closed(self) -> bool:
        return self.descriptor < 0

    def close(self) -> None:
        descriptor, self.descriptor = self.descriptor, -1
        os.close(descriptor)

    def _write_number(self, number: int, offset: int) -> None:
        if not self.is_closed:
            os.pwrite(self.descriptor, _NUMBER.pack(number), offset)

    def _number(self, offset: int) -> int:
        return int(_NUMBER.unpack(self._read(_NUMBER.size, offset))[0])

    def _read(self, size: int, offset: int) -> bytes:
        content = os.pread(self.descriptor, size, offset) if self.descriptor >= 0 else b""
        return content.ljust(size, b"\0")
