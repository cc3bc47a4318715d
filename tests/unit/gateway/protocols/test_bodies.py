# Which bodies are one text.
from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from idunno.gateway.inference.core.request import Body
from idunno.gateway.protocols.common.bodies import FORM, _body, _form
from idunno.models.signature import Signature, TensorSpec


@pytest.mark.parametrize(
    ("meaning", "body", "text"),
    [
        ("text", b"input", "input"),
        ("text", "<html>, 2, grüße".encode(), "<html>, 2, grüße"),
        ("text", b'"text"', "text"),
        ("text", b'"Hi", he said', '"Hi", he said'),
        ("text", b"text\n", None),
        ("text", b'["a", "b"]', None),
        ("text", b'\xef\xbb\xbf["a"]', None),
        ("text", b"gr\xfcn", None),
        ("arguments", b"some text, room 101", "some text, room 101"),
        ("arguments", b"Ann,2", None),
        ("columns", b"age", None),
    ],
)
def test_a_typed_line_is_one_text(meaning, body, text):
    signature = Signature(
        "python", (TensorSpec("x", "text" if meaning == "text" else "json", (None,), 0, meaning),), ()
    )
    request = SimpleNamespace(body=body, headers={b"content-type": FORM})
    found = _body(request, _form(request), signature)
    assert found == (Body(body) if text is None else Body(json.dumps(text).encode(), "json"))
