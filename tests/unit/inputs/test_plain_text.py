# pyarrow and numpy read the regular parts of a file. The careful reader, which reads all of a small
# file, is their oracle.
import gzip
import json
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from idunno.inputs.common import record_file
from idunno.inputs.common.rows import Converted
from idunno.models.options import Options
from idunno.models.signature import Signature, TensorSpec
from tests.support.frames import FRAME, read_all, rows_of
from tests.support.seeds import examples
from tests.support.tables import port

MIXED = Signature("test", (port((None,), "float32", "a"), port((None,), "text", "b"), port((None,), "int64", "c")), ())
VALUES = Signature("test", (TensorSpec("value", "json", (None,), 0, "values"),), ())
NUMBERS = [
    "1",
    "-2.5",
    "1e3",
    "",
    "NA",
    "007",
    " 4 ",
    "True",
    "1_0",
    "0x10",
    "inf",
    "9007199254740993",
    '"7"',
    "x",
    "+5",
]
TEXTS = [
    "x",
    "",
    "NA",
    " y",
    '"p,q"',
    '"two\nlines"',
    '"say ""hi"""',
    'a"b',
    '"open',
    '"a"b',
    "é",
    '""',
    "\udce9",
    "a\rb",
]
LINES = ["", " ", '""', ",,,", "id,a,b,c", "1,2", "r,1,x,2,", "r,1,x,2,9", "\xa0"]
RECORD = st.tuples(*map(st.sampled_from, (NUMBERS, TEXTS, NUMBERS))).map(lambda cells: ",".join(("r", *cells)))
PLAIN = st.integers(0, 99).map(lambda n: f"r{n},{n}.5,w{n % 3},{n}")
KEEP = st.sampled_from([Options(), Options(keep=("id",)), Options(keep_all=True)])


def both_ways(path, content, model, options, step, kind="csv"):
    path.write_bytes(content)
    careful = rows_of(read_all(path, model, options, kind=kind), model)
    with mock.patch.object(record_file, "PART_BYTES", 40), mock.patch.object(record_file, "PARTS_MAX", 8):
        return careful, rows_of(read_all(path, model, options, step=step, kind=kind), model)


@given(
    st.lists(st.one_of(PLAIN, PLAIN, RECORD, st.sampled_from(LINES)), max_size=30),
    st.sampled_from(["\n", "\r\n"]),
    st.sampled_from([MIXED, FRAME, VALUES]),
    KEEP,
    st.integers(1, 20),
    st.booleans(),
)
@settings(max_examples=examples(150), deadline=None)
@pytest.mark.slow
def test_delimited_text_is_read_as_by_the_careful_reader(tmp_path_factory, lines, end, model, options, step, packed):
    lines = ["id,a,b,c", *(f'r,{n}.5,"w",{n}' for n in range(40)), *lines]
    content = end.join(lines).encode(errors="surrogateescape")
    path = tmp_path_factory.getbasetemp() / "plain.csv"
    careful, fast = both_ways(path, gzip.compress(content) if packed else content, model, options, step)
    assert fast == careful


CELL = st.sampled_from([1, 2.5, None, "3", "x", True, 2**53 + 1, [1], "2026-03-04"])
OBJECT = st.dictionaries(st.sampled_from(["a", "b", "c", "A", "other"]), CELL).map(json.dumps)
REGULAR = st.integers(0, 99).map(lambda n: json.dumps({"id": "r", "a": n / 2, "b": "2026-03-04", "c": n}))


@given(
    st.lists(st.one_of(REGULAR, REGULAR, OBJECT, st.sampled_from(["", " ", "[1]", "{", "null", '{"a":NaN}']))),
    KEEP,
    st.integers(1, 20),
)
@settings(max_examples=examples(60), deadline=None)
@pytest.mark.slow
def test_json_lines_are_read_as_by_the_careful_reader(tmp_path_factory, lines, options, step):
    head = [json.dumps({"id": "r", "a": 0.5, "b": "w", "c": n}) for n in range(5)]
    options = Options(keep=("id",)) if options.keep_all else options  # the types of others vary by chunk
    with mock.patch("idunno.inputs.tables.json_files.HEAD_ROWS", 5):
        content = "\n".join([*head, *lines]).encode()
        careful, fast = both_ways(
            tmp_path_factory.getbasetemp() / "plain.jsonl", content, MIXED, options, step, "jsonl"
        )
    assert fast == careful


@pytest.mark.parametrize(
    ("header", "row"),
    [
        ("a,b,c", "1.5,x,2"),
        ('"a","b","c"', '1.5,"x, y",2'),
        ("a;b;c", "1,5;x;2"),
        ("a\tb\tc", "True\tx\t2"),
        (None, '{"a": 1.5, "b": "x", "c": 2}'),
    ],
)
def test_ordinary_files_need_no_python_value_for_each_cell(tmp_path, monkeypatch, header, row):
    monkeypatch.setattr(record_file, "PART_BYTES", 100)
    (tmp_path / "t").write_text("".join(f"{line}\r\n" for line in [header, *[row] * 60] if line))
    assert all(isinstance(chunk.rows, Converted) for chunk in read_all(tmp_path / "t", MIXED, step=25, kind=""))


@pytest.mark.slow
def test_a_compressed_file_is_read_forwards_although_its_chunks_need_the_careful_reader(tmp_path, monkeypatch):
    monkeypatch.setattr(record_file, "PART_BYTES", 9000)
    (tmp_path / "t").write_bytes(gzip.compress(b'{"a": 1.5, "b": 7, "c": 2}\n' * 6000))
    with mock.patch.object(gzip._GzipReader, "_rewind", autospec=True, side_effect=gzip._GzipReader._rewind) as rewind:
        rows = rows_of(read_all(tmp_path / "t", MIXED, step=170, kind="jsonl"), MIXED)
    assert rows == [repr(((1.5, "7", 2), None))] * 6000
    assert rewind.call_count < 25  # opening a reader looks at the head several times
