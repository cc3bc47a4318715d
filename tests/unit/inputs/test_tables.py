# Tables of any content: what was written comes back, any part is that part of the whole, and
# hostile files are refused.
from __future__ import annotations

import csv
import gzip
import io
import json
import os
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import assume, example, given, settings
from hypothesis import strategies as st

from idunno.base.errors import InvalidArgument, Unavailable
from idunno.inputs.common import decompression, record_file
from idunno.inputs.common.column_matching import bare_name, column_spec
from idunno.inputs.common.rows import Budget
from idunno.inputs.tables import json_files
from idunno.inputs.tables.json_files import JsonLines
from idunno.models.signature import Signature
from tests.support.seeds import examples
from tests.support.tables import FOUR, NAMED, ONE, TEXT, TITANIC, TOKENS, WHOLE, outcome, port, signature
from tests.support.tables import given as read

PATH = Path(os.environ.get("TMPDIR", "/tmp")) / f"idunno-table-{os.getpid()}"


@pytest.fixture(autouse=True, scope="module")
def _no_file_is_left() -> Any:
    yield
    PATH.unlink(missing_ok=True)


MODELS = [
    FOUR,
    NAMED,
    ONE,
    TEXT,
    TITANIC,
    TOKENS,
    signature(port((None, None))),
    signature(port((None, 3, None, None))),
]
MAGICS = [
    b"",
    b"PK\x03\x04",
    b"\x93NUMPY\x01\x00",
    b"\x1f\x8b\x08",
    b"PAR1",
    b"ARROW1\0\0",
    b"\xff\xfe",
    b"{",
    b"[",
    b"a,b\n1,",
]


@given(
    st.sampled_from(MODELS),
    st.sampled_from(["csv", "jsonl", "json", "npy", "zip", ""]),
    st.sampled_from(MAGICS),
    st.one_of(st.binary(max_size=200), st.text("01.,;\t\n\"'{}[]: -ax#", max_size=80).map(str.encode)),
)
@settings(max_examples=examples(150), deadline=None)
@pytest.mark.slow
def test_any_bytes_are_read_or_refused(model: Signature, kind: str, magic: bytes, content: bytes) -> None:
    found = outcome(PATH, magic + content, model, kind)
    assert found


CELL = st.one_of(
    st.integers(-999, 999).map(str), st.floats(-1e6, 1e6, width=32).map(repr), st.sampled_from(["", "NA", "1e3"])
)
WRITERS = [
    {"delimiter": separator, "quoting": quoting, "lineterminator": end}
    for separator in ",;\t|"
    for quoting in (csv.QUOTE_MINIMAL, csv.QUOTE_ALL)
    for end in ("\n", "\r\n")
]


@pytest.mark.slow
@given(
    st.lists(st.lists(CELL, min_size=4, max_size=4), min_size=1, max_size=12),
    st.sampled_from(WRITERS),
    st.booleans(),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
    st.booleans(),
    st.integers(1, 5),
    st.integers(1, 4),
)
@settings(max_examples=examples(80), deadline=None)
def test_a_table_of_numbers_reads_back_to_the_same_cells(
    cells: list[list[str]], way: dict[str, Any], header: bool, encoding: str, packed: bool, step: int, every: int
) -> None:
    """It is the same table, or it is refused because it can mean something else, too."""
    out = io.StringIO()
    names = [["length", "width", "weight", "age"]] if header else []
    csv.writer(out, **way).writerows([*names, *cells])
    content = out.getvalue().encode(encoding)
    record_file.PART_BYTES, old = 20 * every, record_file.PART_BYTES  # type: ignore[misc]
    try:
        found, _ = read(PATH, gzip.compress(content) if packed else content, FOUR, step=step)
    except InvalidArgument as error:
        assert any(reason in str(error) for reason in ("may be a row or", "has no rows", "and no rows", "no numbers"))  # noqa: PT017
        return
    finally:
        record_file.PART_BYTES = old  # type: ignore[misc]
    while cells and not any(cells[-1]):
        cells.pop()
    expected = [[None if cell in ("", "NA") else round(float(np.float32(cell)), 5) for cell in row] for row in cells]
    assert found == expected


