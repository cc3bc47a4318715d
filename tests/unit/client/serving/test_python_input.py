# What a program has in memory means what the same data means in a file.
from __future__ import annotations

import dataclasses
import datetime
import io
import json
import math
import sqlite3
import zipfile
from collections import UserDict
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from PIL import Image

from idunno.base.errors import InvalidArgument
from idunno.client.serving.pieces import may_split
from idunno.client.serving.python_input import _warn_once, open_value
from idunno.models.options import Options
from idunno.models.signature import Signature, TensorSpec


def signature(*inputs: TensorSpec) -> Signature:
    return Signature(kind="onnx", inputs=inputs, outputs=(TensorSpec("y", "float32", (None,), 0),))


FOUR = signature(TensorSpec("x", "float32", (None, 4), 0))
NAMED = signature(TensorSpec("x", "float32", (None, 2), 0, columns=("width", "length")))
TEXT = signature(TensorSpec("text", "text", (None,), 0, "text"))
MIXED = signature(TensorSpec("sex", "text", (None, 1), 0, "text"), TensorSpec("age", "float32", (None, 1), 0))
TOKENS = signature(TensorSpec("input_ids", "int64", (None, None), 0), TensorSpec("mask", "int64", (None, None), 0))
IMAGE = signature(TensorSpec("x", "float32", (None, 3, 8, 8), 0, "picture"))


def sent(data: Any, to: Signature | None) -> tuple[str, Any]:
    """The kind of what is sent, and its content as Python has it."""
    file, kind = open_value(data, to)
    with file:
        match kind:
            case "npy":
                return kind, np.load(file).tolist()
            case "npz":
                return kind, {name: array.tolist() for name, array in np.load(file).items()}
            case "jsonl":
                return kind, [json.loads(line) for line in file]
            case "json":
                return kind, json.load(file)
            case "zip":
                with zipfile.ZipFile(file) as archive:
                    return kind, {name: archive.read(name) for name in archive.namelist()}
            case _:
                return kind, file.read()


# -- tables ----------------------------------------------------------------------------------------

COLUMNS = {"length": [1.5, 2.5], "width": [3.0, 4.0]}
ROWS_BY_NAME = [{"length": 1.5, "width": 3.0}, {"length": 2.5, "width": 4.0}]


class Series:
    """A column as polars has it."""

    def __init__(self, cells: list[Any]) -> None:
        self._cells = cells

    def to_list(self) -> list[Any]:
        return self._cells

    def __array__(self, dtype: Any = None, copy: Any = None) -> Any:
        return np.array(self._cells, dtype)

    def __getitem__(self, place: slice) -> Series:
        return Series(self._cells[place])

    def __len__(self) -> int:
        return len(self._cells)


class Frame:
    """A table as polars has it."""

    def __init__(self, columns: dict[str, list[Any]]) -> None:
        self.columns = list(columns)
        self._series = [Series(cells) for cells in columns.values()]

    def get_columns(self) -> list[Series]:
        return self._series


@pytest.mark.parametrize(
    "make", [pd.DataFrame, pa.table, Frame, lambda columns: pd.DataFrame(columns).to_records(index=False)]
)
def test_a_table_goes_by_its_names(make: Any, caplog: pytest.LogCaptureFixture) -> None:
    rows = [{"length": 1.5, "width": 3.0}, {"length": 2.5, "width": 4.0}]
    assert sent(make(COLUMNS), NAMED) == ("jsonl", rows)
    assert sent(make({"sex": ["male", None], "age": [22, 38]}), MIXED) == (
        "jsonl",
        [{"sex": "male", "age": 22}, {"sex": None, "age": 38}],
    )
    assert caplog.text == ""
    two = signature(TensorSpec("x", "float32", (None, 2), 0))
    _warn_once.cache_clear()
    assert sent(make(COLUMNS), two) == sent(make(COLUMNS), two) == ("npy", [[1.5, 3.0], [2.5, 4.0]])
    assert caplog.text.count("length, width were taken in this order") == 1


