"""Gets an app's writes to memory mappings from its mount into the node's folders, for a copy.

The kernel would keep such pages for half a minute, but writes them back when anybody closes the
file. Only a process in the mount's user namespace may open it, so a helper does that.
"""

from __future__ import annotations

import json
import os
import stat
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from idunno.sandbox import namespaces
from idunno.sandbox.child.container import helper_command
from idunno.sandbox.volumes import trees
from idunno.sandbox.volumes.pausing import Mapping

WRITE_BACK_S: Final = 60.0
_NOT_DATA: Final = ("-shm", " (deleted)")
"""SQLite builds its index again."""
_GONE: Final = (FileNotFoundError, NotADirectoryError, ProcessLookupError)


def write_back(runner: int, mappings: Sequence[Mapping]) -> None:
    """Raises OSError."""
    files = {
        one.inode: f"/proc/{one.pid}/root{one.path}"
        for one in mappings
        if one.is_writable and not one.path.endswith(_NOT_DATA) and not one.path.startswith("/dev/")
    }
    if not files:
        return
    command, given = helper_command("mappings", str(runner), package="host"), json.dumps(list(files.items())).encode()
    try:
        done = subprocess.run(command, input=given, capture_output=True, timeout=WRITE_BACK_S)
    except subprocess.TimeoutExpired:
        raise OSError(f"its mapped files were not written back within {WRITE_BACK_S:g} s") from None
    if done.returncode:
        raise OSError(f"its mapped files were not written back: {done.stderr.decode(errors='replace').strip()}")


def _open_and_close(path: str, inode: int) -> None:
    """The app may have put anything else at that path."""
    with trees.closing(os.open(path, os.O_PATH | os.O_NOFOLLOW)) as found:
        status = os.fstat(found)
        if stat.S_ISREG(status.st_mode) and status.st_ino == inode:
            os.close(os.open(f"/proc/self/fd/{found}", os.O_RDONLY | os.O_NONBLOCK))


def main(runner: str) -> None:
    try:
        with suppress(*_GONE), open(f"/proc/{runner}/ns/user", "rb") as users:
            if not os.path.samestat(os.fstat(users.fileno()), os.stat("/proc/self/ns/user")):
                namespaces.enter(users.fileno())
        for inode, path in json.load(sys.stdin):
            with suppress(*_GONE):
                _open_and_close(path, inode)
    except OSError as error:
        sys.exit(error.strerror or str(error))
