# What the gateway packs is what the readers of jobs make of the same JSON.
from __future__ import annotations

import json
import math
from pathlib import Path

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from idunno.base.errors import InvalidArgument
from idunno.gateway.inference.core.packing import STRUCT_CODES, packer
from idunno.gateway.inference.core.request import ROWS_MAX, ModelRoute, PackedRows
from idunno.inputs.common.rows import Budget
from idunno.inputs.formats import open_source
from idunno.inputs.tensors.feeds import feeds
from idunno.models.signature import Signature, TensorSpec
from tests.support.seeds import examples


def route(*ports: TensorSpec) -> ModelRoute:
    return ModelRoute(model="m", version=1, state="deployed", signature=Signature("onnx", ports, ()), digest="d")


def port(type_: str, *row_shape: int | None, batch_axis: int | None = 0) -> TensorSpec:
    shape = (*row_shape[: batch_axis or 0], None, *row_shape[batch_axis or 0 :])
    return TensorSpec("x", type_, shape, batch_axis)


def read(body: bytes, signature: Signature, path: Path) -> bytes | None:
    """The rows as a job reads them; None if that refuses one."""
    path.write_bytes(body)
    try:
        source = open_source(str(path), "", rules="2", signature=signature)
        count = source.count()
        groups, bad = feeds(source.read(0, count, Budget()), signature)
        source.close()
    except InvalidArgument:
        return None
    if bad or len(groups) != 1:
        return None
    (array,) = groups[0].rows.values()
    return array.tobytes()


SHAPES = [(), (1,), (3,), (2, 2), (1, 2, 2), (1, 1), (4, 1), (4, 4)]
NUMBERS = st.one_of(
    st.integers(-300, 300),
    st.integers(-(2**70), 2**70),
    st.floats(allow_nan=False, allow_infinity=False),
    st.sampled_from([-0.0, 0, 1.0, 65504, 65520.0, 2**53, 2**53 + 1, 1e39, True, None, "1"]),
)


@st.composite
def requests(draw: st.DrawFn) -> tuple[tuple[int, ...], object]:
    """The shape of a model's row, and lists that mostly are such rows."""
    wanted = draw(st.sampled_from(SHAPES))
    count, flat = draw(st.integers(1, 4)), (math.prod(wanted),)
    likely = st.sampled_from([wanted, (count, *wanted), flat, (count, *flat)])
    shape = draw(st.one_of(likely, likely, st.lists(st.integers(0, 4), max_size=4).map(tuple)))
    numbers = draw(st.sampled_from([NUMBERS, st.integers(0, 9), st.floats(-10, 10)]))

    def build(axes: tuple[int, ...]) -> object:
        return draw(numbers) if not axes else [build(axes[1:]) for _ in range(axes[0])]

    value = build(shape)
    if isinstance(value, list) and value and draw(st.integers(0, 9)) == 0:
        value[-1] = draw(numbers)
    return wanted, value


@given(requests(), st.sampled_from(sorted(STRUCT_CODES)), st.sampled_from([None, 0, 1]))
@settings(max_examples=examples(400), deadline=None)
@example(((3,), [[1, 2, 3], [4, 5, 6]]), "float32", None)
@example(((3,), [2**53 + 1, 0, 0]), "float32", None)
@example(((3,), [1e39, 0, 0]), "float32", None)
@pytest.mark.slow
def test_packed_rows_are_those_of_jobs(
    tmp_path_factory: pytest.TempPathFactory, request_: tuple[tuple[int, ...], object], type_: str, indent: int | None
) -> None:
    shape, value = request_
    here = route(port(type_, *shape))
    assert here.signature is not None
    pack = packer(here)
    assert pack is not None
    body = json.dumps(value, indent=indent).encode()
    packed = pack.pack(body)
    if packed is not None:
        assert read(body, here.signature, tmp_path_factory.getbasetemp() / "body") == b"".join(packed.inputs)


@pytest.mark.parametrize(
    ("body", "rows"),
    [
        (b"[1, 2, 3, 4]", 1),
        (b" [[1, 2], [3, 4]] ", 1),
        (b"[[[1, 2], [3, 4]]]", 1),
        (b"[[1, 2, 3, 4], [5, 6, 7, 8]]", 2),
        (b"[[[1, 2], [3, 4]], [[5, 6], [7, 8]], [[9, 0], [1, 2]]]", 3),
    ],
)
def test_rows_may_be_flat_or_nested(body: bytes, rows: int) -> None:
    pack = packer(route(port("float32", 2, 2)))
    assert pack is not None
    packed = pack.pack(body)
    assert packed is not None
    assert (packed.rows, packed.digest) == (rows, "d")
    flat = np.asarray(json.loads(body), "<f4").tobytes()
    assert packed == PackedRows((flat,), rows, "d")


@pytest.mark.parametrize(
    "body",
    [
        *(b"", b"5", b"[", b"[]", b"[[]]", b"[1, 2, 3]", b"[1, 2, 3, null]", b'[1, 2, 3, "4"]', b"[1, 2, 3, true]"),
        *(b"[1, 2, 3, 1e39]", b"[1, 2, 3, NaN]", b'{"x": [1, 2, 3, 4]}', b"[1, 2, 3, 4]\n[1, 2, 3, 4]", b"1,2,3,4"),
        *(b"[[1, 2, 3, 4], [5]]", b"[" * 100_000, b"\xff\xd8\xff", b'["\xff"]'),
        json.dumps([[1, 2, 3, 4]] * (ROWS_MAX + 1)).encode(),
    ],
)
def test_everything_else_is_read_by_the_model(body: bytes) -> None:
    pack = packer(route(port("float32", 2, 2)))
    assert pack is not None
    assert pack.pack(body) is None


@pytest.mark.parametrize(
    "ports",
    [
        (port("text"),),
        (port("bool", 2),),
        (port("float32", 2, None),),
        (port("float32", 2), port("float32", 2)),
        (TensorSpec("x", "float32", (2,), None),),
    ],
)
def test_some_models_read_everything(ports: tuple[TensorSpec, ...]) -> None:
    assert packer(route(*ports)) is None
