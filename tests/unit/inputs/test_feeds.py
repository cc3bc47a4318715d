# Rows and a signature: which arrays the model gets, and which rows are refused.
from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from idunno.inputs.common import values
from idunno.inputs.common.rows import Bad, Chunk, Table
from idunno.inputs.tensors.feeds import Group, feeds
from idunno.models.signature import Signature, TensorSpec
from tests.support.seeds import examples


def port(shape: tuple[int | None, ...], kind: str = "float32", name: str = "x", batch: int | None = 0) -> TensorSpec:
    return TensorSpec(name, kind, shape, batch_axis=batch)


def fed(rows: Any, *ports: TensorSpec) -> tuple[list[Group], dict[int, Bad]]:
    count = len(rows.rows) if isinstance(rows, Table) else len(rows)
    return feeds(Chunk(list(range(count)), rows), Signature("onnx", ports, ()))


def one(value: Any, wanted: TensorSpec) -> Any:
    """What the model gets for one value; the error's text if it is refused."""
    groups, bad = fed([value], wanted)
    if bad:
        assert not groups
        return bad[0].error
    (group,) = groups
    array = group.rows[wanted.name][0]
    assert wanted.type == "text" or group.rows[wanted.name].dtype == wanted.type
    return array.tolist()


@pytest.mark.parametrize(
    ("value", "shape", "result"),
    [
        ([[1, 2], [3, 4]], (None, 1, 2, 2), [[[1, 2], [3, 4]]]),  # an axis of one is missing
        ([1, 2, 3, 4], (None, 1, 2, 2), [[[1, 2], [3, 4]]]),  # flat
        ([[1, 2], [3, 4]], (None, 4), [1, 2, 3, 4]),
        (5, (None, 1), [5]),
        (5, (None,), 5),
        ([5], (None,), 5),
        ([1, 2, 3], (None, None), [1, 2, 3]),
        ([[101, 7592, 102]], (None, None), [101, 7592, 102]),  # a tokenizer's batch of one
        ([1, 2, 3], (None, None, 3), [[1, 2, 3]]),  # a sequence of one step
    ],
)
def test_axes_of_length_one_may_be_missing_or_too_many(value: Any, shape: Any, result: Any) -> None:
    assert one(value, port(shape)) == result


@pytest.mark.parametrize(
    ("value", "shape"),
    [([[1, 2, 3], [4, 5, 6]], (None, 3, 2)), ([1, 2, 3], (None, None, None)), ([1, 2, 3], (None, 4)), ([], (None, 1))],
)
def test_no_other_shape_is_guessed(value: Any, shape: Any) -> None:
    assert "has shape [" in one(value, port(shape))


NUMBERS = [
    ("float32", [None, "", "NA", "#NV"], [None] * 4),
    ("float32", ["1.5", " 2 ", "1e3", "WAHR"], [1.5, 2, 1000, 1]),
    ("int64", [1234567890123456789, 5.0], [1234567890123456789, 5]),
    ("int64", ["1234567890123456789", "5.0"], [1234567890123456789, 5]),
    ("uint64", [2**64 - 1], [2**64 - 1]),
    ("bool", [1, "false"], [True, False]),
    ("text", ["007", "NA", None, 7], ["007", "NA", "", "7"]),
    ("int64", [1.5], "holds 1.5, which int64 cannot hold"),
    ("int64", [None], "holds an empty value, which int64 cannot hold"),
    ("int64", [1e17], "holds 1e+17, which int64 cannot hold"),
    ("uint8", [1, 256], "holds 256, which uint8 cannot hold"),
    ("float32", [1e39], "holds 1e+39, which float32 cannot hold"),
    ("float32", [10**400], "which float32 cannot hold"),
    ("float16", [70000], "holds 70000, which float16 cannot hold"),
    ("float32", ["1_000"], "holds the text '1_000'"),
    ("float32", ["1,5"], "holds the text '1,5'"),
    ("float32", [[1], [2, 3]], "different lengths"),
    ("float32", [{"a": 1}], "holds an object with a"),
    ("text", [3.0], "holds 3.0"),
    ("text", [True], "holds True"),
]


