# Results as a table: its columns, their types, and the files.
from __future__ import annotations

import csv
import datetime
import io
import json
import zipfile
from decimal import Decimal

import msgspec
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from python_calamine import CalamineWorkbook

from idunno.base.errors import Corrupt, InvalidArgument, TooLarge
from idunno.client.tables.result_table import ResultTable
from idunno.formats import writers
from idunno.models import results
from idunno.models.results import Block
from tests.needs import needs_time_zones
from tests.unit.client.tables.blocks import arrow, keeping, kept, of_arrays, of_json, written


def csv_rows(file):
    return list(csv.reader(io.TextIOWrapper(file, "utf-8", newline="")))


RANKED = [{"label": "b", "score": 0.7}, {"label": "a", "score": 0.3}]


@pytest.mark.parametrize(
    ("output", "labels", "columns"),
    [
        (3.2, (), {"output": 3.2}),
        ([[3.2]], (), {"output": 3.2}),
        ([1, 2], (), {"output_0": 1, "output_1": 2}),
        ([1.5, 2.5], ("a", "b"), {"output_a": 1.5, "output_b": 2.5}),
        ({"label": "b", "probabilities": [0.3, 0.7]}, "ab", {"label": "b", "probability_a": 0.3, "probability_b": 0.7}),
        ({"probabilities": [0.3, 0.7]}, (), {"probabilities_0": 0.3, "probabilities_1": 0.7}),
        ({"output_label": 7, "output_probability": {"7": 1.0}}, (), {"label": 7, "probability_7": 1.0}),
        ({"at": [1, 2], "to": [3, 4]}, "ab", {"at_0": 1, "at_1": 2, "to_0": 3, "to_1": 4}),
        (RANKED, (), {"label": "b", "score": 0.7, "label_2": "a", "score_2": 0.3}),
        ({"box": {"x": 1, "y": None}, "tags": []}, (), {"box_x": 1, "box_y": None, "tags": []}),
        ({"query": 1, "error": 2}, (), {"prediction_query": 1, "prediction_error": 2}),
        ({}, (), {"output": "{}"}),
        ([0.5] * 2_049, (), {"output": [0.5] * 2_049}),
    ],
)
def test_the_columns_of_an_output(output, labels, columns):
    (row,) = arrow(of_json(output), labels=labels).to_pylist()
    assert list(row.items()) == [("query", 0), *columns.items()]


@pytest.mark.parametrize(
    ("one", "other", "cells"),
    [
        (1, 2.5, [1.0, 2.5]),
        (None, True, [None, True]),
        (2**60 + 1, 0.5, [str(2**60 + 1), "0.5"]),
        (2**70, "a", [str(2**70), "a"]),
        (["a"], ["b", "c"], [["a"], ["b", "c"]]),
        ([1], {"a": 1}, ["[1]", '{"a":1}']),
    ],
)
def test_the_type_of_a_column_does_not_depend_on_the_blocks(one, other, cells):
    apart, together = arrow(of_json(one), of_json(other, first=1)), arrow(of_json(one, other))
    assert apart.equals(together)
    assert apart["output"].to_pylist() == cells


@pytest.mark.parametrize("width", [2, 3_000])
def test_arrays_and_their_json_give_the_same_table(width):
    scores = np.random.default_rng(0).random((4, width), np.float32)
    block = of_arrays(label=np.arange(4, dtype=np.int8), probabilities=scores)
    as_json = results.of_lines(0, b"".join(results.lines(block)).splitlines())
    assert arrow(block, as_json, labels="ab").equals(arrow(as_json, as_json, labels="ab"))
    assert json.loads(next(results.lines(block)).splitlines()[0])["output"]["probabilities"] == scores[0].tolist()


def test_lines_of_a_large_block_keep_errors_and_ids_in_place():
    errors, ids = {0: "first", 4_999: "last", 2_000: "bad"}, [f"r{at}" for at in range(5_000)]
    block = msgspec.structs.replace(of_arrays(n=np.arange(4_997)), count=5_000, errors=errors, ids=ids)
    pieces = list(results.lines(block))
    assert len(pieces) > 1
    assert b"".join(pieces) == results.json_lines(ids, ({"n": n} for n in range(4_997)), errors)


def test_failed_rows_keep_their_place_and_their_kept_values():
    mixed = of_json({"id": 1}, {"id": 2}, count=3, errors={1: "bad"}, kept=kept(id=["a", "b", "c"]))
    file, notes = written("csv", mixed, Block(3, 1, errors={0: "task failed"}))
    assert file.read() == b"id,prediction_id,error\na,1,\nb,,bad\nc,2,\n,,task failed\n"
    assert notes[0].startswith("1 rows have no values in the kept columns")


@pytest.mark.parametrize(
    ("cells", "kind"),
    [
        (["1", "", "-20", str(2**63 - 1)], pa.int64()),
        (["1", "9.90", "0.30000000000000004", "1.2345678901234568e-05"], pa.float64()),
        *((["1", odd], pa.string()) for odd in ("007", "+49", "12e3", "NA", " 2", "1" * 20, "1" + "0" * 19)),
        (["0.5", "9007199254740993"], pa.string()),
        (["0.1234567890123456789"], pa.string()),
        (["", ""], pa.string()),
    ],
)
def test_kept_text_becomes_numbers_only_without_loss(cells, kind):
    blocks = [keeping(untyped=True, c=[cell]) for cell in cells]
    column = pq.read_table(written("parquet", *blocks)[0])["c"]
    parse = {pa.int64(): int, pa.float64(): float}.get(kind)
    assert column.type == kind
    assert column.to_pylist() == [cell if parse is None else parse(cell) if cell else None for cell in cells]
    assert [row[0] for row in csv_rows(written("csv", *blocks)[0])[1:]] == cells


