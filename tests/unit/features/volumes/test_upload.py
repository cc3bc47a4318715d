"""A user's folder on its way into a volume."""

import asyncio
import io
import os

import pytest

from idunno.base.errors import InvalidArgument
from idunno.features.volumes.client import upload
from idunno.sandbox.volumes import incoming
from idunno.sandbox.volumes.places import Places

LIMIT = 10**6


@pytest.fixture
def top(tmp_path):
    (tmp_path / "saved/data/empty").mkdir(parents=True)
    (tmp_path / "saved/data/né\n.txt").write_text("new")
    return tmp_path / "saved"


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "volume/files").mkdir(parents=True)
    return tmp_path / "volume"


def packed(top, entries=None):
    return io.BytesIO(asyncio.run(upload.source_of(top, entries or upload.entries_of(top, LIMIT))(10 * LIMIT)))


def test_links_and_holes_arrive_and_the_project_does_not_fill_the_path_again(top, folder, tmp_path):
    (tmp_path / "seed").mkdir()
    (tmp_path / "seed/first").write_text("seed")
    Places(folder / "files", print).prepare("data", tmp_path / "seed")
    (top / "data/soft").symlink_to("hard")
    os.link(top / "data/né\n.txt", top / "data/hard")
    with open(top / "data/sparse", "wb") as file:
        file.truncate(5 * LIMIT)
    incoming.unpack(packed(top), folder, None, LIMIT, 0)
    incoming.exchange(folder, "r1")
    data = Places(folder / "files", print).prepare("data", tmp_path / "seed").path
    assert sorted(os.listdir(data)) == sorted(os.listdir(top / "data"))
    assert (data / "soft").samefile(data / "né\n.txt")
    assert (data / "sparse").read_bytes() == bytes(5 * LIMIT)


def test_an_interrupted_exchange_is_finished_and_never_undone(top, folder):
    incoming.unpack(packed(top), folder, None, LIMIT, 0)
    assert not incoming.finish_exchange(folder, "r1")
    incoming.exchange(folder, "r1")
    (folder / "files").rename(folder / incoming.INCOMING)  # as between its two renames
    assert [incoming.finish_exchange(folder, one) for one in ("r1", "r1", "r2")] == [True, True, False]
    assert (folder / "files/data/né\n.txt").read_text() == "new"


@pytest.mark.parametrize(
    "add", [os.mkfifo, lambda path: path.symlink_to("../../outside"), lambda path: path.write_bytes(b"x" * LIMIT)]
)
def test_what_a_volume_cannot_take_is_refused(top, add):
    add(top / "data/odd")
    with pytest.raises(InvalidArgument):
        upload.entries_of(top, LIMIT)


def test_the_holder_enforces_the_limit_too(top, folder):
    with pytest.raises(OSError, match="size limit"):
        incoming.unpack(packed(top), folder, None, 10_000, 0)


def test_a_file_that_changes_meanwhile_fails_the_upload(top):
    entries = upload.entries_of(top, LIMIT)
    (top / "data/né\n.txt").write_text("newer")
    with pytest.raises(InvalidArgument):
        packed(top, entries)


def test_a_folder_of_another_layout_is_refused_or_explained(top):
    def warnings(where, *places, keeps=False):
        return list(upload.layout_warnings(where, upload.entries_of(where, LIMIT), places, keeps=keeps))

    assert not warnings(top, "data")
    with pytest.raises(InvalidArgument):
        warnings(top / "data", "data")
    (top / "stray").touch()
    lacking, unseen = warnings(top, "data", "app.db")
    assert "app.db" in lacking
    assert "stray" in unseen
    assert (warnings(top, keeps=True), warnings(top, "data", "app.db", keeps=True)) == ([], [lacking])