def test_a_table_without_names_goes_by_place() -> None:
    assert sent(pd.DataFrame([[1, 2], [3, 4]]), NAMED) == ("npy", [[1, 2], [3, 4]])
    assert sent(pd.DataFrame([["male", 2], ["female", 4]]), MIXED) == ("jsonl", [["male", 2], ["female", 4]])


def test_a_table_with_too_many_columns_keeps_their_names_for_the_error() -> None:
    table = pd.DataFrame({"Unnamed: 0": [0, 1], **{name: [1.0, 2.0] for name in "abcd"}})
    file, kind = open_value(table, FOUR)
    with file:
        assert (kind, list(pd.read_feather(file))) == ("arrow", ["Unnamed: 0", "a", "b", "c", "d"])


def test_missing_cells_and_other_types_are_written_as_in_a_file() -> None:
    table = pd.DataFrame(
        {
            "pclass": [3.0, None, 1.0],  # pandas has no missing whole number, so these are floats
            "fare": [7.25, math.inf, None],
            "name": ["Ann", None, "Bo"],
            "age": pd.array([22, None, 4], dtype="Int64"),
            "day": pd.to_datetime(["2026-01-02", None, "2026-01-04"]),
            "price": [Decimal("1.10"), None, Decimal(2)],
        }
    )
    kind, rows = sent(table, MIXED)
    assert kind == "jsonl"
    assert json.dumps(rows[0]) == json.dumps(
        {"pclass": 3, "fare": 7.25, "name": "Ann", "age": 22, "day": "2026-01-02 00:00:00", "price": "1.10"}
    )
    assert list(rows[1].values()) == [None, math.inf, None, None, None, None]


@pytest.mark.parametrize("make", [pd.Series, pa.array, Series])
def test_a_column_has_a_query_in_each_cell(make: Any) -> None:
    assert sent(make(["good", "bad"]), TEXT) == ("jsonl", ["good", "bad"])
    assert sent(make([1.5, 2.5]), None) == ("npy", [1.5, 2.5])
    assert sent(make(["good", None]), TEXT) == ("jsonl", ["good", None])


def test_a_row_of_a_table_is_one_query() -> None:
    assert sent(pd.DataFrame(COLUMNS).iloc[0], NAMED) == ("jsonl", [{"length": 1.5, "width": 3.0}])
    by_id = pd.Series(["good", "bad"], index=["r1", "r2"])
    assert sent(by_id, TEXT) == ("jsonl", ["good", "bad"])


def test_a_column_is_no_row_though_it_is_as_long_as_one() -> None:
    with pytest.raises(InvalidArgument, match="the column 'width' has one value for each row, the model wants 2"):
        open_value(pd.DataFrame(COLUMNS)["width"], NAMED)
    assert sent(pd.DataFrame([[1.5, 3.0]]).iloc[0], NAMED) == ("npy", [1.5, 3.0])


def test_tables_that_cannot_be_meant_so_are_refused() -> None:
    with pytest.raises(InvalidArgument, match="two columns of the table are named 'a'"):
        open_value(pd.DataFrame([[1, 2]], columns=["a", "a"]), NAMED)
    with pytest.raises(InvalidArgument, match="the table is empty"):
        open_value(pd.DataFrame({"a": []}), NAMED)


# -- lists and dicts -------------------------------------------------------------------------------


def test_rows_with_names_or_text_are_sent_as_json() -> None:
    rows = [{"sex": "male", "age": 22}, {"sex": "female", "age": None}]
    assert sent(rows, MIXED) == ("jsonl", rows)
    assert sent([["male", 22], ["female", 38]], MIXED) == ("jsonl", [["male", 22], ["female", 38]])
    assert sent([[1, 2], [3]], TOKENS) == ("jsonl", [[1, 2], [3]])
    assert sent([np.array([1, 2]), np.array([3])], None) == ("jsonl", [[1, 2], [3]])
    assert sent({"sex": "male", "age": 22}, MIXED) == ("jsonl", [{"sex": "male", "age": 22}])


class Iris(NamedTuple):
    length: float
    width: float


@dataclasses.dataclass
class Flower:
    length: float
    width: float


