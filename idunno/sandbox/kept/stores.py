"""Which entries of a folder form one store, so that none of them is of use without the others."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final, NamedTuple

from idunno.models.hosted.file_kinds import UUID


class _Layout(NamedTuple):
    """A store whose entries have fixed names."""

    markers: tuple[str, ...]
    """A folder has the store if it has all of these names. They are members, so a copy has them."""
    members: str
    """A pattern for the names of its data, without sockets, pid files and an app's code."""
    logs: str = ""
    """A pattern for the members that hold data, but are named like a log."""


_LAYOUTS: Final = (
    _Layout(("chroma.sqlite3",), rf"chroma\.sqlite3(-wal|-journal)?|{UUID}"),
    _Layout(("chroma-embeddings.parquet",), r"chroma-(embeddings|collections)\.parquet|index"),  # before 0.4
    _Layout(("docstore.json",), r"(doc|index_|(property_)?graph_|(.+__)?vector_)store\.json"),  # LlamaIndex
    _Layout(("meta.json", "collection"), r"meta\.json|collection"),  # Qdrant in a process
    _Layout(("raft_state.json",), r"raft_state\.json|collections|aliases"),  # Qdrant's server
    _Layout(("_versions",), r"data|_(versions|transactions|indices|deletions|refs|latest\.manifest)"),  # Lance
    _Layout(("_delta_log",), r"_delta_log|part-.+\.parquet|.+=.*"),
    _Layout(("MAIN_WRITELOCK",), r"_MAIN_\d+\.toc|MAIN_(WRITELOCK|\w+\.\w+)"),  # Whoosh
    _Layout((".managed.json",), r"(\.managed|meta)\.json|[\da-f]{32}\..+"),  # Tantivy
    _Layout(("_state", "indices"), r"_state|indices|nodes"),  # Elasticsearch
    _Layout(  # LevelDB and RocksDB
        ("CURRENT",),
        r"CURRENT|IDENTITY|\d+\.(log|ldb|sst|blob)|(MANIFEST|OPTIONS)-\d+|rocksdict-config\.json",
        logs=r"\d{6,}\.log",
    ),
    _Layout(
        ("leader-epoch-checkpoint",), r"\d{20}\.\w+|partition\.metadata|.+-checkpoint", logs=r"\d{20}\.log"
    ),  # Kafka
    _Layout(("PG_VERSION", "global"), r"PG_VERSION|global|base|pg_\w+(\.conf)?|postgresql(\.auto)?\.conf"),
    # MySQL and MariaDB take every folder there for a database, so no app has its code beside them.
    _Layout(("ibdata1", "mysql"), r"[^.]+|.+\.(ibd|dblwr|cnf|pem|index|\d{6,8})"),
    _Layout(("WiredTiger",), r"WiredTiger(\.turtle)?|.+\.wt|journal|storage\.bson"),  # MongoDB
    _Layout(("appendonlydir",), r"appendonlydir|dump\.rdb"),  # Redis
    _Layout((".git",), r"\.git"),
)
JOURNALS: Final = ("-wal", "-journal")
"""Those of SQLite."""
_COMPANIONS: Final = {
    "-wal": ("",),  # SQLite
    "-journal": ("",),
    ".wal": ("",),  # DuckDB
    ".dir": (".dat", ".bak", ".pag"),  # dbm, and so shelve
    ".faiss": (".pkl",),  # LangChain
}
"""For a store with any name: the suffix of one file, and the suffixes of the others."""
_SUFFIXES: Final = tuple(_COMPANIONS)
_MARKERS: Final = frozenset(marker for layout in _LAYOUTS for marker in layout.markers)


def stores_in(names: Collection[str]) -> list[set[str]]:
    """The groups among the names of a folder's files and folders. No name is in two of them."""
    present = set(names)
    groups = [_companions_of(name, present) for name in present if name.endswith(_SUFFIXES)]
    stores = [group for group in groups if len(group) > 1]
    for layout in () if present.isdisjoint(_MARKERS) else _LAYOUTS:
        if present.issuperset(layout.markers):
            stores.append(set(filter(re.compile(layout.members).fullmatch, present)))
    return _merged(stores) if stores else []


def is_store_data(name: str, names: Collection[str]) -> bool:
    """Whether a file with a temporary name has a store's data. `names`: those in its folder."""
    return any(
        layout.logs and re.fullmatch(layout.logs, name) and all(marker in names for marker in layout.markers)
        for layout in _LAYOUTS
    )


def is_backup(name: str, names: Collection[str]) -> bool:
    """Whether it is the copy of its index that dbm.dumb makes, also after mere reads."""
    return name.endswith(".bak") and all(name.removesuffix(".bak") + suffix in names for suffix in (".dir", ".dat"))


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
