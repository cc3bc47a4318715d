"""Images in tables, behind paths and in shards, on a real node."""

from __future__ import annotations

import gzip
import io
import tarfile

import pandas as pd
import pytest

from tests.support.samples.shards import png, shard


def outputs(lake):
    return lake.table()["output"].fillna(-1).tolist()


def test_struct_has_bytes_paths_and_bad_cells(lake):
    lake.put("day=1/b.png", png(2))
    cells = [None, None, {"bytes": png(1), "path": "b.png"}, {"bytes": None, "path": "b.png"}, {"bytes": b"x"}]
    lake.put("day=1/a.parquet", {"id": range(5), "image": cells})
    lake.run("grey", column="image", keep=["id", "day"], batch_size=2)
    assert (lake.table()["id"].tolist(), outputs(lake)) == ([0, 1, 2, 3, 4], [-1, -1, 1, 2, -1])
    lake.run("size", column="image", keep_all=True)
    assert outputs(lake) == [-1, -1, len(png(1)), len(png(2)), 1]


@pytest.mark.parametrize("suffix", ["parquet", "csv", "jsonl"])
def test_image_folder_with_metadata(lake, suffix):
    names = [f"images/{at:03}.png" for at in range(100)]
    for at, name in enumerate(names):
        lake.put(f"train/{name}", png(at))
    lake.put(f"train/metadata.{suffix}", {"file_name": names[::-1], "label": ["cat", "dog"] * 50})
    lake.run("grey", column="file_name", keep=["label"], batch_size=30)
    assert outputs(lake) == list(range(100))[::-1]
    lake.run("grey")
    assert outputs(lake) == list(range(100))
    assert "metadata" in lake.info.note


def test_paths_are_read_only_within_locations(lake, tmp_path):
    inside, outside = lake.folder / "a.png", tmp_path / "a.png"
    inside.write_bytes(png(1))
    outside.write_bytes(png(9))
    (lake.folder / "link.png").symlink_to(outside)
    (lake.folder / "links").symlink_to(tmp_path)
    good = ["../a.png", str(inside), f"file://{inside}"]
    bad = [str(outside), "../link.png", "../links/a.png", "../../../a.png", "https://example.invalid/a", "late.png"]
    lake.put("a.parquet", {"path": good + bad})
    lake.run("grey", column="path")
    assert outputs(lake) == [1] * 3 + [-1] * 6
    lake.put("late.png", png(2))
    assert lake.run("grey", column="path").scored == 0
    lake.run("grey", column="path", retry_errors=True)
    assert outputs(lake)[-1] == 2


def test_a_table_in_the_store_may_name_files_of_a_location(lake):
    lake.put("a.png", png(1))
    lake.put("a.csv", {"path": [str(lake.input / "a.png")]})
    lake.deploy("grey")
    lake.client.put(lake.input / "a.csv", "paths/a.csv")
    assert lake.client.infer("grey", "sdfs:paths/", column="path", output="sdfs:paths-out/").wait().done == 1


def test_members_of_shards_are_rows(lake):
    lake.put("0.tar", shard(range(200)))
    lake.put("1.tar.gz", gzip.compress(shard(range(200, 250))))
    lake.put("0.parquet", {"key": [0]})
    lake.run("grey", batch_size=40)
    assert outputs(lake) == list(range(250))
    assert lake.table()["file"][201] == "1.tar.gz/201.png"
    info = lake.client.infer("grey", lake.input / "0.tar").wait()
    assert (info.done, info.errors) == (200, 0)
    lake.run("size")
    assert len(lake.table()) == 3
    assert "0.tar" in lake.info.note


def test_links_are_rows_and_a_cut_shard_fails(lake):
    with tarfile.open(fileobj=(file := io.BytesIO(shard(range(6)))), mode="a") as archive:
        for name, kind, target in [("a.png", tarfile.LNKTYPE, "1.png"), ("b.png", tarfile.SYMTYPE, "gone.png")]:
            link = tarfile.TarInfo(name)
            link.type, link.linkname = kind, target
            archive.addfile(link)
    lake.put("0.tar", file.getvalue())
    lake.run("grey", batch_size=3)
    assert outputs(lake) == [*range(6), 1, -1]
    info = lake.client.infer("grey", lake.input / "0.tar", max_errors=1).wait()
    assert (info.done, info.errors) == (8, 1)
    lake.put("0.tar", file.getvalue()[:6144])
    lake.put("1.tar", shard([9]))
    (failed,) = lake.run("grey", state="failed").failed_files
    assert "lacks the end blocks" in str(failed)
    assert outputs(lake) == [*range(6), 1, -1, 9]


def test_ordinary_job_takes_a_file_or_a_frame(lake):
    frame = pd.DataFrame({"id": [7, 8, 9], "image": [png(1), None, png(3)]})
    lake.put("a.parquet", frame)
    lake.deploy("grey")
    for data in (lake.input / "a.parquet", frame):
        job = lake.client.infer("grey", data, column="image", keep=["id"], max_errors=1)
        lake.client.save_results(job, lake.folder / "scores.parquet")
        found = pd.read_parquet(lake.folder / "scores.parquet")
        assert found[["id", "output"]].fillna(-1).to_numpy().tolist() == [[7, 1], [8, -1], [9, 3]]


def test_application_reads_paths_and_shards(lake):
    lake.put("paths/a.png", png(3))
    lake.put("paths/a.csv", {"id": [1, 2], "path": ["a.png", "gone.png"]})
    lake.put("shards/a.tar", shard(range(5)))
    for name in ("grey", "size"):
        lake.deploy(name)
    lake.client.set_application("both", ["mean:grey=1,size=1"])
    lake.run("both", source="in/paths/", column="path", keep=["id"])
    assert outputs(lake) == [(3 + len(png(3))) / 2, -1]
    lake.run("both", source="in/shards/", output="members/", batch_size=2)
    assert pd.read_parquet(lake.folder / "members")["file"].tolist() == [f"a.tar/{at}.png" for at in range(5)]
