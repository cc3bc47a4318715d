"""Reassembles a layer's tar file from Podman's store, which has its unpacked files and, in the
format of the tar-split library, all other bytes.

It also runs as a program in Podman's user namespace, so it imports only the standard library:
`tar_split.py INDEX FILES` writes the layer to its standard output."""

from __future__ import annotations

import gzip
import io
import json
import os
import stat
import sys
from base64 import b64decode
from collections.abc import Iterator
from typing import Final, NamedTuple

_SEGMENT: Final = 2


class Entry(NamedTuple):
    """A range of the tar file: either the content of a file, or headers and padding."""

    size: int
    file: bytes = b""
    raw: bytes = b""


def entries(index: str | os.PathLike[str]) -> Iterator[Entry]:
    with gzip.open(index, "rt", encoding="utf-8") as lines:
        for entry in map(json.loads, lines):
            if entry["type"] == _SEGMENT:
                raw = b64decode(entry["payload"] or "")
                yield Entry(len(raw), raw=raw)
            elif entry.get("size"):
                name = b64decode(entry["name_raw"]) if "name_raw" in entry else entry["name"].encode()
                yield Entry(entry["size"], file=name)


class HeaderReader(io.BufferedIOBase):
    """The tar file with zeros in place of its files' contents. It seeks only forwards."""

    def __init__(self, index: os.PathLike[str]) -> None:
        self._entries, self._entry = entries(index), Entry(0)
        self._start = self._position = 0  # of that entry, and of the next read

    def tell(self) -> int:
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        if whence != os.SEEK_SET or offset < self._position:
            raise io.UnsupportedOperation("a tar header points backwards")
        self._position = offset
        return offset

    def read(self, size: int | None = -1, /) -> bytes:
        assert size is not None
        content = bytearray()
        while len(content) < size and self._find_entry():
            offset = self._position - self._start
            count = min(size - len(content), self._entry.size - offset)
            content += self._entry.raw[offset : offset + count] or bytes(count)
            self._position += count
        return bytes(content)

    def _find_entry(self) -> bool:
        """Go to the one at the position. False at the end."""
        while self._position >= self._start + self._entry.size:
            if (following := next(self._entries, None)) is None:
                return False
            self._start, self._entry = self._start + self._entry.size, following
        return True


def _open_within(folder: bytes, name: bytes) -> io.FileIO:
    """A later member of the layer may have replaced the file with a device, or with a link to one
    of this machine's files."""
    handle = os.open(folder + b"/" + name, os.O_PATH)
    try:
        path = b"/proc/self/fd/%d" % handle
        if not (os.readlink(path).startswith(folder + b"/") and stat.S_ISREG(os.fstat(handle).st_mode)):
            raise OSError(f"{os.fsdecode(name)} is not a file of the layer")
        return io.FileIO(path)
    finally:
        os.close(handle)


def main(index: str, files: str) -> None:
    folder, output = os.fsencode(os.path.realpath(files)), sys.stdout.buffer
    for entry in entries(index):
        output.write(entry.raw)
        if entry.file:
            output.flush()
            with _open_within(folder, entry.file) as file:
                left = entry.size
                while left and (sent := os.sendfile(output.fileno(), file.fileno(), None, left)):
                    left -= sent


if __name__ == "__main__":
    main(*sys.argv[1:])