TEXTS = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0\r\uffff"), max_size=20).filter(
    lambda text: not text or text.strip()  # lines of blanks at the end of a file are no texts
)


@pytest.mark.slow
@given(
    st.lists(TEXTS, min_size=1, max_size=8),
    st.sampled_from(WRITERS),
)
@example(["one\r\ntwo", '"', "'", "\\", " a", "#b"], WRITERS[0])
@example(["\\\\"], {"quoting": csv.QUOTE_ALL})
@settings(max_examples=examples(80), deadline=None)
def test_texts_read_back_as_they_were_written(texts: list[str], way: dict[str, Any]) -> None:
    assume(any(map(str.strip, texts)))
    out = io.StringIO(newline="")
    csv.writer(out, **way).writerows([["text"], *([text] for text in texts)])
    assert read(PATH, out.getvalue().encode(), TEXT)[0] == texts


@pytest.mark.slow
@given(
    st.lists(
        st.lists(st.one_of(st.none(), st.floats(-9, 9, width=32)), min_size=4, max_size=4), min_size=1, max_size=6
    ),
    st.integers(0, 5),
)
@settings(max_examples=examples(60), deadline=None)
def test_json_of_any_form_holds_the_same_rows(values: list[list[Any]], form: int) -> None:
    names = ["a", "b", "c", "d"]
    objects = [dict(zip(names, row, strict=True)) for row in values]
    content = [
        json.dumps(values),
        json.dumps(objects, indent=1),
        "\n".join(map(json.dumps, objects)),
        json.dumps({"columns": names, "index": list(range(len(values))), "data": values}),
        json.dumps({name: {str(at): row[place] for at, row in enumerate(values)} for place, name in enumerate(names)}),
        json.dumps({"instances": objects}),
    ][form]
    expected = [[None if cell is None else round(cell, 5) for cell in row] for row in values]
    assert read(PATH, content.encode(), signature(port((None, 4), columns=tuple(names))), "json")[0] == expected
    by_position = outcome(PATH, content.encode(), FOUR, "json")
    assert by_position == expected if form in (0, 3) else "columns = [" in by_position


def test_a_jsonl_file_may_begin_with_a_broken_line() -> None:
    found = outcome(PATH, b"[1, 2, 3\n[1, 2, 3, 4]\n", FOUR, "jsonl")
    assert "is not valid JSON" in found[0]
    assert found[1:] == [[1, 2, 3, 4]]


@pytest.mark.slow
def test_large_lines_are_lines_of_their_own() -> None:
    """A row of a picture as JSON has more than a megabyte."""
    wide = signature(port((None, 300_000)))
    row = json.dumps([0.25] * 300_000).encode()
    found, _ = read(PATH, row + b"\n" + row, wide, "jsonl")
    assert [len(one) for one in found] == [300_000] * 2


def test_what_must_be_in_memory_has_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(decompression, "DOCUMENT_BYTES_MAX", 2**20)
    document = json.dumps([[0.123456789] * 4] * 30_000).encode()
    packed = gzip.compress(document)
    for content in (document, packed):
        assert "the JSON document has more than 1 MiB: save it with one row a line" in outcome(PATH, content, FOUR)


@pytest.mark.parametrize("rows", [50, 100_000])
def test_a_packed_table_that_is_cut_off_says_so(rows: int) -> None:
    packed = gzip.compress(b"a,b,c,d\n" + b"1,2,3,4\n" * rows)
    assert "truncated or damaged" in outcome(PATH, packed[:-20], FOUR)


