# Whatever a program hands to `put` and `get` is stored as it reads, or refused with the way to say
# what is meant.
from __future__ import annotations

import array
import bz2
import gzip
import io
import os
import tempfile
import zipfile
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

import pytest

from idunno.base.errors import InvalidArgument
from idunno.client import sync
from tests.support.fake_cluster import FakeCluster

CONTENT = b"a line\n" * 1000


class Reader:
    """The least that a file may be."""

    def __init__(self, *pieces: Any) -> None:
        self._pieces = list(pieces)

    def read(self, length: int) -> Any:
        piece = self._pieces.pop(0) if self._pieces else b""
        if isinstance(piece, Exception):
            raise piece
        return piece


def zipped(path: Path) -> IO[bytes]:
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("a", CONTENT)
    return zipfile.ZipFile(path).open("a")


def packed(opener: Callable[..., Any]) -> Callable[[Path], IO[bytes]]:
    def make(path: Path) -> IO[bytes]:
        with opener(path, "wb") as file:
            file.write(CONTENT)
        file = opener(path)
        assert isinstance(file, io.BufferedIOBase)
        return file  # type: ignore[return-value]

    return make


def written(path: Path) -> Path:
    path.write_bytes(CONTENT)
    return path


def temporary(path: Path) -> Any:
    file = tempfile.NamedTemporaryFile()  # noqa: SIM115 - what is put closes with the test
    file.write(CONTENT)
    file.seek(0)
    return file


def spooled(path: Path) -> Any:
    file = tempfile.SpooledTemporaryFile(100)  # noqa: SIM115
    file.write(CONTENT)
    file.seek(0)
    return file


def piped(path: Path) -> IO[bytes]:
    reading, writing = os.pipe()
    with open(writing, "wb") as file:
        file.write(CONTENT)
    return open(reading, "rb")


@pytest.mark.parametrize(
    "make",
    [
        *(
            lambda _: CONTENT,
            lambda _: bytearray(CONTENT),
            lambda _: memoryview(CONTENT),
            lambda _: io.BytesIO(CONTENT),
        ),
        *(written, lambda path: str(written(path)), lambda path: written(path).open("rb")),
        *(lambda path: written(path).open("rb", buffering=0), temporary, spooled, piped),
        *(lambda _: Reader(CONTENT[:100], CONTENT[100:]), zipped, packed(gzip.open), packed(bz2.open)),
    ],
)
def test_what_reads_as_bytes_is_stored_as_it_reads(make: Callable[[Path], Any], tmp_path: Path) -> None:
    fake = FakeCluster()
    source = make(tmp_path / "f")
    with sync._connect(fake.connect) as cluster:
        assert cluster.put(source, "x").size == len(CONTENT)
    assert fake.world.newest("x").content == CONTENT
    if hasattr(source, "close"):
        source.close()


def test_a_reader_may_return_its_own_type_of_buffer() -> None:
    fake = FakeCluster()
    with sync._connect(fake.connect) as cluster:
        cluster.put(Reader(array.array("H", b"abcd"), array.array("B", b"e")), "x")
    assert fake.world.newest("x").content == b"abcde"


def refusal(source: Any) -> str:
    """What `put` says to it; nothing is stored."""
    fake = FakeCluster()
    with sync._connect(fake.connect) as cluster, pytest.raises(InvalidArgument) as caught:
        cluster.put(source, "x")
    assert fake.world.files == {}
    return str(caught.value)


def test_a_text_is_refused_with_the_way_to_store_it(tmp_path: Path) -> None:
    assert "file.getvalue().encode()" in refusal(io.StringIO("hello"))
    with written(tmp_path / "f").open() as file:
        assert "open(path, 'rb')" in refusal(file)
    assert "gives str, not bytes: open it in binary mode" in refusal(Reader("hello"))


def test_what_is_no_file_is_refused_by_its_type() -> None:
    for value in (None, 3, ["a.png"], {"a": 1}):
        assert f"an object of type {type(value).__name__} cannot be stored as it is" in refusal(value)


@pytest.mark.parametrize("text", ["hello", "a longer text\n" * 100, "with a zero byte \0"])
def test_a_str_is_a_path_and_the_error_says_so(text: str) -> None:
    with sync._connect(FakeCluster().connect) as cluster, pytest.raises((OSError, ValueError)) as caught:
        cluster.put(text, "x")
    assert "text.encode()" in caught.value.__notes__[0]


def test_what_a_file_raises_while_it_is_read_reaches_the_program() -> None:
    with sync._connect(FakeCluster().connect) as cluster, pytest.raises(RuntimeError, match="the camera is off"):
        cluster.put(Reader(CONTENT, RuntimeError("the camera is off")), "x")  # type: ignore[arg-type]


def test_a_target_that_takes_no_bytes_is_refused_before_anything_is_fetched(tmp_path: Path) -> None:
    fake = FakeCluster()
    fake.world.put("x", CONTENT)
    with sync._connect(fake.connect) as cluster, (tmp_path / "t").open("w") as text:
        for target, way in ((text, "open(path, 'wb')"), (io.StringIO(), "io.BytesIO"), (None, "give a local path")):
            with pytest.raises(InvalidArgument) as caught:
                cluster.get("x", target)  # type: ignore[arg-type]
            assert way in str(caught.value)
            with pytest.raises(InvalidArgument):
                cluster.get_versions("x", 1, target)  # type: ignore[arg-type]
    assert fake.world.asked("block.read") == []
