# Instances: arguments, threads, processes.
from __future__ import annotations

import json
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import fsspec
import pyarrow
import pytest
from pyarrow import parquet

from idunno.client import shared
from idunno.fs import IdunnoFileSystem
from tests.support.fake_cluster import FakeCluster
from tests.support.programs import in_child


def test_the_protocol_is_registered() -> None:
    assert fsspec.get_filesystem_class("idunno") is IdunnoFileSystem


def test_paths_are_names_whatever_stands_before_them() -> None:
    strip = IdunnoFileSystem._strip_protocol
    for path in ("a/b", "/a/b", "a/b/", "idunno://a/b", "idunno:///a/b/", "idunno::a/b"):
        assert strip(path) == "a/b", path
    assert [strip(path) for path in ("", "/", "idunno://")] == ["", "", ""]
    assert strip(["idunno://a", "/b"]) == ["a", "b"]
    assert IdunnoFileSystem._parent("idunno://a/b/c") == "a/b"
    assert fsspec.core.url_to_fs("idunno://a/b", where="/x")[1] == "a/b"


def test_an_option_that_nobody_knows_is_named(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    for content in (b"old", b"new"):
        fake.world.put("a", content)
    mistyped: dict[str, Any] = {"versoin": 1}
    for wrong in (
        lambda: fs.open("a", versoin=1),
        lambda: fs.open("a", "w", versoin=1),
        lambda: fs.info("a", **mistyped),
        lambda: fs.exists("a", versoin=1),
        lambda: fs.cat("a", versoin=1),
        lambda: fs.get("a", "/dev/null", versoin=1),
        lambda: fsspec.filesystem("idunno", versoin=1),
        lambda: fsspec.open("idunno://a", versoin=1),
    ):
        with pytest.raises(TypeError, match="'versoin'"):
            wrong()
    assert fs.cat("a", version=1) == b"old"


def test_options_that_fsspec_has_for_all_filesystems_are_taken(fake: FakeCluster) -> None:
    fake.world.put("a", b"content")
    options = {"use_listings_cache": True, "listings_expiry_time": 1, "max_paths": 9, "skip_instance_cache": True}
    fs = fsspec.filesystem("idunno", where="/fake", asynchronous=False, loop=None, **options)
    assert fs.info("a", refresh=True)["size"] == 7
    how = {"block_size": 1000, "cache_type": "readahead", "cache_options": {}, "compression": None, "size": 7}
    with fs.open("a", default_cache="none", **how) as file:  # dask has the first
        assert pickle.loads(pickle.dumps(file)).read() == b"content"
    opened = fsspec.open("idunno://a", "r", encoding="ascii", errors="strict", newline="", where="/fake", expand=False)
    with opened as text:
        assert text.read() == "content"


def test_pyarrow_takes_the_filesystem_or_its_own_kind_of_url(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    table = pyarrow.table({"number": [1, 2, 3]})
    parquet.write_table(table, "t/a.parquet", filesystem=fs)
    parquet.write_table(table, "fsspec+idunno://t/b.parquet")
    assert parquet.read_table("fsspec+idunno://t").num_rows == parquet.read_table("t", filesystem=fs).num_rows == 6


def test_equal_arguments_are_one_instance_also_pickled() -> None:
    one = IdunnoFileSystem(where="/x", timeout_s=5.0)
    assert one is IdunnoFileSystem(where="/x", timeout_s=5.0)
    assert one is not IdunnoFileSystem(where="/y", timeout_s=5.0)
    assert pickle.loads(pickle.dumps(one)) is one
    assert fsspec.AbstractFileSystem.from_json(one.to_json()) is one


def test_nothing_connects_before_it_is_needed(fake: FakeCluster) -> None:
    fs = IdunnoFileSystem("/fake")
    assert fake.dialled == []
    fs.ls("")
    assert len(fake.dialled) == 1


def test_the_filesystem_is_identified_by_its_cluster(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    assert fs.fsid == "idunno_" + "c" * 32


def stopped_node(directory: Path) -> str:
    (directory / "n1").mkdir()
    (directory / "n1" / "node.toml").touch()
    return str(directory)


def half_a_login(directory: Path) -> str:
    login = directory / "logins" / "10.0.0.1_7400"
    login.mkdir(parents=True)
    about = {"cluster": "c", "name": "alice", "role": "user", "address": "10.0.0.1:7400", "members": []}
    (login / "cluster.json").write_text(json.dumps(about))
    return "10.0.0.1:7400"


@pytest.mark.parametrize("where", [str, lambda directory: f"{directory}/gone", stopped_node, half_a_login])
def test_without_a_cluster_nobody_says_that_a_file_is_not_there(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, where: Callable[[Path], str]
) -> None:
    monkeypatch.setenv("IDUNNO_HOME", str(tmp_path))
    fs = IdunnoFileSystem(where(tmp_path))
    for ask in (fs.exists, fs.isfile, fs.isdir, fs.find, fs.ls, fs.open, fs.cat_file, fs.rm, fs.mkdir, fs.rmdir):
        with pytest.raises(OSError, match=r"no cluster at|is not running|idunno login") as caught:
            ask("latest.pt")
        assert not isinstance(caught.value, FileNotFoundError)


def test_the_default_cluster_is_that_of_the_moment(fake: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    fs = IdunnoFileSystem()
    monkeypatch.setenv("IDUNNO_CLUSTER", "/one")
    one = fs.connection()
    monkeypatch.setenv("IDUNNO_CLUSTER", "/two")
    assert fs.connection() != one
    monkeypatch.setenv("IDUNNO_CLUSTER", "/one")
    assert fs.connection() == one == IdunnoFileSystem("/one").connection()


@pytest.mark.slow
def test_threads_share_one_connection(fake: FakeCluster) -> None:
    wrong: list[int] = []

    def use(number: int) -> None:
        fs = IdunnoFileSystem("/fake")
        for step in range(10):
            content = bytes([number, step]) * 5_000
            with fs.open(f"{number}/{step}", "wb") as file:
                file.write(content)
            if fs.cat_file(f"{number}/{step}") != content or len(fs.ls(str(number))) != step + 1:
                wrong.append(number)

    threads = [threading.Thread(target=use, args=(number,)) for number in range(6)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert wrong == []
    assert (len(fake.dialled), len(fake.world.files)) == (1, 60)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_makes_its_own_connection(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    content = os.urandom(20_000)
    fake.world.put("a", content)
    reading, writing = fs.open("a"), fs.open("b", "wb", block_size=10)
    assert reading.read(10) == content[:10]
    writing.write(b"from the parent")

    def child() -> None:
        assert len(fake.dialled) == 1
        assert fs.cat_file("a") == content
        reading.seek(5_000)  # its block is held: from memory
        assert reading.read(10) == content[5_000:5_010]
        again = fs.open("a")
        assert again.read() == content
        assert len(fake.dialled) == 2
        with pytest.raises(OSError, match="before a fork"):
            writing.write(b"from the child, which has no right to it")
        writing.discard()
        writing.close()

    assert in_child(child) == 0
    assert len(fake.dialled) == 1
    writing.close()
    assert fs.cat_file("b") == b"from the parent"
    assert reading.read() == content[10:]
    assert shared._inherited == []


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning", "error::RuntimeWarning")
def test_a_forked_child_neither_stores_nor_misses_what_its_parent_writes(fake: FakeCluster) -> None:
    writing = [IdunnoFileSystem("/fake").open("a", "wb")]  # nothing was sent yet, so it has no connection

    def child() -> None:
        file = writing.pop()
        with pytest.raises(OSError, match="before a fork"):
            file.flush(force=True)
        file.drop()
        assert fake.world.files == {}

    assert in_child(child) == 0
    writing[0].close()
    assert list(fake.world.files) == ["a"]


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.slow
def test_an_open_file_is_read_on_in_a_forked_child(fake: FakeCluster, fs: IdunnoFileSystem) -> None:
    content = os.urandom(9 * 1024 * 1024)
    fake.world.put("a", content)
    with fs.open("a") as file:
        file.read(10)

        def child() -> None:
            file.seek(-10, 2)  # in another block: it has to be fetched
            assert file.read() == content[-10:]

        assert in_child(child) == 0


def test_connections_end_with_the_process(fake: FakeCluster) -> None:
    IdunnoFileSystem("/fake").ls("")
    assert "idunno-client" in {thread.name for thread in threading.enumerate()}
    shared.close_all()
    assert "idunno-client" not in {thread.name for thread in threading.enumerate()}
    assert IdunnoFileSystem("/fake").ls("") == []  # and is made anew when it is needed


@pytest.mark.slow
def test_the_filesystem_loads_neither_numpy_nor_the_command_line() -> None:
    code = "import sys, idunno.fs; print([m for m in ('numpy', 'onnxruntime', 'click', 'rich') if m in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"
