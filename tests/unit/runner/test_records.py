# JSON bodies that take the short way become what the readers of jobs make of each request alone.
from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from idunno.inputs import formats
from idunno.inputs.tensors.feeds import Group
from idunno.ipc.inference import ROWS_MAX, BodyRequest
from idunno.models.options import NO_OPTIONS
from idunno.models.signature import Signature, TensorSpec
from idunno.runner import records
from idunno.runner.batching.request_batch import Batch
from idunno.runner.bodies import BodyReader
from idunno.runner.interface.model import CallContext
from idunno.runner.records import RecordReader
from tests.support.seeds import examples


def column(name: str, type_: str, *row_shape: int, **more: Any) -> TensorSpec:
    return TensorSpec(name, type_, (None, *row_shape), 0, **more)


MIXED = (column("a", "float64"), column("plan", "text", bare=True), column("b", "float64"))
INPUTS = [
    MIXED,
    (column("input", "float64", 2, columns=("b", "a")),),
    (column("input", "float32", 2),),
    (column("a", "float16", 1),),
    (column("plan", "text"),),
    (column("a", "float32", 1), column("plan", "text", 1, missing="nan", numbers="1.0"), column("b", "int8", 1)),
    (column("x", "float32", 2, columns=("a", "b")), column("words", "text", 2, columns=("plan", "data"))),
    (column("a", "int64"), column("b", "bool")),
    (column("table", "json", meaning="columns"),),
    (column("table", "json", meaning="columns", columns=("b", "plan")),),
]
NUMBERS = st.one_of(st.integers(-200, 200), st.floats(-1e5, 1e5), st.none())
WORDS = st.sampled_from(["pro", " pro ", "new", "", "1", "NA", "e\u0301", None])
ODD = st.sampled_from([True, "1.5", 2**53 + 1, 2**60 + 2**36 + 1, 2**63, 10**400, 1e39, 1.0, [1], [1, 2], {"a": 1}])
KEYS = st.one_of(
    st.sampled_from([("a", "b"), ("a", "plan", "b"), ("id", "b", "a", "data", "plan"), ("A", "plan", "B"), ("a",)]),
    st.lists(st.sampled_from(["a", "b", "A", "plan", "data", "input", "count", "", "0", "1"]), unique=True, max_size=4),
)


@st.composite
def requests(draw: st.DrawFn) -> list[object]:
    usual = draw(KEYS)

    def record() -> dict[str, object]:
        keys = draw(KEYS) if draw(st.integers(0, 15)) == 15 else usual
        keys = draw(st.permutations(keys)) if draw(st.integers(0, 3)) == 3 else keys
        plain = [WORDS if key in ("plan", "data", "id") else NUMBERS for key in keys]
        return {key: draw(ODD if draw(st.integers(0, 15)) == 15 else one) for key, one in zip(keys, plain, strict=True)}

    counts = draw(st.lists(st.sampled_from([None, None, 1, 2]), min_size=1, max_size=3))
    return [record() if count is None else [record() for _ in range(count)] for count in counts]


def model_of(inputs: tuple[TensorSpec, ...], *, merged: bool = True) -> Any:
    signature = Signature("sklearn", inputs, (), batched=True, merged=merged)

    def note(groups: Any, context: Any) -> str:
        return "a new plan" if any("new" in one.rows["plan"] for one in groups if "plan" in one.rows) else ""

    return SimpleNamespace(signature=signature, note=note)


def read(model: Any, values: list[object], kind: str = "", indent: int | None = None) -> Batch:
    contents = [json.dumps(value, indent=indent).encode() for value in values]
    message = BodyRequest(1, kind, list(map(len, contents)), False, 1.0)
    context = CallContext(model.signature, model.signature.batching)
    return BodyReader().read(message.kind, message.sizes, memoryview(b"".join(contents)), model, context, NO_OPTIONS)


def arrays_of(group: Group) -> dict[Any, Any]:
    return group.rows["table"].columns if "table" in group.rows else group.rows


def described(batch: Batch) -> object:
    groups = [
        (list(indices), [(name, one.dtype, one.shape, repr(one.tolist())) for name, one in arrays_of(group).items()])
        for group, indices in batch.groups
    ]
    errors = {at: (one.code, str(one)) for at, one in batch.errors.items()}
    return batch.rows, groups, [repr(group.shared) for group, _ in batch.groups], errors, batch.notes


