"""Types widen, and columns convert, only without a change of any value."""

from __future__ import annotations

from decimal import Decimal

import pyarrow as pa
import pytest

from idunno.formats.arrow_types import converted, holds_all, wider_type

REQUIRED = pa.struct([pa.field("a", pa.int64(), nullable=False)])


@pytest.mark.parametrize(
    ("fixed", "other", "wider", "is_lossless"),
    [
        (pa.int32(), pa.float32(), pa.float64(), True),
        (pa.int64(), pa.float64(), pa.float64(), False),
        (pa.decimal128(38, 0), pa.decimal128(5, 2), pa.decimal128(38, 2), False),
        (pa.timestamp("us", "UTC"), pa.timestamp("ns", "+01:00"), pa.timestamp("ns", "UTC"), False),
        (pa.time32("ms"), pa.time64("us"), pa.time64("us"), True),
        (pa.large_list(pa.large_string()), pa.list_(pa.string()), pa.large_list(pa.large_string()), True),
        (REQUIRED, pa.struct({"a": pa.int8()}), pa.struct({"a": pa.int64()}), True),
        (pa.timestamp("us", "UTC"), pa.timestamp("us"), None, None),
        (pa.list_(pa.int8()), pa.list_(pa.string()), None, None),
        (pa.decimal128(5, 2), pa.float64(), None, None),
    ],
)
def test_the_wider_type(fixed, other, wider, is_lossless):
    assert wider_type(fixed, other) == wider
    assert wider is None or holds_all(wider, fixed) == is_lossless


@pytest.mark.parametrize(
    ("column", "kind"),
    [
        (pa.array([2**53 + 1]), pa.float64()),
        (pa.array([[0.1]]), pa.list_(pa.float32())),
        (pa.array([Decimal("1.25")]), pa.decimal128(5, 1)),
        (pa.array([1], pa.timestamp("us")), pa.date32()),
        (pa.array([{"a": 1, "b": 2}]), pa.struct({"a": pa.int64()})),
        (pa.array([{"a": 1}, {"a": None}]), REQUIRED),
        (pa.array([[1]]), pa.list_(pa.int64(), 2)),
    ],
)
def test_a_value_that_would_change_does_not_convert(column, kind):
    assert converted(column, kind) is None


def test_a_slice_of_nested_columns_converts_with_its_nulls():
    def kind(number):
        return pa.struct({"l": pa.list_(number), "m": pa.map_(pa.string(), number), "f": pa.list_(number, 2)})

    rows = [{"l": [at, None], "m": [("k", at)], "f": [at, 1]} for at in range(3)]
    rows[1:1] = [None, dict.fromkeys("lmf")]
    column = pa.chunked_array([pa.array(rows, kind(pa.int64())).slice(1)])
    result = converted(column, kind(pa.int8()))
    assert (result.type, result.to_pylist()) == (kind(pa.int8()), rows[1:])