class Struct(msgspec.Struct):
    length: float
    width: float


@pytest.mark.parametrize("kind", [Iris, Flower, Struct])
def test_the_names_of_fields_count_as_those_of_a_dict(kind: Any) -> None:
    assert sent([kind(1.5, 3.0), kind(2.5, 4.0)], NAMED) == sent(ROWS_BY_NAME, NAMED)
    assert sent(kind(1.5, 3.0), NAMED) == sent(ROWS_BY_NAME[0], NAMED)
    table = pd.DataFrame(COLUMNS)
    assert sent(list(table.itertuples(index=False)), NAMED) == sent(ROWS_BY_NAME, NAMED)


def database_rows() -> list[Any]:
    connection = sqlite3.connect(":memory:")
    connection.row_factory = sqlite3.Row
    query = "select 1.5 as length, 3.0 as width union all select 2.5, 4.0"
    return connection.execute(query).fetchall()


@pytest.mark.parametrize(
    "rows",
    [
        [row for _, row in pd.DataFrame(COLUMNS).iterrows()],
        list(pd.DataFrame(COLUMNS).to_records(index=False)),
        database_rows(),
    ],
    ids=["pandas", "numpy", "sqlite3"],
)
def test_rows_that_know_their_names_go_by_them(rows: list[Any]) -> None:
    assert sent(rows, NAMED) == ("jsonl", ROWS_BY_NAME)
    assert sent(tuple(rows), NAMED) == ("jsonl", ROWS_BY_NAME)
    assert sent(iter(rows), NAMED) == ("jsonl", ROWS_BY_NAME)
    assert sent(rows[0], NAMED) == ("jsonl", ROWS_BY_NAME[:1])


def test_rows_of_pandas_without_names_go_by_place() -> None:
    rows = [row for _, row in pd.DataFrame([[1.5, 3.0], [2.5, 4.0]]).iterrows()]
    assert sent(rows, NAMED) == ("npy", [[1.5, 3.0], [2.5, 4.0]])


def test_a_list_of_tables_is_refused() -> None:
    with pytest.raises(InvalidArgument, match="the list holds tables"):
        open_value([pd.DataFrame(COLUMNS)[:1]], NAMED)


def test_what_the_model_decides_is_left_to_the_reader() -> None:
    assert sent(["male", 22], MIXED) == ("json", ["male", 22])
    assert sent([5.1, None, 1.4, 0.2], FOUR) == ("json", [5.1, None, 1.4, 0.2])
    assert sent([5.1, 3.5, 1.4, 0.2], FOUR) == ("npy", [5.1, 3.5, 1.4, 0.2])
    encoded = UserDict({"input_ids": [101, 102], "mask": [1, 1]})  # as a tokenizer of transformers gives it
    assert sent(encoded, TOKENS) == ("json", dict(encoded))
    assert sent([encoded, encoded], TOKENS) == ("jsonl", [dict(encoded)] * 2)


def test_arrays_by_input_go_as_one_file() -> None:
    arrays = {"input_ids": np.array([[101, 102]]), "mask": np.array([[1, 1]])}
    assert sent(arrays, TOKENS) == ("npz", {"input_ids": [[101, 102]], "mask": [[1, 1]]})
    objects = {"sex": np.array(["male", None], dtype=object), "age": np.array([22, 38])}
    assert sent(objects, MIXED) == ("json", {"sex": ["male", None], "age": [22, 38]})
    columns = {"length": np.array([1.5, 2.5]), "width": np.array([3.0, 4.0])}
    assert sent(columns, NAMED) == ("json", {"length": [1.5, 2.5], "width": [3.0, 4.0]})


def test_a_list_of_str_is_texts_only_for_a_model_of_text(tmp_path: Path) -> None:
    path = tmp_path / "a.png"
    path.write_bytes(b"png")
    assert sent(["good", "bad"], TEXT) == ("jsonl", ["good", "bad"])
    assert sent(["male", "22"], MIXED) == ("json", ["male", "22"])
    for model in (None, IMAGE):
        assert sent([str(path)], model) == ("zip", {str(path): b"png"})
    assert sent([path], TEXT)[0] == "zip"
    assert sent(tmp_path.glob("*.png"), IMAGE) == ("zip", {str(path): b"png"})
    with pytest.raises(InvalidArgument, match="is not an image: a list of paths names images"):
        open_value([str(tmp_path / "a.csv")], IMAGE)


