"""The requests of `--warm`."""

from __future__ import annotations

import email

import pytest

from idunno.base.errors import InvalidArgument
from idunno.models.fetched.warm import warm_requests


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('POST /ask {"q": "it\'s"}', ("POST", "/ask", b'{"q": "it\'s"}')),
        ("get /ask?q=é", ("GET", "/ask?q=%C3%A9", b"")),
        ('/ask q="a b" url=http://x', ("POST", "/ask", b"q=a+b&url=http%3A%2F%2Fx")),
        ("PUT /raw @a.wav", ("PUT", "/raw", b"sound")),
        ("[1, 2]", ("POST", "", b"[1, 2]")),
    ],
)
def test_a_request_has_json_a_form_or_a_file(tmp_path, text, expected):
    (tmp_path / "a.wav").write_bytes(b"sound")
    (request,) = warm_requests([text, "page"], tmp_path)
    assert (request.method, request.target, request.body) == expected


def test_an_upload_is_a_form_and_messages_show_no_credentials(tmp_path):
    (tmp_path / "a b.wav").write_bytes(b"sound")
    (request,) = warm_requests(['POST /stt?key=k Authorization:"Bearer t" n=1 audio=@"a b.wav"'], tmp_path)
    head = f"content-type: {request.headers['content-type']}\r\n\r\n"
    field, file = email.message_from_bytes(head.encode() + request.body).get_payload()
    assert field.get_payload() == "1"
    assert (file.get_filename(), file.get_content_type(), file.get_payload()) == ("a b.wav", "audio/wav", "sound")
    assert (request.headers["authorization"], str(request)) == ("Bearer t", "POST /stt")


@pytest.mark.parametrize("text", ["", "POST ask", "/a {q: 1}", "/a two words", "/a f=@missing", "/a q='", 7])
def test_a_bad_request_is_refused(tmp_path, text):
    with pytest.raises(InvalidArgument, match="--warm"):
        warm_requests([text], tmp_path)