@given(requests(), st.sampled_from(INPUTS), st.booleans(), st.sampled_from(["", "json"]), st.sampled_from([None, 0]))
@settings(max_examples=examples(150), deadline=None)
@example([{"a": 1, "plan": "pro", "b": 2}, {"a": None, "plan": None, "b": 2}], MIXED, True, "", None)
@example([{"a": 1, "plan": "new", "b": 2}, [1], {"a": 1, "plan": "pro", "b": 2}], MIXED, True, "", None)
@example([{"a": 2**60 + 2**36 + 1, "b": 1}], INPUTS[2], True, "", None)
@example([{"a": 1, "b": 2}, {"b": 3, "a": 4}], INPUTS[2], True, "", None)
@example([{"a": 1, "b": 2}, {"b": 3, "a": 4}, {"a": True, "b": 2}, {"a": 1}], INPUTS[1], True, "", None)
@example([{"a": 1, "b": 2, 'x"': 3}] * 2, INPUTS[1], True, "", None)
@example([{"a": 1, "b": 2, "data": 3}, {"a": 1, "b": 2, "data": [[5, 6]]}], INPUTS[1], True, "", None)
@example([{"a": 1e5}, {"a": 1}], INPUTS[3], True, "", None)
@example([{"0": 1, "1": 2}], INPUTS[3], True, "", None)
@example([{"a": 1, "b": "", "c": True, "d": 0.5}, {"a": 2**63}, [{"a": 1}, {"a": 0.5}]], INPUTS[-2], True, "", None)
@pytest.mark.slow
def test_records_are_read_as_jobs_read_them(
    values: list[object], inputs: tuple[TensorSpec, ...], merged: bool, kind: str, indent: int | None
) -> None:
    model = model_of(inputs, merged=merged)
    values = [values[0], *values] if len(values) > 1 else values  # so that the others meet a typed decoder
    with patch.object(records, "_decoded", return_value=None):
        expected = read(model, values, kind, indent)
    assert described(read(model, values, kind, indent)) == described(expected)


ANY_WIDTH = (TensorSpec("input", "float64", (None, None), 0),)
CELLS = st.one_of(NUMBERS, NUMBERS, WORDS, ODD)
ROWS = st.lists(NUMBERS, min_size=2, max_size=2) | st.lists(CELLS, max_size=3)


@given(
    st.lists(ROWS | st.lists(ROWS, max_size=3), min_size=1, max_size=3),
    st.sampled_from([*INPUTS, ANY_WIDTH, (column("value", "json"),), (column("file", "bytes", meaning="file"),)]),
    st.sampled_from(["", "json"]),
    st.sampled_from([None, 0]),
)
@settings(max_examples=examples(150), deadline=None)
@example([[[1, 2], [3]], [[1, 2], ["x", 2]], [], [[1, 2], {"a": 1}]], ANY_WIDTH, "", None)
@example([[[1, 2]] * (ROWS_MAX + 1)], ANY_WIDTH, "", None)
@pytest.mark.slow
def test_lists_are_read_as_jobs_read_them(values, inputs, kind, indent):
    model = model_of(inputs)
    with patch.object(records, "_decoded", return_value=None):
        expected = read(model, values, kind, indent)
    assert described(read(model, values, kind, indent)) == described(expected)


def test_a_list_opens_no_reader():
    with patch.object(formats, "open_source") as opened:
        ((group, _),) = read(model_of(ANY_WIDTH), [[[1, 2]], [[3, 4], [5, 6]]]).groups
    assert (group.rows["input"].tolist(), opened.call_count) == ([[1, 2], [3, 4], [5, 6]], 0)


@pytest.mark.parametrize("inputs", [*INPUTS[:2], *INPUTS[-2:]])
def test_only_the_first_requests_with_their_keys_open_a_reader(inputs: tuple[TensorSpec, ...]) -> None:
    values: list[object] = [{"id": "c1", "B": 0.5, "plan": "pro", "a": a} for a in range(5)]
    with patch.object(formats, "open_source", wraps=formats.open_source) as opened:
        batch = read(model_of(inputs), values)
    assert (batch.rows, len(batch.groups)) == ([1] * 5, 1)
    assert opened.call_count <= 2


def test_later_objects_with_the_same_keys_are_decoded_with_their_types():
    values = [{"id": "c1", "a": 1, "b": 2}] * 2 + [{"b": 4.5, "id": 7, "a": 3}]
    with patch.object(RecordReader, "_read", autospec=True, side_effect=RecordReader._read) as untyped:
        ((group, _),) = read(model_of(INPUTS[1]), values).groups
    assert (group.rows["input"].tolist(), untyped.call_count) == ([[2, 1], [2, 1], [4.5, 3]], 2)
