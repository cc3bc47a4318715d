"""Files are divided, copied and read by the shipped code, in this process."""

from __future__ import annotations

import asyncio
import gzip
import io
import json
import os
import random

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from idunno.base.errors import InvalidArgument
from idunno.inputs.common import record_file
from idunno.worker.datasets import source as sources
from tests.support.samples.one_file import OneFile
from tests.support.samples.shards import png, shard


def messy_csv(rng):
    separator, end = rng.choice(",;\t"), rng.choice(["\n", "\r\n"])
    odd = [
        "",
        separator * 2,
        "short",
        f'"two{end}1{separator}2{separator}lines"{separator}1{separator}2',
        f'"a ""b"""{separator}x{separator}2',
    ]
    share = rng.choice([0, 0.001, 0.1])
    lines = [
        rng.choice(odd) if rng.random() < share else separator.join([f"{at:05}", f"{at}.5", "1"])
        for at in range(12_000)
    ]
    return rng.choice(["", "\ufeff"]) + end.join([separator.join(["id", "a", "b"]), *lines]) + end * rng.randrange(3)


def messy_json(rng):
    lines = (json.dumps({"id": str(at), "a": at, "b": 1}) for at in range(6_000))
    return "\n".join(
        rng.choice(["", "{broken"]) if at > 5 and rng.random() < 0.01 else line for at, line in enumerate(lines)
    )


@pytest.fixture(autouse=True)
def small_windows(monkeypatch):
    monkeypatch.setattr(sources, "WINDOW_BYTES", 50_000)
    monkeypatch.setattr(record_file, "PART_BYTES", 3_000)


@pytest.mark.parametrize("seed", range(100 if os.environ.get("IDUNNO_LONG") else 6))
@pytest.mark.slow
def test_splits_of_text_have_the_rows_of_the_whole_file(tmp_path, seed):
    rng = random.Random(seed)
    file = OneFile(tmp_path, "csv" if seed % 3 else "jsonl", (messy_csv if seed % 3 else messy_json)(rng).encode())
    rows = asyncio.run(file.rows(rng.randrange(1_000, 3_000)))
    assert max(file.fetched) < 0.8 * file.file.size
    assert rows == asyncio.run(file.rows())


@pytest.mark.parametrize("encode", [lambda text: gzip.compress(text.encode(), 0), lambda text: text.encode("utf-16")])
@pytest.mark.sampled
def test_compressed_or_recoded_text_is_divided_by_rows(tmp_path, encode):
    text = messy_csv(random.Random(1)).lstrip("\ufeff")
    assert asyncio.run(OneFile(tmp_path, "csv", encode(text)).rows(5_000)) == asyncio.run(
        OneFile(tmp_path, "csv", text.encode()).rows()
    )


@pytest.mark.slow
def test_late_escapes_and_fields_are_read_in_every_split(tmp_path):
    text = "id,a,b\n" + ("x,1,\n" * 9_000 + '"32\\"",1,2\n",y",1,2\n') * 3
    lines = ('{"id":"x","a":1}\n' * 9_000 + '{"id":"32\\"","a":1,"b":2}\n{"id":",y","a":1,"b":2}\n') * 3
    rows = asyncio.run(OneFile(tmp_path, "csv", text.encode()).rows(2_000))
    assert rows[-2] == (27_004, '32"', "[1.0, 2.0]")
    assert rows == asyncio.run(OneFile(tmp_path, "jsonl", lines.encode()).rows(2_000))
    assert rows == asyncio.run(OneFile(tmp_path, "", pa.compress(text.encode(), "zstd", asbytes=True)).rows(9_000))


def parquet(rows, group_rows):
    rng, file = np.random.default_rng(0), io.BytesIO()
    table = pa.table({name: rng.random(rows) for name in ["a", *(f"unused{at}" for at in range(27)), "b", "id"]})
    pq.write_table(table, file, row_group_size=group_rows)
    return table, file.getvalue()


@pytest.mark.slow
def test_only_the_needed_columns_and_row_groups_of_parquet_are_fetched(tmp_path):
    table, content = parquet(30_000, 10_000)
    file = OneFile(tmp_path, "parquet", content)
    assert [row[1] for row in asyncio.run(file.rows(10_000))] == table["id"].to_pylist()
    assert sum(file.fetched) < 0.15 * len(content)


@pytest.mark.slow
def test_long_footer_is_fetched_and_a_truncated_file_refused(tmp_path):
    table, content = parquet(500, 10)
    assert [row[1] for row in asyncio.run(OneFile(tmp_path, "", content).rows(333))] == table["id"].to_pylist()
    with pytest.raises(InvalidArgument):
        asyncio.run(OneFile(tmp_path, "parquet", content[:-1]).rows())


@pytest.mark.parametrize("window", [12_288, 12_800, 13_000, 13_824, 24_576, 10**6])
@pytest.mark.sampled
def test_shard_is_divided_wherever_its_windows_end(tmp_path, monkeypatch, window):
    monkeypatch.setattr(sources, "WINDOW_BYTES", window)
    content = shard(range(12))
    expected = [(f"t/{grey}.png", png(grey)) for grey in range(12)]
    assert asyncio.run(OneFile(tmp_path, "shards", content).rows(2)) == expected
    with pytest.raises(InvalidArgument, match="truncated"):
        asyncio.run(OneFile(tmp_path, "shards", content[:40_000]).rows(2))
