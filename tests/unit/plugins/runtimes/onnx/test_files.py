# The data files that an .onnx file names, found without the onnx library and checked against files
# that it wrote.
from __future__ import annotations

from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx import helper

from idunno.base.errors import InvalidArgument
from idunno.plugins.runtimes.onnx.files import DATA_FILES_MAX, data_files
from tests.support.samples.onnx_files import model, weight


def test_a_model_whose_weights_are_inside_names_no_files() -> None:
    assert data_files(model([weight("a"), weight("b")]).SerializeToString()) == []


def test_the_files_that_onnx_writes_beside_a_model_are_found(tmp_path: Path) -> None:
    for number, options in enumerate([{"location": "one.data"}, {"all_tensors_to_one_file": False}]):
        folder = tmp_path / str(number)
        folder.mkdir()
        onnx.save(
            model([weight("a"), weight("b")]),
            str(folder / "m.onnx"),
            save_as_external_data=True,
            size_threshold=0,
            **options,
        )
        beside = sorted(path.name for path in folder.iterdir() if path.name != "m.onnx")
        assert beside
        assert sorted(data_files((folder / "m.onnx").read_bytes())) == beside


def test_tensors_are_found_wherever_a_model_can_have_them() -> None:
    body = helper.make_graph([], "then", [], [], initializer=[weight("i", "in/a/branch")])
    sparse = onnx.SparseTensorProto(values=weight("v", "sparse.bin"), dims=[300])
    nodes = [
        helper.make_node("Constant", [], ["c"], value=weight("c", "constant.bin")),
        helper.make_node("If", ["c"], ["y"], then_branch=body, else_branch=body),
    ]
    whole = model([weight("w", "./weights.bin"), weight("again", "weights.bin")], nodes)
    whole.graph.sparse_initializer.append(sparse)
    function = helper.make_function(
        "own", "f", [], ["y"], [helper.make_node("Constant", [], ["y"], value=weight("f", "function.bin"))], []
    )
    whole.functions.append(function)
    found = {"constant.bin", "in/a/branch", "weights.bin", "sparse.bin", "function.bin"}
    content = whole.SerializeToString()
    assert set(data_files(content)) == found
    assert len(data_files(memoryview(content))) == len(found)


@pytest.mark.parametrize("name", ["../secret", "/etc/passwd", "a/../../b", ""])
def test_a_name_that_leaves_the_models_folder_is_refused(name: str) -> None:
    tensor = weight("a", "inside")
    tensor.external_data[0].value = name
    with pytest.raises(InvalidArgument, match="outside its own folder"):
        data_files(model([tensor]).SerializeToString())


def test_too_many_files_are_refused_with_the_way_to_have_one() -> None:
    many = [weight(str(number), f"{number}.bin") for number in range(DATA_FILES_MAX + 1)]
    with pytest.raises(InvalidArgument, match="save them in one"):
        data_files(model(many).SerializeToString())


def test_a_file_that_is_no_model_or_is_cut_off_ends_the_walk() -> None:
    content = model([weight("a", "a.bin"), weight("b")]).SerializeToString()
    for length in range(0, len(content), 7):
        assert data_files(content[:length]) in ([], ["a.bin"])
    rng = np.random.default_rng(1)
    for _ in range(300):
        noise = rng.integers(0, 256, 200, dtype=np.uint8).tobytes()
        assert data_files(noise) == []
    nested = b""
    for _ in range(2000):  # graphs in graphs in graphs
        attribute = b"\x32" + _length(nested) + nested
        node = b"\x2a" + _length(attribute) + attribute
        nested = b"\x0a" + _length(node) + node
    assert data_files(b"\x3a" + _length(nested) + nested) == []


def _length(content: bytes) -> bytes:
    """As protobuf writes it."""
    number, written = len(content), b""
    while number > 127:
        written += bytes([number & 0x7F | 0x80])
        number >>= 7
    return written + bytes([number])
