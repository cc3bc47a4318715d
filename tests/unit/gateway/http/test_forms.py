# Forms: their fields, and what is too long to be one.
from __future__ import annotations

import pytest

from idunno.base.errors import DecodeError
from idunno.gateway.http.forms import FIELDS_MAX, PLAIN_BYTES_MAX, fields, plain_fields


def test_only_pairs_are_a_form_without_files() -> None:
    assert [(field.name, field.content) for field in plain_fields(b"a=1&b+c=x%20y&d=")] == [
        ("a", b"1"),
        ("b c", b"x y"),
        ("d", b""),
    ]
    for other in (b"", b"1,2\n3,4", b"[1,2]", b"a=1&b", b"a=1&&b=2", b"a=b=c", b"aGk=", b"a=1 "):
        assert plain_fields(other) == []


@pytest.mark.parametrize("body", [b'{"text":"E=mc2"}', b'["aGk="]', b'"a=1"', b"shop.example/?a=1&b=2"])
def test_json_and_web_addresses_are_no_forms(body: bytes) -> None:
    assert plain_fields(body) == []


def test_long_forms_hold_up_nobody() -> None:
    assert plain_fields(b"a=" + b"1" * PLAIN_BYTES_MAX) == []
    field = b'--b\r\ncontent-disposition: form-data; name="x"\r\n\r\n1\r\n'
    assert len(fields(field * FIELDS_MAX + b"--b--\r\n", b"multipart/form-data; boundary=b")) == FIELDS_MAX
    with pytest.raises(DecodeError, match="more than 1000 fields"):
        fields(field * (FIELDS_MAX + 1) + b"--b--\r\n", b"multipart/form-data; boundary=b")
