from __future__ import annotations

import pytest

from idunno.sandbox.kept.stores import is_store_data, stores_in

CODE = {"app.py", "templates", "Dockerfile", "requirements.txt", "other.db", "app.log"}
STORES = [  # the members, and the store's other files
    ("a.db a.db-wal a.db-journal", "a.db-shm a.db.idunno-migration.tmp"),
    ("a.duckdb a.duckdb.wal", ""),
    ("a.dat a.dir a.bak", "b.dat"),
    ("index.faiss index.pkl", "model.pkl"),
    ("chroma.sqlite3 chroma.sqlite3-wal 7a986057-e75f-4534-a897-a42db0adbb73", "chroma.sqlite3-shm"),
    ("docstore.json index_store.json graph_store.json default__vector_store.json", ""),
    ("meta.json collection", ".lock"),
    ("_versions _transactions data", ""),
    ("_MAIN_1.toc MAIN_nfvyd60tg9non4dw.seg MAIN_WRITELOCK", ""),
    ("CURRENT IDENTITY MANIFEST-000005 OPTIONS-000007 000008.log 000009.sst", "LOCK LOG"),
    ("PG_VERSION base global pg_wal pg_hba.conf postgresql.conf postgresql.auto.conf", "postmaster.pid"),
    ("WiredTiger WiredTiger.wt WiredTiger.turtle collection-0.wt journal", "WiredTiger.lock mongod.lock"),
    ("appendonlydir dump.rdb", ""),
    (".git", ""),
]


@pytest.mark.parametrize(("members", "others"), STORES)
def test_a_store_has_its_files_and_no_code(members, others):
    assert stores_in([*members.split(), *others.split(), *CODE]) == [set(members.split())]
    assert stores_in(members.split()) == [set(members.split())]


def test_mysql_fills_its_folder():
    members = {"ibdata1", "mysql", "shop", "mysql.ibd", "#innodb_redo", "undo_001", "binlog.000001", "auto.cnf"}
    assert stores_in(members | {"mysql.sock", "mysql.sock.lock", "host.pid"}) == [members]


def test_stores_stay_apart_and_single_files_are_none():
    names = ["a.db", "a.db-wal", "b.db", "b.db-wal", "c.db-wal", "meta.json", "data", *CODE]
    assert sorted(map(sorted, stores_in(names))) == [["a.db", "a.db-wal"], ["b.db", "b.db-wal"]]


def test_a_log_is_data_only_in_its_store():
    assert is_store_data("000003.log", {"CURRENT", "LOCK", "000003.log"})
    assert not is_store_data("app.log", {"CURRENT", "LOCK", "app.log"})
    assert not is_store_data("20260101.log", {"20260101.log"})
