"""Every file in an archive gets a row: links, sparse files, and those after a cut."""

from __future__ import annotations

import asyncio
import gzip
import io
import shutil
import stat
import subprocess
import tarfile
import tracemalloc
import zipfile
from contextlib import closing

import pytest

from idunno.base.errors import InvalidArgument
from idunno.inputs.common.rows import Bad, Budget
from idunno.inputs.images.archives import TarArchive, ZipArchive, only_table, open_zip
from idunno.jobs.datasets.pieces import Piece, Span, TextRange
from idunno.runner.datasets import media
from idunno.runner.datasets.reading import SplitReader
from idunno.worker.datasets import source as sources
from tests.support.samples.one_file import OPTIONS, SIGNATURE, OneFile

HARD, SOFT = tarfile.LNKTYPE, tarfile.SYMTYPE
FILES = [(f"{at}.png", b"%d" % at) for at in range(20)]
MEMBER_BYTES = 1024
LINKED = [
    ("early.png", (SOFT, "d/a.png"), b"a"),
    ("./d/a.png", b"a", b"a"),
    (".blobs/1", b"hidden", None),
    ("d/near.png", (SOFT, "a.png"), b"a"),
    ("e/up.png", (SOFT, "../d/./near.png"), b"a"),
    ("e/blob.png", (SOFT, "../.blobs/1"), b"hidden"),
    ("e/latest", (SOFT, "../d/"), "is a folder"),
    ("through.png", (SOFT, "e/latest/../d/near.png"), b"a"),
    ("gone.png", (SOFT, "d/b.png"), "is not in the archive"),
    ("above.png", (SOFT, "../d/a.png"), "is outside the archive"),
    ("absolute.png", (SOFT, "/d/a.png"), "is outside the archive"),
    ("loop.png", (SOFT, "loop.png"), "loop"),
    ("label.txt", (SOFT, "d/a.png"), None),
]
HARD_LINKED = [
    ("d/hard.png", (HARD, "d/a.png"), b"a"),
    ("harder.png", (HARD, "./d/hard.png"), b"a"),
    ("ahead.png", (HARD, "z.png"), b"z"),
    ("lost.png", (HARD, "y.png"), "is not in the archive"),
    ("z.png", b"z", b"z"),
]


def tar(members, form=tarfile.PAX_FORMAT):
    with tarfile.open(fileobj=(file := io.BytesIO()), mode="w", format=form) as archive:
        for name, content, *_ in members:
            member = tarfile.TarInfo(name)
            if isinstance(content, bytes):
                member.size = len(content)
            else:
                member.type, member.linkname = content
            archive.addfile(member, io.BytesIO(content) if member.isreg() else None)
    return file.getvalue()


def zipped(members):
    with zipfile.ZipFile(file := io.BytesIO(), "w") as archive:
        for name, content, *_ in members:
            member, is_file = zipfile.ZipInfo(name), isinstance(content, bytes)
            member.external_attr = (stat.S_IFREG if is_file else stat.S_IFLNK) << 16
            archive.writestr(member, content if is_file else content[1])
    return file.getvalue()


def rows_of(reader):
    with closing(reader):
        chunk = reader.read(0, reader.count(), Budget())
        contents = [row.error if isinstance(row, Bad) else row.content for row in chunk.rows]
        return list(zip(chunk.ids, contents, strict=True))


def job_rows(folder, content, kind=TarArchive):
    (folder / "archive").write_bytes(content)
    return rows_of(kind(str(folder / "archive"), filtered=True))


def dataset_rows(folder, content, size):
    rows = asyncio.run(OneFile(folder, "shards", content).rows(size))
    return [(name.removeprefix("t/"), row) for name, row in rows]


def check(rows, members):
    expected = {name: result for name, _, result in members if result is not None}
    assert sorted(name for name, _ in rows) == sorted(expected)
    for name, row in rows:
        assert row == expected[name] if isinstance(expected[name], bytes) else expected[name] in row


@pytest.fixture(autouse=True)
def small_windows(monkeypatch):
    monkeypatch.setattr(sources, "WINDOW_BYTES", 12_288)
    monkeypatch.setattr(media, "PART_BYTES", 3_000)


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
@pytest.mark.sampled
def test_each_link_in_a_tar_has_the_same_row_in_jobs_and_splits(tmp_path, pack, form):
    members = [*LINKED, *((name, content, content) for name, content in FILES), *HARD_LINKED]
    content = pack(tar(members, form))
    split, whole = (dataset_rows(tmp_path, content, size) for size in (3, 0))
    assert split == whole == job_rows(tmp_path, content)
    check(split, members)


def test_each_link_in_a_zip_has_a_row(tmp_path):
    check(job_rows(tmp_path, zipped(LINKED), ZipArchive), LINKED)
    with pytest.raises(InvalidArgument, match="symbolic link"):
        only_table(open_zip(io.BytesIO(zipped([("a.csv", (SOFT, "../b.csv"))]))))


def test_links_to_a_replaced_member_mean_what_they_would_on_disk(tmp_path):
    members = [("a", b"old"), ("hard", (HARD, "a")), ("soft", (SOFT, "a")), ("a", b"new"), ("a", (HARD, "a"))]
    assert job_rows(tmp_path, tar(members))[2:] == [("hard", b"old"), ("soft", b"new")]


