"""Which entries of a folder form one store, so that none of them is of use without the others."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final, NamedTuple


class _Layout(NamedTuple):
    """A store whose entries have fixed names."""

    markers: tuple[str, ...]
    """A folder has the store if it has all of these names."""
    members: str
    """A pattern for the other names."""
    logs: str = ""
    """A pattern for the members that hold data, but are named like a log."""


_UUID: Final = r"[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}"
_LAYOUTS: Final = (
    _Layout(("chroma.sqlite3",), rf"chroma\.sqlite3-(wal|journal)|{_UUID}"),
    _Layout(("chroma-embeddings.parquet",), r"chroma-collections\.parquet|index"),  # Chroma before 0.4
    _Layout(("docstore.json", "index_store.json"), r"(.+__)?vector_store\.json|(property_)?graph_store\.json"),
    _Layout(("meta.json", "collection"), r"meta\.json"),  # Qdrant in a process
    _Layout(("raft_state.json",), r"collections|aliases"),  # Qdrant's server
    _Layout(("_versions", "data"), r"_(transactions|indices|deletions|refs)|_latest\.manifest"),  # a table of Lance
    _Layout(("_delta_log",), r".+\.parquet|.+=.*"),
    _Layout(("data.mdb",), r"lock\.mdb"),
    _Layout(  # LevelDB and RocksDB
        ("CURRENT", "LOCK"), r"\d+\.(log|ldb|sst|blob)|(MANIFEST|OPTIONS)-\d+|IDENTITY|archive", logs=r"\d+\.log"
    ),
    _Layout(("PG_VERSION", "global"), r"base|pg_\w+(\.conf)?|postgresql(\.auto)?\.conf"),
    _Layout(("ibdata1",), r"[^.]+|.+\.(ibd|dblwr|cnf|pem|index|\d{6,8})"),  # MySQL and MariaDB: a folder per database
    _Layout(("WiredTiger",), r"WiredTiger.+|.+\.wt|journal|storage\.bson"),  # MongoDB
    _Layout(("appendonlydir",), r"dump\.rdb"),  # Redis
    _Layout((".git",), r"\.git"),
)
_COMPANIONS: Final = {
    "-wal": ("",),  # SQLite
    "-journal": ("",),
    ".wal": ("",),  # DuckDB
    ".dir": (".dat", ".bak", ".pag"),  # dbm, and so shelve
    ".faiss": (".pkl",),  # LangChain
}
"""For a store with any name: the suffix of one file, and the suffixes of the others."""
_SUFFIXES: Final = tuple(_COMPANIONS)


def stores_in(names: Collection[str]) -> list[set[str]]:
    """The groups among the names of a folder's files and folders. No name is in two of them."""
    present = set(names)
    groups = [_companions_of(name, present) for name in present if name.endswith(_SUFFIXES)]
    stores = [group for group in groups if len(group) > 1]
    for layout in _LAYOUTS:
        if present.issuperset(layout.markers):
            stores.append({*layout.markers, *filter(re.compile(layout.members).fullmatch, present)})
    return _merged(stores)


def is_store_data(name: str, names: Collection[str]) -> bool:
    """Whether a file that is named like a temporary one has a store's data. `names`: of its folder."""
    return any(
        layout.logs and re.fullmatch(layout.logs, name) and all(marker in names for marker in layout.markers)
        for layout in _LAYOUTS
    )


def _companions_of(name: str, present: set[str]) -> set[str]:
    suffix = next(filter(name.endswith, _SUFFIXES))
    return {name, *(name.removesuffix(suffix) + other for other in _COMPANIONS[suffix])} & present


def _merged(groups: list[set[str]]) -> list[set[str]]:
    group_of: dict[str, set[str]] = {}
    for group in groups:
        whole = group.union(*(group_of[name] for name in group if name in group_of))
        group_of.update(dict.fromkeys(whole, whole))
    return list({id(group): group for group in group_of.values()}.values())
