# Checks the sources and targets that a program gives to `put` and `get`:
# a path, bytes, or a binary file of any kind.
#
# Rule 1: an object that cannot be stored as it is, or cannot be written to, is refused at once. The
#         error says what to give instead.
from __future__ import annotations

import contextlib
import io
import os
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, Final, cast

from idunno.base.errors import InvalidArgument

type Content = str | os.PathLike[str] | bytes | bytearray | memoryview | IO[bytes]
"""What can be stored: a local path, bytes, or a binary file, which is read from its current
position."""

_STR_IS_A_PATH: Final = "a str is taken as a local path; to store the string itself, give it as bytes: text.encode()"


@contextlib.contextmanager
def local_path(source: str | os.PathLike[str], hint: str = _STR_IS_A_PATH) -> Iterator[Path]:
    """`source` as a path. If the file does not exist, `hint` is added to the error, in case the
    string was meant as content."""
    try:
        yield Path(source)
    except (OSError, ValueError) as error:
        if isinstance(source, str) and not os.path.lexists(source):
            error.add_note(hint)
        raise


def binary_file(content: object) -> IO[bytes]:
    """`content` as a binary file. Raises InvalidArgument."""
    if isinstance(content, (bytes, bytearray, memoryview)):
        return io.BytesIO(content)
    if isinstance(content, io.StringIO):
        raise InvalidArgument("a StringIO holds text: store its bytes, file.getvalue().encode()")
    if isinstance(content, io.TextIOBase):
        raise InvalidArgument("this file is open as text: open it in binary mode, open(path, 'rb')")
    if not callable(getattr(content, "read", None)):
        raise InvalidArgument(
            f"an object of type {type(content).__name__} cannot be stored as it is: give a local path, bytes, or a file "
            "that is open in binary mode"
        )
    return cast(IO[bytes], content)


def as_buffer(content: Any) -> bytes | memoryview:
    """What a file's `read` has returned, which may be a library's own type of buffer. Raises
    InvalidArgument."""
    try:
        return content if isinstance(content, bytes) else memoryview(content).cast("B")
    except TypeError:
        advice = "open it in blocking mode" if content is None else "open it in binary mode"
        raise InvalidArgument(f"the file gives {type(content).__name__}, not bytes: {advice}") from None


def writable_file(target: object) -> IO[bytes]:
    """`target` itself. Raises InvalidArgument if it does not take bytes."""
    if isinstance(target, io.TextIOBase):
        raise InvalidArgument("this file is open as text: open it in binary mode, open(path, 'wb'), or use io.BytesIO")
    if not callable(getattr(target, "write", None)):
        raise InvalidArgument(
            f"an object of type {type(target).__name__} cannot be written to: give a local path, or a file that is open in "
            "binary mode"
        )
    return cast(IO[bytes], target)
