# Says what a system error is about, where the system itself does not, and keeps one from being
# taken for a missing file.
from __future__ import annotations

import contextlib
import errno
import os
import stat
from collections.abc import Iterator
from typing import Final

from idunno.base.errors import WHEN_MANY_OPEN, IdunnoError
from idunno.base.open_files import shortage

_MISSING: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)


@contextlib.contextmanager
def naming(what: str | os.PathLike[str]) -> Iterator[None]:
    """Errors of reading or writing name no file, unlike those of opening one. Here they get `what`
    as their file."""
    try:
        yield
    except OSError as error:
        if error.filename is not None or error.errno is None or isinstance(error, IdunnoError):
            raise
        raise OSError(error.errno, error.strerror, os.fspath(what)) from error


def reason(error: OSError) -> str:
    """Why the system refused. It is never empty, and has the next step if this process may open no
    more files."""
    if error.errno == errno.EMFILE:
        return f"{error.strerror}; {WHEN_MANY_OPEN}"
    # uvloop loses the number when a new process gets no pipes.
    if error.errno == -1 and (short := shortage()):
        return short
    if text := error.strerror or str(error):
        return text
    # asyncio raises these without a text.
    return "the connection was closed at once" if isinstance(error, ConnectionError) else type(error).__name__


def exists(path: os.PathLike[str]) -> bool:
    """Raises OSError if the system cannot tell. `Path.exists` and its siblings answer False then,
    so stored data that a permission or a failing disk hides would count as missing."""
    return bool(_mode(path))


def is_dir(path: os.PathLike[str]) -> bool:
    """Raises OSError, as `exists` does."""
    return stat.S_ISDIR(_mode(path))


def is_file(path: os.PathLike[str]) -> bool:
    """Raises OSError, as `exists` does."""
    return stat.S_ISREG(_mode(path))


def is_symlink(path: os.PathLike[str]) -> bool:
    """Raises OSError, as `exists` does."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False))


def _mode(path: os.PathLike[str], *, follow_symlinks: bool = True) -> int:
    """0 for a missing file."""
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except ValueError:  # no file has a null character in its name
        return 0
    except OSError as error:
        if error.errno in _MISSING:
            return 0
        raise
