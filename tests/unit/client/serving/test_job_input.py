# A job's input, whatever the user hands in, as one file of a kind.
from __future__ import annotations

import os
import shutil
import zipfile
from pathlib import Path
from typing import IO

import numpy as np
import pytest

from idunno.base.errors import InvalidArgument
from idunno.client.serving.job_input import kind_of_file, kind_of_stored, pack_array, pack_folder, pack_paths
from idunno.formats.detection import kind_of_name
from idunno.inputs.common.rows import Budget, EncodedImage
from idunno.inputs.formats import open_source


def test_the_suffix_says_the_kind() -> None:
    names = {"a.zip": "zip", "a.TAR": "tar", "a.tar.gz": "tar", "a.tgz": "tar", "x/a.npy": "npy", "a.jsonl": "jsonl"}
    names |= {"a.csv": "csv", "a.png": "image", "a.JPEG": "image", "a.webp": "image", "a.heic": "image"}
    names |= {
        "a.tsv": "csv",
        "a.ndjson": "jsonl",
        "a.json": "json",
        "a.npz": "npz",
        "a.xlsx": "sheet",
        "a.ods": "sheet",
    }
    names |= {"a.parquet": "parquet", "a.feather": "arrow", "a.arrow": "arrow", "a.csv.gz": "csv", "a.json.GZ": "json"}
    assert {name: kind_of_name(name) for name in names} == names
    assert [kind_of_name(name) for name in ("a.txt", "a.txt.gz")] == ["csv"] * 2
    assert [kind_of_name(name) for name in ("a.doc", "a.gz", "a.png.gz")] == [None] * 3
    with pytest.raises(InvalidArgument, match=r"its name must end in one of \.zip"):
        kind_of_stored("a.doc")


@pytest.mark.parametrize(
    ("content", "kind"),
    [
        (b"PK\x03\x04...", "zip"),
        (b"\x93NUMPY\x01", "npy"),
        (b"\xff\xd8\xff\xe0", "image"),
        (b"\0" * 257 + b"ustar\0", "tar"),
        (b"PAR1\x15\x04", "parquet"),
        (b"ARROW1\0\0", "arrow"),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "sheet"),
        (b"RIFF..\0\0WEBPVP8 ", "image"),
        (b"BM\x3a\0\0\0\0\0\0\0\x36", "image"),
        (b"\0\0\0\x18ftypheic", "image"),
    ],
)
def test_without_a_suffix_the_first_bytes_say_it(tmp_path: Path, content: bytes, kind: str) -> None:
    (tmp_path / "input").write_bytes(content)
    assert kind_of_file(tmp_path / "input") == kind
    (tmp_path / "input").write_bytes(b"hello")
    with pytest.raises(InvalidArgument, match="is not an input that this version reads"):
        kind_of_file(tmp_path / "input")


def test_a_folder_becomes_the_same_archive_every_time_in_sorted_order(tmp_path: Path) -> None:
    for name in ("b.png", "a/z.png", "a/y.png", ".DS_Store", ".git/config"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(name.encode())
    with pack_folder(tmp_path) as first, pack_folder(tmp_path) as second:
        assert first.read() == second.read()
        first.seek(0)
        with zipfile.ZipFile(first) as archive:
            assert archive.namelist() == ["a/y.png", "a/z.png", "b.png"]
            assert archive.read("a/z.png") == b"a/z.png"
            assert {entry.compress_type for entry in archive.infolist()} == {zipfile.ZIP_STORED}
    (tmp_path / "empty").mkdir()
    with pytest.raises(InvalidArgument, match="contains no files"):
        pack_folder(tmp_path / "empty")


def test_a_folder_without_images_says_what_it_has(tmp_path: Path) -> None:
    (tmp_path / "notes.doc").write_text("hello")
    with pytest.raises(InvalidArgument, match=r"contains no images, only notes\.doc: give a folder of images"):
        pack_folder(tmp_path)
    for name in ("1.txt", "2.TXT"):
        (tmp_path / name).write_text("Great film")
    with pytest.raises(InvalidArgument, match=r"contains 2 text files, and no images: a text model"):
        pack_folder(tmp_path)
    for name in ("b.csv", "a.parquet"):
        (tmp_path / name).write_text("1,2")
    with pytest.raises(
        InvalidArgument, match=r"contains no images, only 1\.txt, 2\.TXT, a\.parquet, b\.csv: give one of these files"
    ):
        pack_folder(tmp_path)
    (tmp_path / "scan").write_bytes(b"\xff\xd8\xff\xe0")  # a picture without a suffix
    pack_folder(tmp_path).close()


def test_queries_are_named_by_the_paths_as_they_were_given(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("x/1.png", "y/1.png", ".cache/0.png", "__MACOSX", "here/8-1.png"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(name.encode())
    monkeypatch.chdir(tmp_path / "here")
    given: dict[str | Path, str] = {
        "../y/1.png": "y/1.png",
        Path("../x/1.png"): "x/1.png",
        "../x/../y/1.png": "y/1.png",
        "../.cache/0.png": ".cache/0.png",
        "./8-1.png": "here/8-1.png",
        str(tmp_path / "x" / "1.png"): "x/1.png",
        "../__MACOSX": "__MACOSX",
        "8-1.png": "here/8-1.png",
    }
    paths = [*given, "../y/1.png"]  # one of them twice
    target = tmp_path / "packed"
    with pack_paths(paths) as file:
        target.write_bytes(file.read())
    source = open_source(str(target), "zip")  # as a worker reads it
    chunk = source.read(0, source.count(), Budget())
    assert chunk.ids == [str(path) for path in paths]
    contents = [row.content.decode() for row in chunk.rows if isinstance(row, EncodedImage)]
    assert contents == [*given.values(), "y/1.png"]
    source.close()


def test_a_list_of_paths_that_is_empty_or_names_no_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="is empty"):
        pack_paths([])
    with pytest.raises(FileNotFoundError):
        pack_paths([tmp_path / "gone"])


def test_an_array_becomes_npy_and_objects_are_refused() -> None:
    array = np.arange(12, dtype=np.float32).reshape(3, 4)
    with pack_array(array) as file:
        assert (np.load(file, allow_pickle=False) == array).all()
    with pack_array([[1, 2], [3, 4]]) as file:
        assert np.load(file).shape == (2, 2)
    for bad in ([[1], [1, 2]], [object()], np.float64(3)):
        with pytest.raises(InvalidArgument, match="not an array of numbers"):
            pack_array(bad)


def test_a_file_that_changes_while_it_is_packed_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "a.jpg"
    path.write_bytes(b"old")
    copy = shutil.copyfileobj

    def copy_late(source: IO[bytes], target: IO[bytes], length: int) -> None:
        os.truncate(path, 1)
        copy(source, target, length)

    monkeypatch.setattr(shutil, "copyfileobj", copy_late)
    with pytest.raises(InvalidArgument, match=r"a.jpg changed while it was read \(3 bytes at first, 1 now\)"):
        pack_folder(tmp_path)