def test_a_worker_without_pyarrow_fails_the_attempt_and_not_the_job(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(Unavailable, match=r"pyarrow"):
        read(PATH, b"PAR1" + bytes(40), FOUR)


@pytest.mark.slow
@given(
    st.sampled_from([",", ";", "\t", "|"]),
    st.lists(st.sampled_from(["{0}{0}", "", '""', " ", '" "', "\xa0", '"1.5"{0}2.5{0}""', "7", "\x1f"]), max_size=9),
)
@example("\t", ["{0}{0}"])
@example(",", ['""'])
@settings(max_examples=examples(100), deadline=None)
def test_empty_lines_between_rows_move_no_row(separator: str, between: list[str]) -> None:
    lines = ["a{0}b{0}c", *["1.5{0}2.5{0}3.5"] * 10, *between, "7.5{0}8.5{0}9.5"]
    content = "".join(f"{line}\n" for line in lines).format(separator).encode()
    model = signature(port((None, 3)))
    whole, _ = read(PATH, content, model, step=1000)
    assert whole[-1] == [7.5, 8.5, 9.5]
    assert read(PATH, content, model, step=1)[0] == read(PATH, content, model, step=2)[0] == whole


def test_a_backslash_at_the_end_of_a_late_line_moves_no_row() -> None:
    lines = ["text,label", *['"a\\"quote",1'] * 1000, "b,c\\", "d,e", "last,2"]
    model = signature(port((None, 2), "text"))
    rows, _ = read(PATH, "\n".join(lines).encode(), model, step=100)
    assert rows[-1] == ["last", "2"]


@pytest.mark.slow
def test_many_values_over_several_lines_take_time_by_their_size_alone() -> None:
    """Copying the rest of the text after each value would take minutes here."""
    values = "".join(f'{{\n "a": {at}\n}}\n' for at in range(10_000))
    rows, _ = read(PATH, f"\n{values}{' ' * 30_000_000}".encode(), ONE, "json", step=5000)
    assert rows == [[at] for at in range(10_000)]


@pytest.mark.slow
def test_a_model_may_name_many_columns() -> None:
    """Comparing each name with all others would take minutes here."""
    model = signature(port((None, 5000), columns=tuple(f"gene_{at}" for at in range(5000))))
    header = ",".join(f"Gene {at}" for at in reversed(range(5000)))
    rows, _ = read(PATH, f"{header}\n{','.join(map(str, range(5000)))}\n".encode(), model)
    assert rows == [list(map(float, reversed(range(5000))))]


def test_what_is_packed_too_often_is_refused() -> None:
    content = b"1.5,2,3,4\n"
    for _ in range(3):
        content = gzip.compress(content)
        assert outcome(PATH, content, FOUR) == [[1.5, 2, 3, 4]]
    assert "compressed more than 3 times" in outcome(PATH, gzip.compress(content), FOUR)


@pytest.mark.slow
@given(
    st.sampled_from((("text", TEXT), ("a,b", WHOLE), ("It was good", TEXT))),
    st.lists(
        st.sampled_from(['"', '""', '"a"', "1,2", '"1",2', '1,"2', 'a "b"', "", "ok", '3,4"', '"""']), max_size=12
    ),
)
@settings(max_examples=examples(30), deadline=None)
def test_quotation_marks_move_no_row_between_workers(top: tuple[str, Signature], some: list[str]) -> None:
    """However the queries are shared out."""
    name, model = top
    content = "".join(f"{line}\n" for line in [name, *["1,2"] * 1000, *some, "3,4"]).encode()
    whole = read(PATH, content, model, step=2000)[0]
    assert read(PATH, content, model, step=1)[0] == read(PATH, content, model, step=7)[0] == whole


def test_large_json_values_are_made_one_after_the_other(monkeypatch: pytest.MonkeyPatch) -> None:
    content = b"[1, 2, 3, 4]\n[5, 6, 7]\n[8, 9, 10, 11]\n"
    at_once = read(PATH, content, FOUR, "jsonl")
    assert isinstance(JsonLines(io.BytesIO(content), FOUR, column_spec(FOUR)).read(0, 3, Budget()).rows, list)
    monkeypatch.setattr(json_files, "EAGER_BYTES_MAX", 10)
    assert not isinstance(JsonLines(io.BytesIO(content), FOUR, column_spec(FOUR)).read(0, 3, Budget()).rows, list)
    assert read(PATH, content, FOUR, "jsonl") == at_once


@pytest.mark.slow
def test_a_name_of_many_brackets_or_spaces_does_not_take_minutes():
    assert bare_name("[" * 100_000 + "a") == bare_name(" " * 500_000 + "a") == bare_name("a  (cm)") == "a"
