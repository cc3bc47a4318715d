"""Finds the databases that Git ignores. They are a developer's own, with test users and logins."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final

from idunno.base.text import some_of
from idunno.models.hosted.companions import is_duckdb
from idunno.models.kinds.ignore_file import IGNORE

if TYPE_CHECKING:
    from pathspec import GitIgnoreSpec

_SUFFIXES: Final = (".db", ".sqlite", ".sqlite3", ".duckdb")
_SQLITE_HEADER: Final = b"SQLite format 3\0"
_PAGE_BYTES_MIN: Final = 512
"""A database has whole pages, so most other files need not be opened."""


def local_databases(root: Path, sizes: Mapping[str, int]) -> list[str]:
    """Those among these files of a folder. Raises OSError."""
    root, rules_in = root.resolve(), cache(_rules_in)
    top = next((one for one in (root, *root.parents) if (one / ".git").exists()), root)

    def is_ignored(file: Path) -> bool:
        """The nearest .gitignore with a matching line decides."""
        folders = (one for one in file.parents if one.is_relative_to(top))
        verdicts = (rules_in(one).check_file(file.relative_to(one)).include for one in folders)
        return next((one for one in verdicts if one is not None), False)

    return [name for name, size in sizes.items() if _is_database(root / name, size) and is_ignored(root / name)]


def served_logins(databases: Sequence[str]) -> str:
    """The end of a warning, after what gets them."""
    return (
        f"{some_of(databases)}, which Git ignores, so its rows and logins would be served: "
        f"to leave it out, add the line `{databases[0]}` to {IGNORE}"
    )


def _is_database(path: Path, size: int) -> bool:
    if path.suffix in _SUFFIXES:
        return path.name != "Thumbs.db"
    if not size or size % _PAGE_BYTES_MIN:
        return False
    with path.open("rb") as file:
        start = file.read(len(_SQLITE_HEADER))
    return start == _SQLITE_HEADER or is_duckdb(start)


def _rules_in(folder: Path) -> GitIgnoreSpec:
    from pathspec import GitIgnoreSpec

    return GitIgnoreSpec.from_lines(_valid_lines(folder))


def _valid_lines(folder: Path) -> Iterator[str]:
    """Git skips an invalid pattern, at which the library would raise."""
    from pathspec import GitIgnoreSpec

    for path in filter(Path.is_file, (folder / ".git/info/exclude", folder / ".gitignore")):
        for line in path.read_text("utf-8-sig", errors="replace").splitlines():
            with suppress(ValueError, re.error):
                GitIgnoreSpec.from_lines([line])
                yield line
