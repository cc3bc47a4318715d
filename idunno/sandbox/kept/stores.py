"""Which entries of a folder form one store, so that none of them is of use without the others."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from idunno.models.known.store_layouts import LAYOUTS, folder_stores_in

JOURNALS: Final = ("-wal", "-journal")
"""Those of SQLite."""
SHARED_MEMORY: Final = "-shm"
"""SQLite builds this file again from the others."""
_COMPANIONS: Final = {
    "-wal": ("",),  # SQLite
    "-journal": ("",),
    ".wal": ("",),  # DuckDB
    ".dir": (".dat", ".bak", ".pag"),  # dbm, and so shelve
    ".faiss": (".pkl",),  # LangChain
}
"""For a store with any name: the suffix of one file, and the suffixes of the others."""
_SUFFIXES: Final = tuple(_COMPANIONS)
MARKERS: Final = frozenset(marker for layout in LAYOUTS for marker in layout.markers)


def stores_in(names: Collection[str]) -> list[set[str]]:
    """The groups among the names of a folder's files and folders. No name is in two of them."""
    present = set(names)
    groups = [_companions_of(name, present) for name in present if name.endswith(_SUFFIXES)]
    stores = [group for group in groups if len(group) > 1]
    if not present.isdisjoint(MARKERS):
        stores += folder_stores_in(present)
    return _merged(stores) if stores else []


def is_store_data(name: str, names: Collection[str]) -> bool:
    """Whether a file with a temporary name has a store's data. `names`: those in its folder."""
    return any(
        layout.logs and re.fullmatch(layout.logs, name) and all(marker in names for marker in layout.markers)
        for layout in LAYOUTS
    )


def is_backup(name: str, names: Collection[str]) -> bool:
    """Whether it is the copy of its index that dbm.dumb makes, also after mere reads."""
    return name.endswith(".bak") and all(name.removesuffix(".bak") + suffix in names for suffix in (".dir", ".dat"))


def is_empty_database(name: str, size: int) -> bool:
    """A mere query creates those."""
    return not size and name.endswith((*JOURNALS, ".db", ".sqlite", ".sqlite3"))


def possible_companions(name: str) -> set[str]:
    """The names that would form a store with this one, if its folder had them."""
    families = [(suffix, *others) for suffix, others in _COMPANIONS.items()]
    stems = {name.removesuffix(suffix) for family in families for suffix in family if name.endswith(suffix)}
    return {
        stem + suffix for stem in stems for family in families if name.removeprefix(stem) in family for suffix in family
    } - {name, ""}


def without_journal(name: str) -> str:
    """The name of the database, if it is that of SQLite's journal."""
    return next((name.removesuffix(ending) for ending in JOURNALS if name.endswith(ending)), name)


def _companions_of(name: str, present: set[str]) -> set[str]:
    suffix = next(filter(name.endswith, _SUFFIXES))
    return {name, *(name.removesuffix(suffix) + other for other in _COMPANIONS[suffix])} & present


def _merged(groups: list[set[str]]) -> list[set[str]]:
    group_of: dict[str, set[str]] = {}
    for group in groups:
        whole = group.union(*(group_of[name] for name in group if name in group_of))
        group_of.update(dict.fromkeys(whole, whole))
    return list({id(group): group for group in group_of.values()}.values())
