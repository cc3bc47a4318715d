# Arrays for models that have the rows on another axis than the first.
from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.signature import Signature, TensorSpec
from tests.support.tables import given

STATES = Signature("onnx", (TensorSpec("x", "float32", (None, 3), 0), TensorSpec("h", "float32", (2, None, 4), 1)), ())
SERIES = Signature("onnx", (TensorSpec("x", "float32", (None, None, 2), 1),), ())


def read(folder: Path, model: Signature, **arrays: Any) -> tuple[Any, str]:
    out = io.BytesIO()
    np.savez(out, **arrays)
    return given(folder / "x.npz", out.getvalue(), model)


def test_arrays_may_lie_as_the_model_takes_them(tmp_path: Path) -> None:
    x, h = np.arange(9).reshape(3, 3), np.arange(24).reshape(2, 3, 4)
    rows, _ = read(tmp_path, STATES, x=x, h=h)
    assert rows == [[x[at].tolist(), h[:, at].tolist()] for at in range(3)]
    assert read(tmp_path, STATES, x=x, h=h.transpose(1, 0, 2))[0] == rows
    with pytest.raises(InvalidArgument, match="may be on the first axis of each array, or where the model"):
        read(tmp_path, STATES, x=x[:2], h=h[:, :2])


def test_an_array_of_pixels_is_refused_at_once_if_it_lies_otherwise(tmp_path: Path) -> None:
    images = Signature("onnx", (TensorSpec("x", "float32", (None, 3, 8, 8), 0, "picture"),), ())
    with pytest.raises(InvalidArgument, match=r"shape \[32, 48, 3\].*send the images themselves"):
        read(tmp_path, images, x=np.zeros((32, 48, 3)))


def test_the_first_axis_of_a_single_array_is_the_rows_and_that_is_told(tmp_path: Path) -> None:
    x = np.arange(12).reshape(3, 2, 2)
    rows, note = read(tmp_path, SERIES, x=x)
    assert rows == x.tolist()
    assert "the first axis of the array was read as the batch axis" in note
