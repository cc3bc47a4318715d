"""Standard CSV and Spark's, with backslashes and quotation marks wherever a cell can have them."""

from __future__ import annotations

import asyncio
import csv
import io
import os
import random
import re

import pytest

from idunno.base.errors import InvalidArgument
from idunno.inputs.common import record_file
from idunno.inputs.common.rows import Chunk
from idunno.models.options import Options
from idunno.worker.datasets import source as sources
from tests.support.frames import read_all
from tests.support.samples.one_file import OneFile
from tests.support.tables import TEXT

SEEDS = range(100 if os.environ.get("IDUNNO_LONG") else 8)
PIECES = ["a", "\\", '\\"', '\\"\n', '"', ",", "\n", "\n7,", "\r\n", " "]


@pytest.fixture(autouse=True)
def small_windows(monkeypatch):
    monkeypatch.setattr(sources, "WINDOW_BYTES", 16_000)
    monkeypatch.setattr(record_file, "PART_BYTES", 500)


def standard(records, **settings):
    csv.writer(file := io.StringIO(), **settings).writerows(records)
    return file.getvalue()


def spark(records):
    def cell(text):
        escaped = text.replace("\\", "\\\\").replace('"', '\\"')
        return f'"{escaped}"' if set(text) & set('",\r\n') else text

    return "".join(",".join(cell(str(one)) for one in record) + "\n" for record in records)


def odd_texts(rng, pieces, before):
    """A few odd ones, far apart or side by side, after `before` plain ones."""
    texts = [f"t{at}" for at in range(before + 1_500)]
    for at in rng.sample(range(before, before + rng.choice([30, 1_500])), rng.choice([1, 3, 30])):
        texts[at] = "".join(rng.choices(pieces, k=rng.randint(1, 5)))
    return texts


def read(path, content):
    path.write_bytes(content.encode())
    return Chunk.joined(read_all(path, TEXT, Options(keep=("text",)), step=97)).kept["text"].to_pylist()


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("before", [0, 985, 1_100])
@pytest.mark.sampled
def test_what_pythons_writer_wrote_is_read(tmp_path, seed, before):
    rng = random.Random(seed)
    texts = odd_texts(rng, PIECES, before)
    settings = {"quoting": rng.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]), "lineterminator": rng.choice(["\n", "\r\n"])}
    records = [("id", "text"), *enumerate(texts)]
    assert read(tmp_path / "t", standard(records, **settings)) == texts


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("before", [0, 985, 1_100])
@pytest.mark.sampled
def test_what_spark_wrote_is_read(tmp_path, seed, before):
    texts = odd_texts(random.Random(seed), ["a", '"', '"\n', '\\a"', ",", "\n"], before)
    texts = [re.sub(r'^([^"]*"),', r"\1a,", text) for text in texts]  # else a cell may have two valid readings
    assert read(tmp_path / "t", spark([("text", "id"), *((text, at) for at, text in enumerate(texts))])) == texts


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("write", "pieces"), [(standard, PIECES), (spark, ["a", '"', '"\n', ",", "\n"])])
@pytest.mark.sampled
def test_splits_have_the_rows_that_were_written(tmp_path, seed, write, pieces):
    rng = random.Random(seed)
    texts = odd_texts(rng, pieces, rng.choice([985, 1_100]))
    file = OneFile(tmp_path, "csv", write([("id", "a", "b"), *((text, 1, 2) for text in texts)]).encode())
    assert asyncio.run(file.rows(300)) == [(at, text, "[1.0, 2.0]") for at, text in enumerate(texts)]


@pytest.mark.parametrize("before", [0, 998, 1_500])
@pytest.mark.parametrize("text", ['Steps:\nopen C:\\temp\\"\n7,then restart\nthanks', 'a\\"\n7,b', 'a\\"\n7,b\n'])
@pytest.mark.sampled
def test_a_line_that_ends_like_an_escape_does_not_end_its_cell(tmp_path, before, text):
    texts = [*["plain"] * before, text, "last"]
    assert read(tmp_path / "t", standard([("id", "text"), *enumerate(texts)])) == texts


def test_a_blank_before_a_quotation_mark_inside_a_cell_strips_no_other_cell(tmp_path):
    texts = ['he said, "no"', "  indented", "last"]
    assert read(tmp_path / "t", standard([("id", "text"), *enumerate(texts)])) == texts


@pytest.mark.parametrize("before", ["", "1,plain\n" * 1_500, '1,"a\nb\nc\nd"\n'], ids=["first", "late", "prose"])
def test_two_valid_readings_are_refused(tmp_path, before):
    content = "id,text\n" + before + '2,"C:\\"\n3,a disk of 5"\n'
    with pytest.raises(InvalidArgument, match="may end its cell, or be an escaped quotation mark"):
        read(tmp_path / "t", content)


def test_the_tables_width_decides_between_two_readings(tmp_path):
    above = "id,text,size\n" + "1,plain,1\n" * 1_500
    assert read(tmp_path / "t", above + '2,"C:\\",1\n3,disk,5"\n')[-2:] == ["C:\\", "disk"]
    assert read(tmp_path / "t", above + '2,"32\\"\nwide",1\n')[-2:] == ["plain", '32"\nwide']


@pytest.mark.parametrize("step", [1, -1])
def test_a_late_unquoted_cell_of_spark_may_end_in_a_backslash(tmp_path, step):
    texts = ['say "hi" twice', *["plain"] * 1_100, "two\\\nlines", "C:\\tmp\\", "next"]
    records = [record[::step] for record in [("id", "text"), *enumerate(texts)]]
    assert read(tmp_path / "t", spark(records)) == texts
    with_stray_mark = spark(records).replace('"two\\\\\nlines"', '5" disk')
    assert read(tmp_path / "t", with_stray_mark)[-3:] == ['5" disk', *texts[-2:]]


def test_an_escape_on_an_inner_line_shows_quoted_cells(tmp_path):
    texts = ['Dear all\nsay "hi" twice\nbye', *["plain"] * 1_100, "C:\\tmp\\", "next"]
    assert read(tmp_path / "t", spark([("id", "text"), *enumerate(texts)])) == texts


def test_a_quoted_header_does_not_hide_the_samples_width(tmp_path):
    texts = ["plain", '27"\nblack', "C:\\a, b"]
    assert read(tmp_path / "t", '"id","text","k"\n' + spark([(1, text, 7) for text in texts])) == texts


def test_a_writer_that_quotes_nothing_escapes_separators_and_line_breaks(tmp_path):
    texts = ['say "hi"', *["plain"] * 1_100, "a,b", "two\nlines", "last"]
    settings = {"quoting": csv.QUOTE_NONE, "escapechar": "\\"}
    assert read(tmp_path / "t", '"id","text"\n' + standard(enumerate(texts), **settings)) == texts


def test_the_samples_width_shows_sparks_quoting(tmp_path):
    texts = ['27"\nblack', "C:\\a, b"]
    assert read(tmp_path / "t", spark([("id", "text", "k"), *((1, text, 7) for text in texts)])) == texts
