"""A model without declared columns gets what pandas would give its owner."""

import csv
import io
import random

import pandas as pd
import pyarrow.parquet as pq
import pytest
import xlsxwriter
from msgspec.structs import replace
from pandas.testing import assert_frame_equal

import idunno
from idunno.base.errors import IdunnoError, InvalidArgument
from idunno.inputs.common import record_file, text_head
from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tables import typed
from idunno.inputs.tensors.feeds import feeds
from idunno.models.options import Options
from idunno.models.signature import Column, Signature, TensorSpec, Training
from idunno.runner.jobs.sources import read_chunks
from tests.support.frames import FRAME, frame_of, read_all
from tests.support.samples.csv_tables import csv_table
from tests.support.tables import FOUR, TEXT, outcome, port, signature

VALUES = Signature("python", (TensorSpec("value", "json", (None,), 0, "values"),), (), typed=True)


@pytest.fixture(params=[60, 10**6], ids=["pyarrow", "careful"])
def saved(request, tmp_path, monkeypatch):
    monkeypatch.setattr(record_file, "PART_BYTES", request.param)

    def save(content):
        (tmp_path / "input").write_bytes(content.encode() if isinstance(content, str) else content)
        return tmp_path / "input"

    return save


def frame(path, model=FRAME, options=Options()):  # noqa: B008
    chunks = read_all(path, model, options, step=7)
    assert not any(feeds(chunk, model)[1] for chunk in chunks)
    return frame_of(chunks, model)


def rows(path, model=VALUES):
    return [row for chunk in read_all(path, model, step=7) for row in chunk.rows]


def test_seeded_tables(saved):
    for seed in range(50):
        path = saved(content := csv_table(seed))
        expected = pd.read_csv(path)
        assert_frame_equal(frame(path), expected, check_exact=True, obj=f"{content!r} as a DataFrame")
        assert rows(path) == expected.astype(object).where(expected.notna(), None).to_dict("records"), content


@pytest.mark.parametrize(
    ("content", "options"),
    [
        ("#,name,attack\n1,fern,49\n2,moss,62\n2,giant moss,82\n", {}),
        ("age, plan, spend\n30, basic, 12.5\n", {}),
        (",text\n0,good\n1,bad\n", {}),
        ("id,spend,,\nC1,12.5,,\n", {}),
        ("width,weight\ncm,kg\n1,2\n", {}),
        ("name,age\nann,\n\nbob,\ncid,3\n", {}),
        ("spend,n\n" + "1.5,1\n" * 1200 + "#DIV/0!,2\n", {}),
        ("tags\na|b\nc|d\n", {}),
        ("model\nBoeing 747\nAirbus 320\n", {}),
        ("full name\nAnn Lee\nBob Ray\n", {}),
        ("day,north,ferry\n1,5,7\n" + "2,6\n" * 20, {}),
        ("day,north,ferry\n" + "2,6\n" * 20, {}),
        ("sales date\n4 Mar 2026\n5 Mar 2026\n", {}),
        ("0,1,2,label\n1.5,2.5,3.5,cat\n", {}),
        ("sample,400,402,404\ns1,0.1,0.2,0.3\n", {}),
        (",0\n0,hello\n1,again\n", {}),
        (",0,1\n0,1.5,2.5\n", {}),
        ("state,2020\nAlabama,R+27\nAlaska,R+16\n", {}),
        ("a,b,a,a.1,a\n1,2,3,4,5\n", {}),
        ("a,b\r1,2\r3,4\n", {}),
        (",Unnamed: 0,x\n0,70,1\n1,80,2\n", {}),
        (",Unnamed: 0.1,Unnamed: 0,x\n0,60,70,1\n", {}),
        ("name, city, note\nBob,Paris\nAl,Rome\n", {}),
        ("name,\nBob,absent\nAl,3\nCy,4\n", {}),
        ("id,age,note\nA1,unknown\nA2,31\nA3,45\n", {}),
        ("text,,\nhello,a,b\nbye,c,d\n", {}),
        ("name\nSmith,John\nDoe,Jane\n", {"sep": ";"}),
        ("ip;x\n192.168.100.101;1.500\n192.168.100.102;2.250\n", {"sep": ";"}),
        ("#N/A,1,2\n3,4,5\n6,7,8\n", {"header": None}),
        ("Report,,\nname,a,b\nann,1,2\n", {"skiprows": 1}),
        ("name,2019\nann,1.5\n", {}),
        ("country,2019,2020\nDE,1950,5\nFR,3,4\n", {}),
        ("id,text,,\nx,hello,,\n,,,\ny,hi,,\nz,yo,,\n", {}),
        ("#,name,note\n1,a\n2,b\n", {}),
        ("a,b,\n1,2\n3,4", {}),
        ("1,2,\n3,4\n5,6\n", {"header": None, "usecols": [0, 1]}),
        ("Sales\nname,city,job\nann,rome,x\nbob,paris,y\n", {"skiprows": 1}),
        ("My report,\nname,n\nann,1\nbob,2\n", {"skiprows": 1}),
        ("Report:,Sales,\nDate:,today,\n,,\nname,n,m\nann,1,2\n", {"skiprows": 3}),
        ("Exported by Foo, Inc., Berlin\nname,city\nann,rome\nbob,paris\n", {"skiprows": 1}),
        ("# created by x, y\na,b\n1,2\n3,4\n", {"skiprows": 1}),
        ("a;b\n1;1.234.567\n2;3\n", {"sep": ";", "decimal": ",", "thousands": "."}),
        ("picks\tn\n1,3\t1\n2\t2\n", {"sep": "\t"}),
        ("name age score\nann 3 4.5\nbob 5 6\n", {"sep": " "}),
        ("a;b;c\n1,5;1,3;x\n2;1,2,4;y\n", {"sep": ";", "decimal": ","}),
        ("a;b\n" + "1;1\n" * 1200 + "2,5;2\n", {"sep": ";", "decimal": ","}),
        ("a;b\n" + "1,5;1\n" * 1200 + "unknown;2\n", {"sep": ";", "decimal": ","}),
        ("a;b\n1.234,5;1.500\n2,25;20\n", {"sep": ";", "decimal": ",", "thousands": "."}),
        ("a;b\n1.5;1.500\n2;3\n", {"sep": ";"}),
        ("a\n1,5\n2\n", {"sep": ";", "decimal": ","}),
    ],
    ids=lambda value: repr(value)[:40],
)
def test_layouts(saved, content, options):
    assert_frame_equal(frame(saved(content)), pd.read_csv(io.StringIO(content), **options))


