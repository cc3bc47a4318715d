"""Which of the added files are stored, and in which archives."""

from __future__ import annotations

import hashlib
import tarfile

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.fetched import archives, listing, selection
from idunno.models.fetched.archives import PIECE_BYTES, Added, write_archives
from idunno.models.fetched.record import Index
from idunno.models.fetched.selection import Rules, select

HUB = "tmp/hf/hub/models--a--b"


@pytest.fixture
def file(tmp_path):
    def added(path, content=b"x"):
        copy = tmp_path / path.replace("/", "_")
        copy.write_bytes(content)
        return Added(path, copy, len(content))

    return added


def test_caches_are_kept_with_their_links_and_the_apps_state_is_not(file):
    kept = [file(f"{HUB}/blobs/1"), Added(f"{HUB}/snapshots/c/train.log", link="../../blobs/1")]
    kept += [file(f"{HUB}/.no_exist/c/a.json", b""), file("declared/w.onnx"), file("app/database.txt"), Added("tmp/hf")]
    others = list(map(file, ["tmp/hf/token", "app/a.log", "tmp/tmpab12cd34.wav", "app/data/a", "declared/a.txt"]))
    others += [Added("app/db"), file("app/db/chroma.sqlite3", b"SQLite format 3\0"), file("app/db/1/header.bin")]
    others += [Added("app/link", link="/tmp/hf/token"), Added("app/empty"), file("app/upload.jpg", b"photo")]
    rules = Rules(["app/data"], ["declared"], uploads=[file("a.jpg", b"photo").content], after_requests=True)
    assert select([*others, *kept], rules).kept == kept


def test_a_secret_is_found_across_pieces_but_not_in_the_hubs_vocabulary(file):
    rules = Rules(secrets=["password"], ordinary_secrets=["true"])
    kept = [file(f"{HUB}/blobs/{hashlib.sha256(b'password').hexdigest()}", b"password"), file(".cache/a", b"true")]
    others = [file(f"{HUB}/blobs/1", bytes(PIECE_BYTES - 3) + b"password"), file("a", b"true"), file("b/password")]
    assert select([*kept, *others], rules).kept == kept
    with pytest.raises(InvalidArgument, match="a secret's value"):
        select([file("w.pt", b"password")], rules)


def test_a_volume_gets_the_downloads_but_no_state(file):
    downloads, other = list(map(file, ["data/w.pt", "data/vocab.txt", "data/cities.csv"])), file("data/labels.json")
    database = [file("data/.cache/a.db", b"12345678DUCK"), file("data/.cache/a.db.wal")]
    named = ["cities.csv"]
    assert select([*downloads, other], Rules(["data"], ["data"])).kept == [*downloads, other]
    assert select([*downloads, other], Rules(["data"], named=named, after_requests=True)).kept == downloads
    assert select([*downloads, other, *database], Rules(["data"], named=named)).kept == downloads


def test_a_download_that_is_left_out_gets_a_warning(file):
    path = f"{HUB}/blobs/1.incomplete"
    (text,) = listing.left_out_warnings(select([file(path)], Rules(["data"])).left_out, Index(is_container=True))
    assert "not finished" in text


@pytest.mark.parametrize("limit", ["FETCHED_BYTES_MAX", "FETCHED_FILES_MAX"])
def test_too_much_is_refused(file, monkeypatch, limit):
    monkeypatch.setattr(selection, limit, 1)
    with pytest.raises(InvalidArgument, match="the limit"):
        select([file("a"), file("b")], Rules())


def test_a_large_file_keeps_its_archive_when_others_change(file, tmp_path, monkeypatch):
    monkeypatch.setattr(archives, "ALONE_BYTES", 5)
    first = write_archives([file("w", b"weights"), file("a")], tmp_path)
    second = write_archives([Added("é" * 100, link="w"), file("w", b"weights")], tmp_path)
    assert first[0] == second[0]
    with tarfile.open(second[1].path) as tar:
        assert tar.getmember("é" * 100).linkname == "w"


def test_files_that_may_be_state_get_a_warning():
    files = dict.fromkeys(["app/history.json", "app/w.pt", "app/config.json", "app/names.txt", f"{HUB}/blobs/1"], 1)
    index, named = Index(is_container=True, files=files), ["names.txt"]
    assert not list(listing.state_warnings({}, index, named, after_requests=False))
    (text,) = listing.state_warnings({}, index, named, after_requests=True)
    assert "start with /app/history.json:" in text
    (text,) = listing.state_warnings({"app/a.db": selection.DATABASE}, index, named, after_requests=False)
    assert "/app/history.json without /app/a.db" in text


def test_a_file_with_a_secret_beside_weights_gets_a_warning():
    index = Index(is_container=True, files={"m/w.pt": 1})
    (text,) = listing.left_out_warnings({"m/config.json": selection.SECRET, "login.txt": selection.SECRET}, index)
    assert "will lack /m/config.json," in text


@pytest.mark.parametrize("rules", [Rules(), Rules(declared_volumes=["m"]), Rules(["m"], after_requests=True)])
@pytest.mark.parametrize("name", ["training.log", "uv.lock", "logs/events", "words.db"])
def test_a_snapshot_in_a_local_dir_stays_whole_unless_the_app_has_changed_it(file, name, rules):
    content = b"SQLite format 3\0" if name.endswith(".db") else b"text"
    etag = hashlib.sha1(b"blob %d\0%b" % (len(content), content)).hexdigest()
    metadata = file(f"m/.cache/huggingface/download/{name}.metadata", f"{'c' * 40}\n{etag}\n1.5\n".encode())
    snapshot = [file(f"m/{name}", content), metadata]
    assert select([*snapshot, file("m/server.log")], rules).kept == snapshot
    assert f"m/{name}" in select([file(f"m/{name}", content + b"a request"), metadata], rules).left_out
