# A model that takes a DataFrame gets what pandas reads from the whole file, however it is split.
import gc
import io
import json
from datetime import date, datetime, time
from decimal import Decimal

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import xlsxwriter
from msgspec.structs import replace
from pandas.testing import assert_frame_equal

from idunno.base.errors import InvalidArgument
from idunno.inputs.common import record_file
from idunno.inputs.common.rows import Budget, sample_indices
from idunno.inputs.formats import open_source
from idunno.inputs.tables.frames import Frame
from idunno.inputs.tensors.feeds import feeds
from idunno.models.options import Options
from idunno.models.signature import Column, Signature, TensorSpec
from tests.support.frames import FRAME, frame_of, planned, read_all
from tests.support.tables import ONE, TEXT, port

VALUES = Signature("python", (TensorSpec("value", "json", (None,), 0, "values"),), (), typed=True)


@pytest.fixture(params=[60, 10**6], ids=["pyarrow", "careful"])
def saved(request, tmp_path, monkeypatch):
    monkeypatch.setattr(record_file, "PART_BYTES", request.param)

    def save(content):
        (tmp_path / "input").write_bytes(content.encode() if isinstance(content, str) else content)
        return tmp_path / "input"

    return save


def errors(chunks, model=FRAME):
    return {chunk.ids[at]: bad.error for chunk in chunks for at, bad in feeds(chunk, model)[1].items()}


def values(path, options=Options()):  # noqa: B008
    return [row for chunk in read_all(path, VALUES, options) for row in chunk.rows]


