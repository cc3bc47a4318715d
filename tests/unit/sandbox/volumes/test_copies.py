"""A volume's files on their way through the mirror and a copy."""

import io
import mmap
import os
import random

import pytest

from idunno.base.errors import Corrupt, InvalidArgument
from idunno.formats.volume_copies import FILE, HARD_LINK, LINK, Entry, extract
from idunno.sandbox.volumes import mirror, packing, parts, trees
from idunno.sandbox.volumes.mirror import Mirror


@pytest.fixture
def top(tmp_path):
    (tmp_path / "files/data").mkdir(parents=True)
    (tmp_path / "files/data/a").write_text("first")
    return tmp_path / "files"


def copy_of(content):
    return io.BytesIO(b"".join(chunk for _, chunk in parts.chunks(content, 1000)))


def test_a_copy_keeps_holes_links_and_odd_names_and_follows_no_link(top, tmp_path):
    (tmp_path / "outside").write_text("not the app's")
    (top / "link").symlink_to(tmp_path / "outside")
    (top / "same").hardlink_to(top / "data/a")
    (top / "line\n\udcff").touch(0o700)
    os.mkfifo(top / "pipe")
    with open(top / "sparse", "wb") as file:
        file.seek(10**10)
        file.write(b"x")
        file.truncate(10**11)
    local, new = Mirror(tmp_path / "mirror"), tmp_path / "new"
    local.update(top, None)
    copy = copy_of(local.content())
    assert copy.getvalue() == copy_of(packing.content(top, None)).getvalue()
    assert b"not the app's" not in copy.getvalue()
    packing.unpack(copy, new, None)
    assert copy_of(packing.content(new, None)).getvalue() == copy.getvalue()
    assert sorted(os.listdir(new)) == ["data", "line\n\udcff", "link", "same", "sparse"]
    assert (new / "same").samefile(new / "data/a")
    assert trees.stored_bytes(new) < 10**6 < (new / "sparse").stat().st_size


def test_the_mirror_notices_writes_through_a_mapping_that_has_ended(top, tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "RECENT_NS", -(10**9))

    def update(*mapped):
        local = Mirror(tmp_path / "mirror")
        local.update(top, None, mapped)
        local.save()
        return local.digest(), copy_of(local.content()).getvalue()

    with open(top / "data/a", "r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        inode = os.fstat(file.fileno()).st_ino
        memory[:] = b"again"
        before = update(inode)
        assert update(inode) == before
        memory[:] = b"third"
    digest, copy = update()
    assert digest != before[0]
    assert b"third" in copy


def test_the_mirror_drops_removed_files_and_leaves_the_reserve(top, tmp_path, monkeypatch):
    Mirror(tmp_path / "small", 1 << 60).update(top, None)
    monkeypatch.setattr(mirror, "SMALL_BYTES", 0)
    with pytest.raises(OSError, match="no room"):
        Mirror(tmp_path / "mirror", 1 << 60).update(top, None)
    local = Mirror(tmp_path / "mirror")
    local.update(top, None)
    before = local.digest()
    (top / "data/a").unlink()
    local.update(top, None)
    assert local.digest() != before
    local.save()
    assert len(os.listdir(tmp_path / "mirror")) == 1


def test_a_new_file_changes_few_parts():
    rng = random.Random(1)
    files = [(Entry(f"{number}", FILE, size=500), [(0, rng.randbytes(500))]) for number in range(500)]
    before, after = parts.listed(files[1:], 8192), parts.listed(files, 8192)
    assert len(after) > 20
    assert len(set(after) - set(before)) <= 2


def test_a_user_gets_only_links_that_stay_in_the_folder(top, tmp_path):
    for name, target in {"good": "../data/a", "root": "/x", "up": "../../x", "via": "good/../.."}.items():
        (top / "data" / name).symlink_to(target)
    assert extract(copy_of(packing.content(top, None)), tmp_path / "out") == ["data/root", "data/up", "data/via"]
    assert (tmp_path / "out/data/good").read_text() == "first"
    with pytest.raises(InvalidArgument, match="not empty"):
        extract(copy_of([]), tmp_path / "out")


@pytest.mark.parametrize(
    "entries",
    [
        [Entry("../x", FILE)],
        [Entry("a", LINK, target=".."), Entry("a/x", FILE)],
        [Entry("a", LINK, target="../x"), Entry("a", FILE)],
        [Entry("a", HARD_LINK, target="../x")],
        [Entry("a", FILE, size="1")],
    ],
)
def test_an_invalid_copy_is_refused(tmp_path, entries):
    with pytest.raises(Corrupt):
        packing.unpack(copy_of((entry, ()) for entry in entries), tmp_path / "out", None)
    assert os.listdir(tmp_path) == ["out"]


@pytest.mark.parametrize("missing", [1, 15, 40])
def test_a_truncated_copy_is_refused(top, tmp_path, missing):
    with pytest.raises(Corrupt):
        extract(io.BytesIO(copy_of(packing.content(top, None)).getvalue()[:-missing]), tmp_path / "out")