def test_texts_for_a_model_of_tokens_are_no_paths() -> None:
    with pytest.raises(InvalidArgument, match=r"give tokenizer\(texts\)"):
        open_value(["Great film", "Too long"], TOKENS)


def test_numbers_for_a_model_of_text_are_written_as_whole_ones() -> None:
    assert sent([1, 2], TEXT) == ("jsonl", [1, 2])
    assert json.dumps(sent(pd.Series([1.0, None]), TEXT)[1]) == "[1, null]"
    assert json.dumps(sent(pd.DataFrame({"code": [7.0, None]}), TEXT)[1]) == '[{"code": 7}, {"code": null}]'


def test_long_texts_take_no_more_memory_than_they_have() -> None:
    """numpy gives each text the room of the longest one: here 40 GB."""
    texts = ["x" * 1_000_000, *("y" for _ in range(10_000))]
    assert len(sent(texts, TEXT)[1]) == len(texts)
    assert len(sent([[text, 1] for text in texts], MIXED)[1]) == len(texts)


def test_arrays_of_every_kind_are_read() -> None:
    assert sent(np.array([["a", "b"]]), TEXT) == ("npy", [["a", "b"]])
    assert sent(np.array(["a", None], dtype=object), TEXT) == ("jsonl", ["a", None])
    assert sent(np.ma.masked_array([[1.0, 2.0]], [[False, True]]), NAMED) == ("jsonl", [[1.0, None]])
    with pytest.raises(InvalidArgument, match="an array of complex128"):
        open_value(np.array([1j]), FOUR)


class Tensor:
    """As torch has it: on a GPU, and part of a gradient."""

    dtype = "torch.bfloat16"

    def __init__(self, steps: tuple[str, ...] = ()) -> None:
        self._steps = steps

    def detach(self) -> Tensor:
        return Tensor((*self._steps, "detach"))

    def cpu(self) -> Tensor:
        return Tensor((*self._steps, "cpu"))

    def float(self) -> Tensor:
        return Tensor((*self._steps, "float"))

    def numpy(self) -> Any:
        assert self._steps == ("detach", "cpu", "float")
        return np.array([1.0, 2.0])


def test_tensors_are_arrays_wherever_they_lie() -> None:
    assert sent(Tensor(), None) == ("npy", [1.0, 2.0])
    assert sent([Tensor(), Tensor()], None) == ("npy", [[1.0, 2.0], [1.0, 2.0]])
    assert sent({"x": Tensor()}, FOUR) == ("npz", {"x": [1.0, 2.0]})


# -- images --------------------------------------------------------------------------------------


def test_an_image_keeps_its_pixels_and_its_orientation() -> None:
    for mode in ("RGB", "L", "P", "RGBA", "CMYK", "I;16", "1", "F"):
        image = Image.new(mode, (3, 2))
        kind, content = sent(image, IMAGE)
        with Image.open(io.BytesIO(content)) as back:
            assert (kind, back.mode, back.tobytes()) == ("image", mode, image.tobytes())
    photo = io.BytesIO()
    exif = Image.Exif()
    exif[0x0112] = 3  # upside down
    Image.new("RGB", (3, 2)).save(photo, "JPEG", exif=exif)
    with Image.open(photo) as image:
        assert Image.open(io.BytesIO(sent(image, IMAGE)[1])).getexif()[0x0112] == 3


def test_an_image_may_have_the_name_of_its_input() -> None:
    image = Image.new("RGB", (3, 2))
    assert sent({"x": image}, IMAGE) == sent(image, IMAGE)
    with pytest.raises(InvalidArgument, match=r"such as table\['path'\]"):
        open_value(pd.DataFrame({"path": ["a.png"]}), IMAGE)


