# JSON as programs send it, right and wrong: it is read or refused, and never ends the reader.
from __future__ import annotations

import base64
import io
import json
from pathlib import Path

import pytest
from PIL import Image

from idunno.models.signature import ImagePreprocessing, Signature, TensorSpec
from tests.support.tables import FOUR, TITANIC, outcome, port, signature

PAIR = signature(port((None, 2)), port((None, 1), name="y"))
FILES = signature(TensorSpec("x", "bytes", (None,), 0, "file"))
IMAGES = Signature(
    "onnx", (TensorSpec("image", "float32", (None, 1, 2, 2), 0, "picture"),), (), picture=ImagePreprocessing()
)


@pytest.mark.parametrize(
    ("content", "model", "said"),
    [
        (b'{"x": 5}', FOUR, "has shape []"),
        (b'{"x": "1234"}', FOUR, "has shape []"),
        (b'{"x": 5, "y": []}', PAIR, "x is not a list, y 0"),
        (b'{"x": 2.5, "y": {}}', PAIR, "has shape []"),
        (b'{"id": 1, "x": {"a": 1}}', FOUR, "has fields a"),
        (b"[[1, []]]\n[1]", PAIR, "has one value"),
        (b"[]", TITANIC, "no rows"),
        (b'{"a": "\\ud800"}', FILES, "surrogate"),
        (b'{"url": "cat.png"}', IMAGES, "send the images, not their names"),
    ],
)
def test_a_value_of_the_wrong_form_is_refused(tmp_path: Path, content: bytes, model: Signature, said: str) -> None:
    assert said in str(outcome(tmp_path / "input", content, model, "json"))


def test_an_image_may_be_a_text_in_base64(tmp_path: Path) -> None:
    file = io.BytesIO()
    Image.frombytes("L", (2, 2), bytes([1, 2, 3, 4])).save(file, "PNG")
    text = base64.b64encode(file.getvalue()).decode()
    for value in (text, [f"data:image/png;base64,{text}"], {"image": text}, {"instances": [{"b64": text}]}):
        assert outcome(tmp_path / "input", json.dumps(value).encode(), IMAGES, "json") == [[[[1, 2], [3, 4]]]]