@needs_time_zones
def test_kept_columns_keep_their_types_in_every_format():
    day = datetime.datetime(2025, 1, 31, 12)
    columns = {
        "at": [day],
        "zoned": [day.replace(tzinfo=datetime.UTC)],
        "kind": pa.array(["x"]).dictionary_encode(),
        "price": [Decimal("1.50")],
        "id": [2**60],
        "raw": [b"\xff"],
        "tags": [["a", "b"]],
    }
    block = keeping(**columns)
    assert (
        pq.read_table(written("parquet", block)[0]).drop_columns("output").to_pydict() == pa.table(columns).to_pydict()
    )
    as_text = ["2025-01-31 12:00:00Z", "x", "1.50", str(2**60), "/w==", '["a","b"]']
    assert csv_rows(written("csv", block)[0])[1] == ["2025-01-31 12:00:00", *as_text, "1"]
    sheet = CalamineWorkbook.from_filelike(written("xlsx", block)[0]).get_sheet_by_index(0)
    assert sheet.to_python()[1] == [day, *as_text[:2], 1.5, *as_text[3:], 1]
    assert arrow(block, keep=["id"]).column_names == ["id", "output"]
    with pytest.raises(InvalidArgument, match="not name"):
        arrow(block, keep=["name"])


def test_names_that_differ_only_by_case_get_a_prefix_unless_kept():
    columns = kept(Label=[1, 2], ERROR=[3, 4], id=[5, 6], ID=[7, 8])
    file, (note,) = written("csv", of_json({"label": "a"}, count=2, errors={1: "bad"}, kept=columns))
    assert file.read() == b"Label,ERROR,id,ID,prediction_label,prediction_error\n1,3,5,7,a,\n2,4,6,8,,bad\n"
    assert [name in note for name in ("id", "ID", "Label")] == [True, True, False]


def test_a_column_with_another_type_in_each_block_loses_nothing():
    assert arrow(keeping(c=[None]), keeping(c=[1]), keeping(c=[2.5]))["c"].to_pylist() == [None, 1.0, 2.5]
    assert arrow(keeping(c=[1]), keeping(c=["a"]), keeping(d=[True]))["c"].to_pylist() == ["1", "a", None]


def test_a_dataframe_has_the_index_of_the_input_and_exact_ids():
    with ResultTable() as table:
        table.extend([keeping(id=[2**60 + 1, None])])
        frame = table.to_pandas(pd.Index([7, 3]))
        assert table.to_pandas(pd.Index([1, 2, 3])).index.tolist() == [0, 1]
    assert (frame.index.tolist(), frame["id"][7]) == ([7, 3], 2**60 + 1)


FORMULAS = ["=1+1", "+A1+B1", "-2+3", "@SUM(A1)", "\tx", " =1", '=HYPERLINK("a,b")']
FORMULAS += ["=A1", "-cmd|x", "@a!b", "+a:b", "-a\n=1", "-a\n", "-a\tb", "-a,=1", "-a;=1", " -a", "＋a"]
PLAIN = ["+4930123", "-1.5e3", "-1,5", "-", "a=b", "two\nlines", "é", "<r><t>x</t></r>"]
PLAIN += ["-Mx3aQ", "+49 30 1234", "@ada", "- hello", "--a_b.c-d", "@Zoë", "@हिन्दी", "+A1"]


def test_text_is_never_a_formula():
    block = of_json(*({"=head": text} for text in FORMULAS + PLAIN))
    file, (note,) = written("csv", block)
    assert [row[1] for row in csv_rows(file)] == [f"'{text}" for text in ["=head", *FORMULAS]] + PLAIN
    assert note.startswith(f"{len(FORMULAS) + 1} cells")
    file, notes = written("csv", block, escape_formulas=False)
    assert ([row[1] for row in csv_rows(file)], notes) == (["=head", *FORMULAS, *PLAIN], [])
    file, _ = written("xlsx", block)
    assert b"<f>" not in zipfile.ZipFile(file).read("xl/worksheets/sheet1.xml")
    file.seek(0)
    rows = CalamineWorkbook.from_filelike(file).get_sheet_by_index(0).to_python()
    assert [row[1] for row in rows] == ["=head", *FORMULAS, *PLAIN]


def test_a_sheet_refuses_what_it_cannot_hold(monkeypatch):
    with pytest.raises(TooLarge, match="32,768 characters"):
        written("xlsx", of_json("x" * 32_768))
    monkeypatch.setattr(writers, "SHEET_ROWS_MAX", 3)
    written("xlsx", of_json(1, 2))
    with pytest.raises(TooLarge, match="has 3 rows"):
        written("xlsx", of_json(1, 2, 3))


@pytest.mark.parametrize("stream", [b"no arrow", kept(c=[1, 2]), kept(c=["text"]).replace(b"text", b"\xff" * 4)])
def test_forged_kept_columns_are_refused(stream):
    with pytest.raises(Corrupt):
        arrow(of_json(1, kept=stream))


def test_a_forged_block_cannot_fill_the_memory_of_the_node_that_converts_it(monkeypatch):
    monkeypatch.setattr(results, "OBJECTS_MAX", 100)
    nested = results.OutputColumn("", "uint8", [100, *[1] * 60], bytes(100))
    with pytest.raises(TooLarge):
        list(results.lines(results.Block(0, 1, [nested])))
    wide = results.OutputColumn("", "json", [], json.dumps([[0] * 200] * 2).encode())
    assert b"".join(results.lines(results.Block(0, 2, [wide]))).count(b"\n") == 2
    with pytest.raises(Corrupt):
        list(results.lines(results.Block(0, 1, [wide])))