def test_each_column_of_a_semicolon_file_has_its_own_decimal_mark(saved):
    assert rows(saved("a;b\n1,2;3.5\n1.000;3.125\n")) == [{"a": 1.2, "b": 3.5}, {"a": 1000, "b": 3.125}]
    for content in ("a;b\n1.500;1\n", "a;b\n" + "1,5;1\n" * 1200 + "2;1.125\n"):
        assert "thousands" in rows(saved(content))[-1].error


def test_declared_names_decide_the_separator(saved):
    model = replace(VALUES, schema=(Column("product name", "text"),))
    assert rows(saved("product name\niPhone 12\n"), model) == [{"product name": "iPhone 12"}]


def test_a_sentence_with_a_comma_is_no_header_above_short_rows(tmp_path):
    assert "" not in outcome(tmp_path / "in", b"Thanks for the tip, comment\nfoo bar\nbaz qux\n", TEXT)


def test_declared_columns_are_read_as_their_types(saved):
    model = replace(FRAME, schema=(Column("zip", "text"), Column("price", "float64")))
    chunks = read_all(saved('zip,price,month,picks\n01067,"1,5",01,"1,3"\n'), model, Options(keep=("month",)))
    assert frame_of(chunks).iloc[0].tolist() == ["01067", 1.5, 1, "1,3"]
    assert chunks[0].kept.to_pydict() == {"month": ["01"]}


def test_a_model_with_fields_gets_clean_names_and_no_index(saved):
    model = replace(VALUES, schema=(Column("plan", "text"),))
    assert rows(saved(", plan, n\n0, basic, 1\n"), model) == [{"plan": "basic", "n": 1}]


def test_a_workbook(saved):
    with xlsxwriter.Workbook(file := io.BytesIO()) as book:
        sheet = book.add_worksheet()
        for at, cells in enumerate([["#", " BMI ", "picks", "month"], [1, 2.5, "1,3", "01"], [2, "NA", "2,4", "12"]]):
            sheet.write_row(at, 0, cells)
        book.add_worksheet().write_row(0, 0, ["other", "table"])
    assert_frame_equal(frame(saved(file.getvalue())), pd.read_excel(io.BytesIO(file.getvalue()), engine="calamine"))


TABLE = pd.DataFrame({"customer": [90, 30, 11] * 3, "at": pd.date_range("2026-03-04", periods=9, freq="h"), "x": 1.5})


@pytest.mark.parametrize(
    "table",
    [
        TABLE.set_index("customer"),
        TABLE.set_index(["customer", "at"]),
        TABLE.set_index("at").rename_axis(None),
        TABLE.set_axis(pd.RangeIndex(10, 19, name="id")),
    ],
)
def test_a_stored_index_is_the_index(tmp_path, table):
    table.to_parquet(path := tmp_path / "t", row_group_size=4)
    assert_frame_equal(frame(path), pd.read_parquet(path))


@pytest.mark.parametrize("index", [pd.Index([90, 30, 11]), pd.RangeIndex(90, 93)])
def test_a_stored_index_can_be_named_and_kept(tmp_path, index):
    pd.DataFrame({"x": 1.5}, index.rename("customer")).to_parquet(path := tmp_path / "t")
    assert rows(path)[0] == {"x": 1.5}
    assert outcome(tmp_path / "in", path.read_bytes(), signature(port((None, 1))))[0] == [1.5]
    assert outcome(
        tmp_path / "in", path.read_bytes(), signature(port((None, 2), name="row", columns=("customer", "x")))
    )[0] == [
        90,
        1.5,
    ]
    for options in (Options(keep=("Customer", "x")), Options(keep_all=True)):
        (chunk,) = read_all(path, FRAME, options)
        assert (list(frame_of([chunk])), chunk.kept.to_pylist()[0]) == (["x"], {"customer": 90, "x": 1.5})


