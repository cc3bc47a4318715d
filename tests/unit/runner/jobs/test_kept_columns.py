"""How the planner's helper process decides on the types of kept columns."""

from __future__ import annotations

import pyarrow as pa
import pytest

from idunno.ipc.control import UniteKept
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.runner.datasets.input_types import schema_of
from idunno.runner.datasets.kept_columns import unite


def united(fixed, own, format="parquet", **options):
    kept, of_file = (bytes(pa.schema({"v": kind}).serialize()) for kind in (fixed, own))
    spec = DatasetSpec(model="m", input="file:///in/", output="file:///out/", keep=("v",), format=format)
    found = unite(UniteKept(kept, [of_file], spec, False, misfits={0: ["v"]}, **options))
    return schema_of(found.kept).types[0], found.converts


def test_a_wider_type_converts_the_earlier_parts():
    assert united(pa.int32(), pa.int64()) == (pa.int64(), True)


@pytest.mark.parametrize(
    ("fixed", "own", "format"),
    [
        (pa.struct({"a": pa.int8()}), pa.struct({"a": pa.int8(), "b": pa.int8()}), "parquet"),
        (pa.timestamp("ms"), pa.timestamp("us"), "delta"),
        (pa.int64(), pa.float64(), "csv"),
    ],
)
def test_parts_that_readers_can_unite_are_not_converted(fixed, own, format):
    assert united(fixed, own, format) == (own, False)


def test_a_field_that_an_earlier_release_fixed_as_not_null_may_get_nulls():
    required, optional = (pa.struct([pa.field("a", pa.int8(), nullable)]) for nullable in (False, True))
    assert united(required, optional) == (optional, True)
