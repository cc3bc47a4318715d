"""The stores whose files a library names itself, so that an app names only their folder."""

from __future__ import annotations

import re
from typing import Final, NamedTuple

UUID: Final = r"[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}"


class Layout(NamedTuple):
    """A store whose entries have fixed names."""

    markers: tuple[str, ...]
    """A folder has the store if it has all of these names. They are members, so a copy has them."""
    members: str
    """A pattern for the names of its data, without sockets, pid files and an app's code."""
    logs: str = ""
    """A pattern for the members that hold data, but are named like a log."""


LAYOUTS: Final = (
    Layout(("chroma.sqlite3",), rf"chroma\.sqlite3(-wal|-journal)?|{UUID}"),
    Layout(("chroma-embeddings.parquet",), r"chroma-(embeddings|collections)\.parquet|index"),  # before 0.4
    Layout(("docstore.json",), r"(doc|index_|(property_)?graph_|(.+__)?vector_)store\.json"),  # LlamaIndex
    Layout(("meta.json", "collection"), r"meta\.json|collection"),  # Qdrant in a process
    Layout(("raft_state.json",), r"raft_state\.json|collections|aliases"),  # Qdrant's server
    Layout(("_versions",), r"data|_(versions|transactions|indices|deletions|refs|latest\.manifest)"),  # Lance
    Layout(("_delta_log",), r"_delta_log|part-.+\.parquet|.+=.*"),
    Layout(("MAIN_WRITELOCK",), r"_MAIN_\d+\.toc|MAIN_(WRITELOCK|\w+\.\w+)"),  # Whoosh
    Layout((".managed.json",), r"(\.managed|meta)\.json|[\da-f]{32}\..+"),  # Tantivy
    Layout(("_state", "indices"), r"_state|indices|nodes"),  # Elasticsearch
    Layout(  # LevelDB and RocksDB
        ("CURRENT",),
        r"CURRENT|IDENTITY|\d+\.(log|ldb|sst|blob)|(MANIFEST|OPTIONS)-\d+|rocksdict-config\.json",
        logs=r"\d{6,}\.log",
    ),
    Layout(
        ("leader-epoch-checkpoint",), r"\d{20}\.\w+|partition\.metadata|.+-checkpoint", logs=r"\d{20}\.log"
    ),  # Kafka
    Layout(("PG_VERSION", "global"), r"PG_VERSION|global|base|pg_\w+(\.conf)?|postgresql(\.auto)?\.conf"),
    # MySQL and MariaDB take every folder there for a database, so no app has its code beside them.
    Layout(("ibdata1", "mysql"), r"[^.]+|.+\.(ibd|dblwr|cnf|pem|index|\d{6,8})"),
    Layout(("WiredTiger",), r"WiredTiger(\.turtle)?|.+\.wt|journal|storage\.bson"),  # MongoDB
    Layout(("appendonlydir",), r"appendonlydir|dump\.rdb"),  # Redis
    Layout((".git",), r"\.git"),
)


def folder_stores_in(names: set[str]) -> list[set[str]]:
    """The members of each, among the names of a folder's files and folders."""
    layouts = (layout for layout in LAYOUTS if names.issuperset(layout.markers))
    return [set(filter(re.compile(layout.members).fullmatch, names)) for layout in layouts]