def late_surprises():
    """Each column's type shows only in its last row."""
    count = 30
    return pd.DataFrame(
        {
            "whole": range(count),
            "gap": pd.array([*range(count - 1), None], "Int64"),
            "fraction": pd.Series([*range(count - 1), 0.5], dtype=object),
            "flag": [True, False] * (count // 2),
            "maybe": [*[True] * (count - 1), None],
            "word": [*[None] * (count - 2), "NA", "x"],
            "empty": None,
        }
    )


def test_csv(saved):
    content = late_surprises().to_csv(index=False)
    assert_frame_equal(frame_of(read_all(saved(content), FRAME, step=4)), pd.read_csv(io.StringIO(content)))


def test_json_lines(saved):
    content = late_surprises().drop(columns=["maybe", "empty"]).to_json(orient="records", lines=True)
    expected = pd.DataFrame(map(json.loads, content.splitlines()))
    assert_frame_equal(frame_of(read_all(saved(content), FRAME, step=4, kind="jsonl")), expected)


@pytest.mark.parametrize("by_pandas", [True, False])
def test_parquet_keeps_its_types(tmp_path, by_pandas):
    frame = late_surprises().drop(columns=["fraction", "empty"])
    frame["at"] = pd.date_range("2026-03-28", periods=len(frame), tz="Europe/Berlin")
    frame["plan"] = pd.Categorical(["b"] * 29 + ["a"], ["b", "c", "a"])
    frame["day"], frame["price"], frame["blob"] = date(2026, 3, 4), Decimal("1.10"), b"\xff"
    table = pa.Table.from_pandas(frame)
    pq.write_table(table if by_pandas else table.replace_schema_metadata(), tmp_path / "t", row_group_size=7)
    assert_frame_equal(frame_of(read_all(tmp_path / "t", FRAME, step=4)), pd.read_parquet(tmp_path / "t"))


@pytest.mark.parametrize("cell", [lambda time: time, lambda time: [time]], ids=["plain", "list"])
def test_a_timestamp_of_spark_that_would_overflow_is_refused(tmp_path, cell):
    def save(*years):
        table = pa.table({"id": years, "until": [cell(datetime(year, 12, 31)) for year in years]})
        pq.write_table(table, tmp_path / "t", flavor="spark", row_group_size=1)
        return tmp_path / "t"

    assert_frame_equal(frame_of(read_all(save(1700, 2026), FRAME, step=1)), pd.read_parquet(tmp_path / "t"))
    with pytest.raises(InvalidArgument, match="'until' has a time outside"):
        read_all(save(2026, 9999), FRAME)


def test_row_groups_with_their_own_categories_get_the_same_codes(tmp_path):
    parts = [pa.table({"plan": pa.array(words).dictionary_encode()}) for words in (["b", "a"], ["c", "a"])]
    pq.write_table(pa.concat_tables(parts), tmp_path / "t", row_group_size=2)
    assert frame_of(read_all(tmp_path / "t", FRAME, step=1)).plan.cat.codes.tolist() == [0, 1, 2, 1]


def test_a_version_of_an_earlier_release_gets_its_values_as_before(saved):
    model, file = replace(FRAME, typed=False), io.BytesIO()
    pd.DataFrame({"plan": pd.Categorical(["a"]), "tags": [[1, 2]]}).to_parquet(file)
    frame = frame_of(read_all(saved(file.getvalue()), model), model)
    assert (frame.plan + "!").tolist() == ["a!"]
    assert type(frame.tags[0]) is list


def test_large_integers_stay_exact(saved):
    content = "zip,id,huge\n" + "10115,1,1\n" * 20 + f"01067,{2**60 + 1},{10**30 + 1}\n1,,2\n"
    frame = frame_of(read_all(saved(content), FRAME, step=5))
    assert frame.iloc[20].tolist() == [1067, 2**60 + 1, 10**30 + 1]


def test_other_text_among_numbers_makes_a_text_column_and_a_note(saved):
    path = saved("ticket,n\n123,1\n456,2\nA/5 21,3\n")
    assert frame_of(read_all(path, FRAME, step=1)).ticket.tolist() == ["123", "456", "A/5 21"]
    assert "A/5 21" in planned(path, FRAME)[2]


@pytest.mark.parametrize(
    "content",
    [
        "Customer report,,\n,,\nid,plan,spend\nC1,basic,12.5\n",
        "Report\nExported,yesterday\n\nid,plan,spend\nC1,basic,12.5\n",
        "sep=;\nid;plan;spend\nC1;basic;12,5\n",
        '"id","plan","spend"\n"1","C1","basic",12.5\n',
        "# Exported yesterday, at noon, by me\n# In euros\nid,plan,spend\nC1,basic,12.5\n",
        "id,plan,spend\nC1,basic,12.5,\n",
        "id\tplan\tspend\nC1\tbasic\t12.5\n",
        "id  plan   spend\nC1  basic  12.5\n",
        "   id   plan  spend\n0  C1  basic   12.5\n",
    ],
)
@pytest.mark.sampled
def test_one_layout_serves_every_kind_of_model(saved, content):
    row = {"id": "C1", "plan": "basic", "spend": 12.5}
    assert values(saved(content)) == frame_of(read_all(saved(content), FRAME)).to_dict("records") == [row]


def test_a_column_without_a_name_is_not_dropped(saved):
    assert values(saved("id,,n\na,x,1\n")) == [{"id": "a", "Unnamed: 1": "x", "n": 1}]


def dated(format_="", **fields):
    return replace(FRAME, schema=(Column("at", "datetime", format_, **fields),))


@pytest.mark.parametrize(
    ("cells", "format_"),
    [
        (["03/04/2026", "13/04/2026"], ""),
        (["4/3/2026 12:00 AM", "4/13/2026"], ""),
        (["20260403", "20260413"], ""),
        (["2026-04-03T00:00", "13 Apr 2026"], ""),
        (["03.04.26", "13.04.26"], "%d.%m.%y"),
    ],
)
def test_a_date_column_has_one_format(saved, cells, format_):
    content = "at,n\n" + f"{cells[0]},1\n" * 12 + f"{cells[1]},2\n,3\nsoon,4\n"
    chunks = read_all(saved(content), dated(format_), step=3)
    assert frame_of(chunks, dated(format_))["at"].tolist() == [datetime(2026, 4, 3)] * 12 + [
        datetime(2026, 4, 13),
        pd.NaT,
    ]
    assert list(errors(chunks)) == [14]


@pytest.mark.parametrize(
    ("cells", "names"),
    [
        ("03/04/2026\n05/04/2026", "%d/%m/%Y"),
        ("13/04/2026\n04/13/2026", "one format"),
        ("2026-04-03\n2026-04-03T01:00Z", "zone"),
    ],
)
def test_dates_that_can_be_read_in_two_ways_are_refused(saved, cells, names):
    with pytest.raises(InvalidArgument, match=names):
        read_all(saved(f"at\n{cells}\n"), dated())


def test_mixed_offsets_need_a_zone(saved):
    path = saved("at\n2026-03-07 12:00:00-07:00\n2026-03-07 13:00:00-07:00\n2026-03-09 12:00:00-06:00\n")
    with pytest.raises(InvalidArgument, match=r"zones\.at = "):
        read_all(path, dated())
    assert frame_of(read_all(path, dated(zone="America/Denver"), step=1))["at"].dt.hour.tolist() == [12, 13, 12]


def test_time_zones(saved):
    path = saved("at\n2026-03-04T10:00+02:00\n2026-03-05T11:00+02:00\n")
    assert frame_of(read_all(path, dated(), step=1))["at"].dt.hour.tolist() == [10, 11]
    assert frame_of(read_all(path, dated(naive=True)))["at"].tolist() == [
        datetime(2026, 3, 4, 8),
        datetime(2026, 3, 5, 9),
    ]


def test_declared_columns(saved):
    model = replace(FRAME, schema=(Column("code", "text"), Column("blob", "bytes"), Column("n", "int32")))
    frame = frame_of(read_all(saved("code,blob,n\n" + "1.10,aGk=,1\n+4930,aGk=,2.0\n" * 9), model, step=5), model)
    assert frame[:2].to_dict("list") == {"code": ["1.10", "+4930"], "blob": [b"hi"] * 2, "n": [1, 2]}
    assert frame.n.dtype == "int32"


@pytest.mark.parametrize("format_", ["csv", "jsonl", "json", "parquet"])
def test_a_kept_column_comes_back_and_is_left_out_only_of_an_array_without_room_for_it(saved, format_):
    frame, file = pd.DataFrame({"a": [1.5] * 12, "Customer ID": "007", "b": 2.5}), io.BytesIO()
    writers = {"csv": frame.to_csv, "parquet": frame.to_parquet}
    write = writers.get(format_, lambda file, index: frame.to_json(file, orient="records", lines=format_ == "jsonl"))
    write(file, index=False)
    path, keep = saved(file.getvalue()), Options(keep=("customer_id",))
    assert list(frame_of(read_all(path, FRAME, keep, kind=format_))) == list(frame)
    dropped = replace(keep, drop=keep.keep)
    assert list(frame_of(read_all(path, FRAME, dropped, kind=format_))) == ["a", "b"]
    numbers = Signature("onnx", (port((None, 2), columns=("a", "b") if "json" in format_ else ()),), ())
    for chunk in read_all(path, numbers, keep, step=5, kind=format_):
        assert feeds(chunk, numbers)[0][0].rows["x"].tolist() == [[1.5, 2.5]] * len(chunk.ids)
        assert chunk.kept.to_pydict() == {"Customer ID": ["007"] * len(chunk.ids)}
    for width in (3, None):
        with pytest.raises(InvalidArgument, match="--keep-all"):
            read_all(path, Signature("onnx", (port((None, width)),), ()), keep, kind=format_)
    with pytest.raises(InvalidArgument, match="no column nothing"):
        read_all(path, numbers, Options(keep=("nothing",)), kind=format_)


@pytest.mark.parametrize(
    "content", ["id,ticket,text\n1,It broke,no\n", '{"id": 1, "ticket": "It broke", "text": "no"}']
)
def test_a_caller_picks_the_column_for_a_text_model(saved, content):
    (chunk,) = read_all(saved(content), TEXT, Options(column="ticket"), kind="")
    assert feeds(chunk, TEXT)[0][0].rows["sentence_in"].tolist() == ["It broke"]


def test_a_workbook_with_a_sheet_of_remarks_and_numbers_typed_as_text(saved):
    file = io.BytesIO()
    with xlsxwriter.Workbook(file) as book:
        book.add_worksheet().write_column(0, 0, ["Remarks", "Exported yesterday"])
        sheet = book.add_worksheet("Rows")
        for row, cells in enumerate([["id", "spend"], ["a", "12,5"], ["b", 3]]):
            sheet.write_row(row, 0, cells)
    model = replace(VALUES, schema=(Column("id", "text"), Column("spend", "float64")))
    (chunk,) = read_all(saved(file.getvalue()), model)
    assert list(chunk.rows) == [{"id": "a", "spend": 12.5}, {"id": "b", "spend": 3}]


def test_a_closed_parquet_file_holds_no_memory(tmp_path):
    pq.write_table(pa.table({"x": range(100_000)}), tmp_path / "t")
    gc.disable()
    try:
        before = pa.total_allocated_bytes()
        source = open_source(str(tmp_path / "t"), "", rules="2", signature=ONE)
        source.read(0, 10, Budget())
        source.close()
        del source
        assert pa.total_allocated_bytes() <= before
    finally:
        gc.enable()


def test_a_marker_in_a_declared_column_of_json_is_a_missing_value_and_not_zero(saved):
    model = replace(FRAME, schema=(Column("age", "int64"), Column("ok", "bool")))
    frame = frame_of(read_all(saved('[{"age": "", "ok": "NA"}, {"age": "3", "ok": true}]'), model, kind="json"), model)
    assert frame.isna().to_numpy().tolist() == [[True, True], [False, False]]


def test_a_date_that_is_stored_as_a_number_has_lost_its_leading_zero(saved):
    chunks = read_all(saved('{"at": 1032026}'), dated("%d%m%Y"), kind="json")
    assert frame_of(chunks)["at"].tolist() == [datetime(2026, 3, 1)]


@pytest.mark.parametrize("header", ["city,2023,2024", "city,age,0", "city,inf,gdp"])
def test_a_header_may_have_numbers(saved, header):
    content = f"{header}\nBonn,1,2.5\nUlm,3,4\n"
    assert_frame_equal(frame_of(read_all(saved(content), FRAME)), pd.read_csv(io.StringIO(content)))


def test_a_first_line_like_the_others_is_a_row_with_a_note(saved):
    path = saved("Bonn,2023,2024\nUlm,2021,2022\n")
    assert (planned(path, FRAME)[0], bool(planned(path, FRAME)[2])) == (2, True)


def test_a_file_that_pyarrow_cannot_read_back_is_refused(tmp_path):
    pd.DataFrame({"band": pd.cut([1, 2, 3], 2)}).to_feather(tmp_path / "t")
    try:
        expected = pd.read_feather(tmp_path / "t")
    except TypeError:
        with pytest.raises(InvalidArgument):
            read_all(tmp_path / "t", FRAME)
    else:  # a later pyarrow may
        assert_frame_equal(frame_of(read_all(tmp_path / "t", FRAME)), expected)


@pytest.mark.parametrize("cell", [date(2026, 3, 4), datetime(2026, 3, 4, 5, 6), time(5, 6)])
def test_a_sheets_date_in_a_column_of_strings_is_iso_text(tmp_path, cell):
    with xlsxwriter.Workbook(path := tmp_path / "a.xlsx", {"default_date_format": "yyyy-mm-dd hh:mm"}) as book:
        book.add_worksheet().write_column(0, 0, ["since", cell])
    (chunk,) = read_all(path, replace(VALUES, schema=(Column("since", "text"),), route="/predict"))
    assert list(chunk.rows) == [{"since": cell.isoformat()}]


def test_the_rows_of_a_jobs_check_are_not_decoded_again(tmp_path, monkeypatch):
    table = pd.DataFrame({"x": range(40_000), "word": ["a", None, "b", "c"] * 10_000}).astype({"word": "category"})
    table.to_parquet(tmp_path / "input")
    source = open_source(str(tmp_path / "input"), "parquet", rules="2", signature=FRAME, options=Options())
    source.plan()
    monkeypatch.delattr(pq.ParquetFile, "iter_batches")
    rows = sample_indices(len(table))
    found = frame_of([source.read(row, row + 1, Budget()) for row in rows])
    source.close()
    assert_frame_equal(found, table.iloc[rows].reset_index(drop=True))


@pytest.mark.parametrize("count", [0, 1, 3])
@pytest.mark.parametrize("dtype", ["str", "string[python]", pd.ArrowDtype(pa.string()), "category"])
def test_a_model_gets_the_dataframe_that_pandas_would_build_and_may_change_it(dtype, count):
    words = pd.array(["a", None, "b"][:count], dtype)
    columns = {"x": np.ones(count), "word": words, "n": np.arange(count), "again": words, "y": np.zeros(count)}
    frame, expected = Frame(columns, count), pd.DataFrame(columns, copy=True)
    changed = frame.to_pandas()
    changed.iloc[:1, :2] = np.nan
    assert_frame_equal(frame.to_pandas(), expected)