def test_a_text_model_finds_its_column_in_the_index(tmp_path):
    assert outcome(tmp_path / "in", pd.DataFrame({"n": [1]}, pd.Index(["aa"], name="text")).to_parquet(), TEXT) == [
        "aa"
    ]


@pytest.mark.slow
def test_new_outputs_for_an_index_with_duplicates_keep_their_order(tmp_path):
    code = "import pandas as pd\ndef predict(batch: pd.DataFrame): return pd.Series(batch['x'].to_numpy() * 2)"
    (tmp_path / "m.py").write_text(code)
    assert idunno.load(tmp_path / "m.py").predict(pd.DataFrame({"x": [3, 1, 2]}, list("aab")))["output"].tolist() == [
        6,
        2,
        4,
    ]


@pytest.mark.slow
def test_a_request_that_fails_for_a_word_among_numbers_names_it(tmp_path):
    (tmp_path / "m.py").write_text("import pandas as pd\ndef predict(batch: pd.DataFrame): return batch.amount + 1")
    (tmp_path / "rows.csv").write_text("id,amount\n1,1\n2,2\n3,about 3\n")
    with pytest.raises(IdunnoError, match="about 3"):
        idunno.load(tmp_path / "m.py").predict(tmp_path / "rows.csv")


def test_an_estimator_of_an_array_of_objects_goes_by_position(saved):
    model = replace(FRAME, training=Training((1,), width=2))
    found = frame(saved("id,age,plan\n7,30,01\n"), model, Options(keep=("id",)))
    assert found.to_numpy().tolist() == [[30, "01"]]
    with pytest.raises(InvalidArgument, match=r"columns = \["):
        read_all(saved('{"plan": "a", "age": 30}'), model, kind="json")


def test_an_entry_point_of_an_array_takes_tables_and_its_arguments_but_no_objects(saved):
    model = replace(VALUES, inputs=(TensorSpec("arguments", "json", (None,), 0, "array"),))
    assert rows(saved(",a,b\n0,1,2\n"), model) == [{"a": 1, "b": 2}]
    assert rows(saved('{"data": [1, 2], "scale": 2}'), model) == [{"data": [1, 2], "scale": 2}]
    with pytest.raises(InvalidArgument, match="no order"):
        rows(saved('{"b": 2, "a": 1}'), model)
    with pytest.raises(InvalidArgument, match="--drop id"):
        read_all(saved("id,a\n1,2\n"), model, Options(keep=("id",)))


def test_the_keys_of_an_array_are_ordered_by_their_numbers(tmp_path):
    assert outcome(tmp_path / "in", b'{"1": 2, "0": 1, "3": 4, "2": 3}', FOUR, "json") == [[1, 2, 3, 4]]


def test_a_short_last_line_without_its_end_may_be_cut_off(saved):
    first, last = rows(saved("a,b,c\n1,2\n3,4"))
    assert (first, "cut off" in last.error) == ({"a": 1, "b": 2, "c": None}, True)


@pytest.mark.parametrize("header", [["text"], ["id", "text"]])
def test_the_rows_do_not_depend_on_where_the_sample_ends(saved, monkeypatch, header):
    monkeypatch.setattr(text_head, "HEAD_ROWS", 4)
    chance, lines = (
        random.Random(1),
        ["A line.", "one, two", "x = 1; y = 2;", 'He said "no"', "", "a|b|c", 'print("\\"")'],
    )
    for _ in range(20):
        sizes = chance.choices([0, 1, 2, 3, 9, 40], k=chance.randint(1, 6))
        texts = ["\n".join(["Start", *chance.choices(lines, k=size)]) for size in sizes]
        table = [[at, text][-len(header) :] for at, text in enumerate(texts)]
        csv.writer(file := io.StringIO()).writerows([header, *table])
        path = saved(file.getvalue())
        assert [row["text"] for row in rows(path)] == texts
        chunks = read_all(path, TEXT, step=2)
        assert [one for chunk in chunks for one in feeds(chunk, TEXT)[0][0].rows["sentence_in"].tolist()] == texts


def test_a_quotation_mark_that_is_never_closed_takes_no_rows(saved):
    assert rows(saved('id,text\n1,"Wow\n' + "2,fine\n" * 1500))[1:] == [{"id": 2, "text": "fine"}] * 1500


def test_one_call_gets_the_rows_of_the_scan_without_reading_them_again(tmp_path, monkeypatch):
    monkeypatch.setattr(typed, "SCAN_ROWS", 4)
    TABLE.to_parquet(path := tmp_path / "t")
    source = open_source(str(path), "parquet", rules="2", signature=replace(FRAME, whole=True))
    source.plan()
    with monkeypatch.context() as patched:
        patched.delattr(pq.ParquetFile, "iter_batches")
        assert_frame_equal(frame_of(read_chunks(source, range(9), Budget())), TABLE)
    assert_frame_equal(frame_of(read_chunks(source, range(9), Budget())), TABLE)
    source.close()