def test_images_of_a_list_are_named_by_their_place() -> None:
    file = io.BytesIO()
    Image.new("RGB", (3, 2)).save(file, "PNG")
    assert sent(file.getvalue(), IMAGE) == ("image", file.getvalue())
    kind, members = sent([Image.new("RGB", (3, 2)), file.getvalue()], IMAGE)
    assert (kind, list(members), members["1"]) == ("zip", ["0", "1"], file.getvalue())
    with pytest.raises(InvalidArgument, match="item 1 of the list is of type str, but others are images"):
        open_value([file.getvalue(), "a.png"], IMAGE)


# -- what cannot be sent ---------------------------------------------------------------------------


def endless() -> Iterator[int]:
    while True:
        yield 1


class Lazy:
    def collect(self) -> None: ...


@pytest.mark.parametrize(
    ("data", "text"),
    [
        (7, "int cannot be an input: give a path"),
        (None, "NoneType cannot be an input"),
        ({1, 2}, "it has no order; give a list"),
        (io.BytesIO(), "the file is empty"),
        (Lazy(), r"give its collect\(\)"),
        (b"hello", "5 bytes are not an image"),
        ([], "the list is empty"),
        ({}, "the dict is empty"),
        (endless(), "more than 1,000,000 items"),
        ([object()], "object is neither a number nor text"),
        ([{"day": datetime.timedelta(1)}], "timedelta is neither"),
        (np.float64(3), "not an array of numbers"),
    ],
)
def test_what_cannot_be_sent_is_refused_with_what_to_give(data: Any, text: str) -> None:
    with pytest.raises(InvalidArgument, match=text):
        open_value(data, FOUR)


FRAME = Signature("python", (TensorSpec("table", "json", (None,), 0, "columns"),), (), typed=True)


def test_a_frame_keeps_its_types_if_the_signature_is_typed() -> None:
    columns = {
        "at": pd.to_datetime(["2025-01-31", None], utc=True),
        "kind": pd.Categorical(["a", "b"]),
        "count": pd.array([2**60, None], "Int64"),
    }
    frame = pd.DataFrame(columns, index=[7, 3])
    kind, content = sent(frame, FRAME)
    assert kind == "arrow"
    pd.testing.assert_frame_equal(pa.ipc.open_file(content).read_pandas(), frame.reset_index(drop=True))
    assert sent(frame, msgspec.structs.replace(FRAME, typed=False))[0] == "jsonl"


@pytest.mark.parametrize("cells", [[1, "a"], [{"a": 1}, {"b": 2}], [2**70, 1]])
def test_a_column_that_arrow_would_change_goes_as_json(cells: list[Any]) -> None:
    assert sent(pd.DataFrame({"c": cells}), FRAME) == ("jsonl", [{"c": cell} for cell in cells])


def test_numbers_go_as_arrow_only_if_they_are_many_or_kept() -> None:
    named, four = (msgspec.structs.replace(one, typed=True) for one in (NAMED, FOUR))
    frame = pd.DataFrame(np.ones((1_000, 4)), columns=["width", "length", "a", "b"])
    assert [sent(frame[:2], named)[0], sent(frame, named)[0], sent(frame, four)[0]] == ["jsonl", "arrow", "npy"]
    file, kind = open_value(frame[:2], four, Options(keep_all=True))
    file.close()
    assert kind == "arrow"


@pytest.mark.parametrize(
    ("data", "to", "expected"),
    [
        (pd.DataFrame({"a": [1]}), FRAME, True),
        (pd.DataFrame({"a": [1]}), msgspec.structs.replace(FRAME, whole=True), False),
        ([{"sex": "male", "age": 1}], MIXED, True),
        (["text"], TEXT, True),
        ([[1, 2, 3, 4]], FOUR, True),
        ([1, 2, 3, 4], FOUR, False),
        (np.zeros((3, 8, 8)), IMAGE, False),
        (np.zeros((1, 3, 8, 8)), IMAGE, True),
    ],
)
def test_only_rows_that_are_independent_are_split(data: Any, to: Signature, expected: bool) -> None:
    assert may_split(data, to) is expected
