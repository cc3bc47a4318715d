"""The FUSE device: requests come from it one at a time, and replies go to it in any order."""

from __future__ import annotations

import errno
import io
import os
import threading
from struct import Struct
from typing import Any, Final

from idunno.sandbox.fuse.mounting import DATA_BYTES_MAX
from idunno.sandbox.fuse.protocol import CALLER, IN_HEADER, OUT_HEADER

type Body = bytes | memoryview

_BODY: Final = IN_HEADER.size
ENDED: Final = (errno.ENODEV, errno.ECONNABORTED)
"""How the device fails after the unmounting."""


class Channel:
    """It holds the current request, until the next `receive`."""

    def __init__(self, device: int) -> None:
        os.set_blocking(device, False)
        self.device = device
        self.number = 0
        self._file = io.FileIO(device, "r+")
        self._buffer = memoryview(bytearray(DATA_BYTES_MAX + 4096))
        self._length = 0
        self._closing = threading.Lock()

    @property
    def is_closed(self) -> bool:
        return self._file.closed

    def receive(self) -> tuple[int, int] | None:
        """The next request and its node, if one waits."""
        if not (length := self._file.readinto(self._buffer)):
            return None
        self._length = length
        request, self.number, node_id = IN_HEADER.unpack_from(self._buffer)
        return request, node_id

    def caller(self) -> tuple[int, int, int]:
        """Its user, group and thread."""
        return CALLER.unpack_from(self._buffer)

    def fields(self, layout: Struct) -> tuple[Any, ...]:
        return layout.unpack_from(self._buffer, _BODY)

    def data(self, after: Struct | None = None) -> memoryview:
        return self._buffer[_BODY + (after.size if after else 0) : self._length]

    def names(self, after: Struct | None = None) -> list[str]:
        return os.fsdecode(bytes(self.data(after))).split("\0")[:-1]

    def reply_later(self, number: int, body: Body = b"", code: int = 0) -> None:
        """As `send`, from any thread, and even after `close`."""
        with self._closing:
            if not self.is_closed:
                send(self.device, number, body, code)

    def close(self) -> None:
        with self._closing:
            self._file.close()


def send(device: int, number: int, body: Body = b"", code: int = 0) -> None:
    """`code`: a negative errno, or with the number 0, that of a notification."""
    try:
        os.writev(device, (OUT_HEADER.pack(OUT_HEADER.size + len(body), code, number), body))
    except OSError as error:
        # ENOENT: the mount has ended, or the kernel has already forgotten what we tell about.
        if error.errno != errno.ENOENT and error.errno not in ENDED:
            raise


def refusal(code: int) -> OSError:
    """What a handler raises to fail the caller's system call."""
    return OSError(code, os.strerror(code))


def code_of(error: OSError) -> int:
    return -(error.errno or errno.EIO)
