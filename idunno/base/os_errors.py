# Says what a system error is about, where the system itself does not.
from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator

from idunno.base.errors import WHEN_MANY_OPEN, IdunnoError
from idunno.base.open_files import shortage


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
