# Which members of an archive are queries, and what they are
# called.
#
# Rule 1: what nobody meant as a query is passed by: files that systems put beside pictures, and
#         texts and tables beside them. The user hears which.
# Rule 2: everything else is a query, so a picture of a kind that is not read is an error with its
#         name, not a missing answer.
from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.archive_names import wanted
from idunno.inputs.common.detection import PACKED, kind_of_name

_SYSTEM: Final = frozenset({"thumbs.db", "ehthumbs.db", "desktop.ini", "icon\r", "@eadir", "$recycle.bin"})
"""Files and folders that Windows, macOS and network disks add, in small letters."""
_BESIDE: Final = frozenset(
    {"txt", "csv", "tsv", "json", "jsonl", "xml", "html", "htm", "md", "yaml", "yml", "toml", "ini", "log", "db"}
    | {"xmp", "aae", "lnk", "url", "md5", "sha256", "py", "ipynb", "nfo"}
)
"""The endings of texts, tables and notes that lie beside pictures."""
_NAMED: Final = 5
"""So many of the files that were passed by are named."""


def from_zip(name: str, is_utf8: bool) -> str:
    """A zip member's name as its maker wrote it. zipfile takes the names that are not marked as
    UTF-8 for CP437, but macOS writes UTF-8 without the mark, and some programs on Windows write
    backslashes."""
    if not is_utf8 and not name.isascii():
        with suppress(UnicodeError):  # then it is what Windows writes
            name = name.encode("cp437").decode()
    return valid(name.replace("\\", "/"))


def from_tar(name: str) -> str:
    """A tar member's name. tarfile keeps bytes that are not UTF-8 as surrogates; old archives have
    them in Latin-1."""
    try:
        name.encode()
    except UnicodeEncodeError:
        name = name.encode("utf-8", "surrogateescape").decode("latin-1")
    return valid(name)


def valid(name: str) -> str:
    """The name as valid Unicode: archives may hold any bytes."""
    return name.encode("utf-8", "replace").decode()


def choose(names: Sequence[str]) -> tuple[list[int], str]:
    """The places of the queries among an archive's files, and what the user should know about the
    others.

    Raises InvalidArgument for an archive of nothing but texts and tables.
    """
    files = [place for place, name in enumerate(names) if is_meant(name)]
    queries = [place for place in files if _ending(names[place]) not in _BESIDE]
    if len(queries) == len(files):
        return queries, ""
    chosen = set(queries)
    others = [names[place] for place in files if place not in chosen]
    named = ", ".join(others[:_NAMED]) + (f" and {len(others) - _NAMED} more" if len(others) > _NAMED else "")
    if not queries:
        raise InvalidArgument(f"the archive holds no pictures, but {named}: give a table by itself, or alone in a zip")
    return queries, f"passed by, since not pictures: {named}"


def is_meant(name: str) -> bool:
    """Whether somebody packed the file, not their system."""
    return wanted(name) and not name.endswith("/") and _SYSTEM.isdisjoint(name.lower().split("/"))


def is_table(name: str) -> bool:
    """Whether a file of this name is a whole input."""
    return name.lower().endswith(PACKED) or kind_of_name(name) not in (None, "image", "zip", "tar", "npz")


def _ending(name: str) -> str:
    return name.rpartition("/")[2].rpartition(".")[2].lower()
