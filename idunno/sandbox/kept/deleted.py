"""A volume's list of the shipped files and folders that its app has deleted."""

from __future__ import annotations

import json
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from idunno.formats.volume_copies import DELETED_FILE
from idunno.sandbox.volumes import trees

BYTES_MAX: Final = 64 * 1024**2


def read(top: Path) -> set[str]:
    """Their names. The app can reach the list, and a damaged one names nothing. Raises OSError."""
    try:
        status = os.lstat(top / DELETED_FILE)
        if not stat.S_ISREG(status.st_mode) or status.st_size > BYTES_MAX:
            return set()
        with open(os.open(top / DELETED_FILE, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            return set(filter(_is_name, json.loads(file.read(BYTES_MAX))))
    except FileNotFoundError, ValueError, TypeError, RecursionError:
        return set()


def write(top: Path, names: Iterable[str]) -> None:
    """Raises OSError."""
    if (listed := set(names)) != read(top):
        trees.write_atomically(top / DELETED_FILE, json.dumps(sorted(listed)))


def _is_name(name: object) -> bool:
    return isinstance(name, str) and "\0" not in name and {"", ".", ".."}.isdisjoint(name.split("/"))
