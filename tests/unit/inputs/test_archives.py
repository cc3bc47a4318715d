# Archives as people pack them: names in old encodings, files that nobody meant as rows, methods
# that are not read.
from __future__ import annotations

import io
import tarfile
import zipfile
from pathlib import Path

import pytest

from idunno.base.errors import InvalidArgument
from idunno.formats.archive_names import NUMBERED, PATHS_IN_COMMENTS
from idunno.inputs.common.rows import Bad, Budget, EncodedImage
from idunno.inputs.images.archives import TarArchive, ZipArchive, only_table, open_zip
from tests.support.worker import zipped

BESIDE = {
    "trip/a.jpg": b"a",
    "trip/Thumbs.db": b"x",
    "trip/desktop.ini": b"x",
    "trip/@eaDir/a.jpg": b"x",
    "trip/.DS_Store": b"x",
    "__MACOSX/trip/._a.jpg": b"x",
    "trip/labels.csv": b"x",
    "trip/README.txt": b"x",
    "trip/b": b"b",
    "trip/scan.pdf": b"%PDF",
}


def zip_at(path: Path, content: bytes) -> str:
    path.write_bytes(content)
    return str(path)


def queries(path: str, filtered: bool = True) -> list[str | int]:
    archive = ZipArchive(path, filtered=filtered)
    try:
        return archive.read(0, archive.count(), Budget()).ids
    finally:
        archive.close()


def unmarked(name: bytes) -> bytes:
    """A zip with one picture whose name is these bytes, without the mark for UTF-8."""
    stand_in = "x" * len(name)
    return zipped({stand_in: b"picture"}).replace(stand_in.encode(), name)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("Köln/Straße.jpg".encode(), "Köln/Straße.jpg"),  # macOS
        ("Köln/Größe.jpg".encode("cp437"), "Köln/Größe.jpg"),  # Windows
        ("東京.jpg".encode(), "東京.jpg"),
        (b"trip\\a.jpg", "trip/a.jpg"),
        (b"plain.jpg", "plain.jpg"),
    ],
)
def test_a_name_is_what_its_maker_wrote(tmp_path: Path, name: bytes, expected: str) -> None:
    assert queries(zip_at(tmp_path / "a.zip", unmarked(name))) == [expected]


def test_a_marked_name_is_taken_as_it_is(tmp_path: Path) -> None:
    assert queries(zip_at(tmp_path / "a.zip", zipped({"é/ü.jpg": b""}))) == ["é/ü.jpg"]


def test_names_of_old_tar_archives_are_read(tmp_path: Path) -> None:
    with tarfile.open(tmp_path / "a.tar", "w", format=tarfile.GNU_FORMAT, encoding="latin-1") as archive:
        for name in ("Köln.jpg", "Käln.jpg", "notes.txt"):
            archive.addfile(tarfile.TarInfo(name), io.BytesIO())
    archive = TarArchive(str(tmp_path / "a.tar"), filtered=True)
    assert archive.read(0, 2, Budget()).ids == ["Köln.jpg", "Käln.jpg"]
    assert archive.note == "skipped files that are not images: notes.txt"
    archive.close()


def test_what_nobody_meant_as_a_row_is_skipped(tmp_path: Path) -> None:
    path = zip_at(tmp_path / "a.zip", zipped(BESIDE))
    assert queries(path) == ["trip/a.jpg", "trip/b", "trip/scan.pdf"]
    archive = ZipArchive(path, filtered=True)
    assert archive.note == "skipped files that are not images: trip/labels.csv, trip/README.txt"
    assert [row.content for row in archive.read(0, 3, Budget()).rows if isinstance(row, EncodedImage)][:2] == [
        b"a",
        b"b",
    ]
    archive.close()


def test_jobs_of_the_first_rules_keep_their_members(tmp_path: Path) -> None:
    path = zip_at(tmp_path / "a.zip", zipped(BESIDE))
    assert queries(path, filtered=False) == [name for name in BESIDE if "/." not in name and "__MACOSX" not in name]
    assert queries(zip_at(tmp_path / "b.zip", unmarked("ö.jpg".encode())), filtered=False) == ["├╢.jpg"]


def test_every_path_of_a_list_is_a_row(tmp_path: Path) -> None:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        archive.comment = PATHS_IN_COMMENTS
        archive.writestr("a.txt", b"")
        archive.writestr("b.jpg", b"")
    assert queries(zip_at(tmp_path / "a.zip", out.getvalue())) == ["a.txt", "b.jpg"]


def test_images_without_names_are_numbered_as_rows_are(tmp_path: Path) -> None:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        archive.comment = NUMBERED
        for number in range(3):
            archive.writestr(str(number), b"")
    assert queries(zip_at(tmp_path / "a.zip", out.getvalue())) == [0, 1, 2]


def test_an_archive_of_texts_says_what_to_do(tmp_path: Path) -> None:
    path = zip_at(tmp_path / "a.zip", zipped({f"{n}.txt": b"" for n in range(7)}))
    with pytest.raises(InvalidArgument, match=r"no images, only 0.txt, .* 4.txt and 2 more: give a table by itself"):
        ZipArchive(path, filtered=True)


def test_a_table_alone_in_a_zip_is_found() -> None:
    def table(content: bytes) -> bytes | None:
        found = only_table(open_zip(io.BytesIO(content)))
        return None if found is None else found.read()

    assert table(zipped({"data/iris.csv": b"1,2", "__MACOSX/data/._iris.csv": b"", "desktop.ini": b""})) == b"1,2"
    assert table(zipped({"a.csv": b"", "b.csv": b""})) is None
    assert table(zipped({"photo.JPG": b""})) is None
    encrypted = bytearray(zipped({"a.csv": b"1,2"}))
    encrypted[encrypted.rindex(b"PK\1\2") + 8] |= 1
    with pytest.raises(InvalidArgument, match=r"a.csv in the zip archive is encrypted: archive it without a password"):
        table(bytes(encrypted))


def test_members_that_cannot_be_unpacked_say_how_to_pack_them(tmp_path: Path) -> None:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as made:
        made.writestr("a.jpg", b"a" * 99, zipfile.ZIP_BZIP2)
        made.writestr("b.jpg", b"b" * 99, zipfile.ZIP_LZMA)
        made.writestr("c.jpg", b"c")
    content = bytearray(out.getvalue())
    content[content.rindex(b"PK\1\2") + 8] |= 1  # the last one is marked as encrypted
    archive = ZipArchive(zip_at(tmp_path / "a.zip", bytes(content)), filtered=True)
    rows = list(archive.read(0, 3, Budget()).rows)
    archive.close()
    assert rows == [
        Bad("is compressed by bzip2, which is not supported: use deflate or none"),
        Bad("is compressed by LZMA, which is not supported: use deflate or none"),
        Bad("is encrypted: archive it without a password"),
    ]