@pytest.mark.parametrize(("kind", "cells", "result"), NUMBERS)
def test_the_inputs_type_decides_how_a_value_is_read(kind: str, cells: list[Any], result: Any) -> None:
    made = one(cells, port((None, len(cells)), kind))
    if isinstance(result, str):
        assert result in made
    else:
        assert [None if value != value else value for value in made] == result


CELLS = st.one_of(
    st.none(), st.integers(-(2**70), 2**70), st.floats(), st.booleans(), st.sampled_from(["7", "1_0", "", "x", "1e400"])
)


@pytest.mark.slow
@given(
    st.sampled_from(["float32", "float64", "float16", "int64", "uint8", "uint64", "bool", "text"]),
    st.lists(st.lists(CELLS, min_size=2, max_size=2), min_size=1, max_size=4),
    st.booleans(),
)
@settings(max_examples=examples(300), deadline=None)
def test_rows_are_read_alike_together_and_alone(kind: str, rows: list[Any], as_table: bool) -> None:
    wanted = port((None, 2), kind)
    written = as_table and all(isinstance(cell, str) for row in rows for cell in row)
    groups, bad = fed(Table(rows, all_text=written) if as_table else rows, wanted)
    assert sorted([place for group in groups for place in group.indices] + list(bad)) == list(range(len(rows)))
    for place, row in enumerate(rows):
        alone = one(row, wanted)
        if place in bad:
            assert bad[place].error == alone
        else:
            (group,) = groups
            assert repr(group.rows["x"][group.indices.index(place)].tolist()) == repr(alone)


def test_rows_of_other_shapes_and_other_whole_values_are_groups_of_their_own() -> None:
    tokens, scale = port((None, None), "int64", "ids"), port((), "float32", "scale", None)
    rows = [{"ids": [1, 2], "scale": 1}, {"ids": [3], "scale": 1}, {"ids": [4, 5], "scale": 1}, {"ids": [6, 7]}]
    groups, bad = fed([*rows, {"ids": [8, 9], "scale": 2}], tokens, scale)
    assert [(list(group.indices), group.rows["ids"].tolist(), group.shared["scale"].tolist()) for group in groups] == [
        ([0, 2], [[1, 2], [4, 5]], 1),
        ([1], [[3]], 1),
        ([4], [[8, 9]], 2),
    ]
    assert bad == {3: Bad("has fields ids; the model's inputs are ids, scale")}


def test_a_tables_columns_go_to_the_inputs_in_their_order() -> None:
    name, age = port((None, 1), "text", "name"), port((None, 1), "float32", "age")
    groups, bad = fed(Table([["Ann", "7"], Bad("has 3 cells"), ["Lee", ""]], all_text=True), name, age)
    assert list(groups[0].indices) == [0, 2]
    assert groups[0].rows["name"].tolist() == [["Ann"], ["Lee"]]
    assert str(groups[0].rows["age"].tolist()) == "[[7.0], [nan]]"
    assert bad == {1: Bad("has 3 cells")}


def test_the_largest_whole_numbers_stand_beside_small_ones() -> None:
    wanted = TensorSpec("x", "uint64", (None, 3), 0)
    assert values.row([2**64 - 1, 0, 1], wanted).tolist() == [2**64 - 1, 0, 1]
    with pytest.raises(values.RowError, match="-1, which uint64 cannot hold"):
        values.row([2**63, 0, -1], wanted)


def test_an_array_of_text_is_fed_to_a_model_of_text() -> None:
    groups, _ = fed(np.array(["one", "two"]), port((None, 1), "text"))
    assert groups[0].rows["x"].tolist() == [["one"], ["two"]]
    assert {type(cell) for cell in groups[0].rows["x"].ravel()} == {str}


def test_only_the_rows_of_an_array_that_do_not_fit_are_refused() -> None:
    groups, bad = fed(np.array([[1, 2], [1, 300], [3, 4]]), port((None, 2), "uint8"))
    assert list(groups[0].indices) == [0, 2]
    assert "holds 300" in bad[1].error