def test_a_deep_name_beside_a_broken_link_needs_little_memory(tmp_path):
    members = [("d/" * 5_000 + "a.png", b"a"), ("gone.png", (SOFT, "c")), ("folder.png", (SOFT, "d/d"))]
    tracemalloc.start()
    try:
        rows = dict(job_rows(tmp_path, tar(members)))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert "is not in the archive" in rows["gone.png"]
    assert "is a folder" in rows["folder.png"]
    assert peak < 10 * 1024**2


def test_a_link_in_a_later_window_finds_its_target(tmp_path):
    assert dataset_rows(tmp_path, tar([*FILES, ("far.png", (HARD, "0.png"))]), 4) == [*FILES, ("far.png", b"0")]


def test_a_shard_that_is_too_large_to_copy_has_a_row_for_each_link(tmp_path, monkeypatch):
    monkeypatch.setattr(media, "WHOLE_BYTES_MAX", 0)
    members = [*FILES, ("near.png", (HARD, "19.png")), ("far.png", (HARD, "0.png"))]
    *rows, (_, far) = dataset_rows(tmp_path, tar(members), 4)
    assert rows == [*FILES, ("near.png", b"19")]
    assert "is not in the same split" in far


@pytest.mark.parametrize("is_compressed", [False, True])
def test_a_span_that_was_counted_without_links_keeps_its_rows(tmp_path, is_compressed):
    content = tar([("link.png", (SOFT, "1.png")), *FILES[:4]])
    text = None if is_compressed else TextRange(0, 0, 512 + 4 * MEMBER_BYTES, 0)
    (tmp_path / "t").write_bytes(content[: text.end] if text else gzip.compress(content))
    for first in (0, 2):
        piece = Piece("shards", [("t", len(content))], Span(first, first + 2, text))
        rows = rows_of(SplitReader(str(tmp_path / "t"), piece, SIGNATURE, OPTIONS))
        assert rows == [(f"t/{name}", content) for name, content in FILES[first : first + 2]]


@pytest.mark.skipif(not shutil.which("tar"), reason="needs GNU tar")
@pytest.mark.parametrize("form", ["--format=gnu", "--sparse-version=0.0", "--sparse-version=0.1", "--format=pax"])
def test_sparse_files_of_gnu_tar_are_read(tmp_path, form):
    with open(tmp_path / "a.bmp", "wb") as file:
        for at in range(1, 7):
            file.seek(at * 20_000)
            file.write(b"run")
        file.truncate(200_000)
    (tmp_path / "b.bmp").hardlink_to(tmp_path / "a.bmp")
    command = ["tar", "-cSf", "-", "--format=pax", form, "a.bmp", "b.bmp"]
    content = subprocess.run(command, cwd=tmp_path, capture_output=True, check=True).stdout
    assert job_rows(tmp_path, content) == [(name, (tmp_path / name).read_bytes()) for name in ("a.bmp", "b.bmp")]


DAMAGE = {
    "cut after the first member": lambda whole: whole[:MEMBER_BYTES],
    "cut at a window's end": lambda whole: whole[: 12 * MEMBER_BYTES],
    "never closed": lambda whole: whole[: 20 * MEMBER_BYTES],
    "never closed or padded": lambda whole: whole[: 19 * MEMBER_BYTES + 514],
    "cut in a header": lambda whole: whole[: 15 * MEMBER_BYTES + 100],
    "joined": lambda whole: whole * 2,
    "joined after long padding": lambda whole: whole + bytes(2 * 1024**2) + whole,
    "joined to a compressed one": lambda whole: whole + gzip.compress(whole),
    "a header of zeros": lambda whole: whole[:MEMBER_BYTES] + bytes(512) + whole[MEMBER_BYTES + 512 :],
}


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@pytest.mark.sampled
def test_a_tar_that_may_hide_members_is_refused(tmp_path, monkeypatch, damage, pack):
    content = pack(DAMAGE[damage](tar(FILES)))
    monkeypatch.setattr(sources, "WINDOW_BYTES", max(12_288, len(content) - 10_000))
    for size in (0, 3):
        with pytest.raises(InvalidArgument, match="truncated"):
            dataset_rows(tmp_path, content, size)
    with pytest.raises(InvalidArgument, match="truncated"):
        job_rows(tmp_path, content)


@pytest.mark.parametrize("end", [bytes(512), bytes(1024), bytes(10_240), bytes(1024) + b"stale buffer"], ids=len)
def test_the_end_blocks_need_no_padding(tmp_path, end):
    content = tar(FILES)[: 20 * MEMBER_BYTES] + end
    assert dataset_rows(tmp_path, content, 3) == job_rows(tmp_path, content) == FILES


@pytest.mark.parametrize("links", [[], [("b.png", (HARD, "0.png"), b"0"), ("c.png", (SOFT, "1.png"), b"1")]])
def test_a_name_that_tar_was_given_twice_has_one_row(tmp_path, links):
    """As after `find images | tar c -T -`."""
    files = [(name, content, content) for name, content in FILES]
    content = tar([*files, *links, *((name, (HARD, name)) for name, _ in FILES), *links])
    assert len(dataset_rows(tmp_path, content, 4)) == len(files) + len(links)
    check(job_rows(tmp_path, content), [*files, *links])
