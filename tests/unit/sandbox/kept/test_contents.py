from __future__ import annotations

import os
import sqlite3
from contextlib import closing

import pytest

from idunno.sandbox.kept.contents import PIECE_BYTES, content_digest


@pytest.fixture
def digest(tmp_path):
    folder = os.open(tmp_path, os.O_RDONLY)
    yield lambda name="a.db": content_digest(folder, name)
    os.close(folder)


@pytest.fixture(params=[512, 65536])
def database(tmp_path, request):
    """It is larger than a piece, and all of its rows are in the log."""
    with closing(sqlite3.connect(tmp_path / "a.db", isolation_level=None)) as opened:
        opened.executescript(
            f"""pragma page_size={request.param}; pragma journal_mode=wal; pragma wal_autocheckpoint=0;
            pragma synchronous=off; create table t(a); insert into t values (randomblob({PIECE_BYTES})), (1)"""
        )
        yield opened


def test_only_the_content_of_a_file_counts(tmp_path, digest):
    for name, end in ("a", b"1"), ("b", b"1"), ("c", b"2"):
        (tmp_path / name).write_bytes(bytes(PIECE_BYTES) + end)
    assert digest("a") == digest("b") != digest("c")


def test_links_pipes_and_folders_are_refused(tmp_path, digest):
    (tmp_path / "file").touch()
    (tmp_path / "link").symlink_to("file")
    os.mkfifo(tmp_path / "pipe")
    for name in ("link", "pipe", ".", "missing"):
        with pytest.raises(OSError, match=name):
            digest(name)


@pytest.mark.parametrize("last", ["select 1", "delete from t where a != 1; vacuum"])
def test_a_checkpoint_is_no_change(tmp_path, database, digest, last):
    database.executescript(last)
    before, stored = digest(), (tmp_path / "a.db").read_bytes()
    database.close()
    assert (tmp_path / "a.db").read_bytes() != stored
    assert digest() == before


def test_each_commit_is_a_change_also_over_an_old_log(database, digest):
    digests = [digest()]
    for number in (2, 3):
        database.execute("update t set a = ? where rowid = 2", [number])
        digests.append(digest())
        database.execute("pragma wal_checkpoint(restart)")
        assert digest() == digests[-1]
    assert len(set(digests)) == 3


def test_an_open_transaction_is_no_change(tmp_path, database, digest):
    before, logged = digest(), (tmp_path / "a.db-wal").stat().st_size
    database.executescript(f"pragma cache_size=1; begin; update t set a = randomblob({PIECE_BYTES})")
    assert (tmp_path / "a.db-wal").stat().st_size > logged
    assert digest() == before


def test_a_client_of_chroma_changes_nothing_by_opening_it(database, digest):
    database.execute("CREATE TABLE acquire_write (id INTEGER PRIMARY KEY, lock_status INTEGER NOT NULL)")
    database.executescript("delete from t; vacuum")
    before = digest()
    database.execute("insert into acquire_write (lock_status) values (1)")
    assert digest() == before
    database.execute("insert into t values (2)")
    assert digest() != before


def test_a_damaged_database_has_a_digest(tmp_path, database, digest):
    stored, log = (tmp_path / "a.db").read_bytes(), (tmp_path / "a.db-wal").read_bytes()
    claims_terabytes = log[:36] + b"\xff" * 4 + log[40 : 56 + len(stored)]
    digests = set()
    for file, wal in (stored[:20], b""), (stored, log[:10]), (stored, claims_terabytes), (stored, log):
        (tmp_path / "b.db").write_bytes(file)
        (tmp_path / "b.db-wal").write_bytes(wal)
        digests.add(digest("b.db"))
    assert len(digests) == 4
