"""Databases that keep files beside their own, so that only a folder is a safe path of a volume.

SQLite is none: it follows the volume's link, and keeps its journal beside the target.
"""

from __future__ import annotations

import os
import posixpath
import stat
from typing import Final

_JOURNAL: Final = ".wal"
_CHROMA: Final = "chroma.sqlite3"
_HEADER_BYTES: Final = 16
_SQLITE_HEADER: Final = b"SQLite format 3\0"


def has_companions(path: str) -> bool:
    """Whether the name shows such a database, or its journal."""
    return path.endswith((_JOURNAL, ".duckdb", ".ddb")) or posixpath.basename(path) == _CHROMA


def is_duckdb(start: bytes) -> bool:
    return start[8:12] == b"DUCK"


def is_duckdb_file(path: str) -> bool:
    return is_duckdb(_header(path))


def is_database_file(path: str) -> bool:
    """Whether it is one of SQLite or DuckDB."""
    header = _header(path)
    return header == _SQLITE_HEADER or is_duckdb(header)


def _header(path: str) -> bytes:
    """A process that has the file open must not call this, since it would lose its locks."""
    try:
        if not stat.S_ISREG(os.lstat(path).st_mode):
            return b""
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            return os.pread(file.fileno(), _HEADER_BYTES, 0)
    except OSError:  # the app has removed it
        return b""


def folder_advice(path: str) -> str:
    """It has no whole command, since that would keep nothing until the app has changed."""
    database = path.removesuffix(_JOURNAL)
    return (
        f"{database} keeps part of its data in files beside it, which a volume of that file would lose; "
        f"make the app keep it in a folder of its own, such as db/{posixpath.basename(database)}, "
        "and name that folder with `--volume DIR`"
    )
