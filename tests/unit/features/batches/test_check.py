# The check of a batch's file, and the form that carries it, in pieces of any size.
from __future__ import annotations

import json

import pytest

from idunno.base.errors import DecodeError, TooLarge
from idunno.features.batches.core import check
from idunno.features.batches.core.lines import LINE_BYTES_MAX
from idunno.features.batches.routes import upload
from idunno.gateway.http.request import Request
from idunno.models.openai import ApiError


def line(custom_id="a", model="m", **more):
    return json.dumps(
        {"custom_id": custom_id, "method": "POST", "url": "/v1/embeddings", "body": {"model": model}} | more
    )


def problems(content, endpoint="/v1/embeddings", size=7):
    content, found = content if isinstance(content, bytes) else "\n".join(content).encode(), check.Check()
    for at in range(0, len(content), size):
        found.feed(content[at : at + size])
    found.feed(b"")
    return [(one.line, one.code) for one in check.problems_for(found.summary(), endpoint)]


@pytest.mark.parametrize(
    ("second", "code"),
    [
        ("{", "invalid_json_line"),
        (line("\ud800"), "invalid_json_line"),
        ("[]", "invalid_type"),
        (line(7), "invalid_type"),
        ('{"method": "POST"}', "missing_required_parameter"),
        (line("b", body={}), "missing_required_parameter"),
        (line(), "duplicate_custom_id"),
        (line("b", method="GET"), "invalid_method"),
        (line("b", url="/v1/responses"), "invalid_url"),
        (line("b", url="/v1/completions"), "mismatched_url"),
        (line("b", "other"), "mismatched_model"),
    ],
)
def test_a_problem_names_its_line_in_the_file(second, code):
    assert problems(["\ufeff" + line() + "\r", " ", second, line("c")]) == [(3, code)]


def test_the_limits_of_a_file(monkeypatch):
    assert problems(b"") == problems(b"\r\n\n") == [(None, "empty_file")]
    assert problems(line().encode("utf-16")) == [(1, "invalid_json_line")]
    assert problems(b"\n" + b" " * (LINE_BYTES_MAX + 1), size=1 << 20) == [(2, "request_too_large")]
    assert len(problems(["x"] * 100)) == check.PROBLEMS_MAX
    monkeypatch.setattr(check, "REQUESTS_MAX", 2)
    assert problems([line("a"), line("b")]) == []
    assert problems([line(name) for name in "abcd"]) == [(3, "too_many_tasks")]


async def read(fields, end=b"--b--\r\n"):
    request = Request(None, None)
    request.headers[b"content-type"] = b"multipart/form-data; boundary=b"
    parts = (b'--b\r\nContent-Disposition: form-data; name="%b"\r\n\r\n%b\r\n' % field for field in fields)
    request.body = b"".join(parts) + end
    form, content = upload.Form(request), b""
    while piece := await form.read(5):
        content += piece
    return content, form.kept_s


@pytest.mark.parametrize("size", [1, 2, 3, 11, 1000])
async def test_a_form_is_read_in_pieces(size, monkeypatch):
    monkeypatch.setattr(upload, "PIECE_BYTES", size)
    content = b"\r\n--\r\n\r\n--a\r\n-"
    assert await read([(b"file", content), (b"expires_after[seconds]", b"3600"), (b"purpose", b"batch")]) == (
        content,
        3600,
    )


async def test_a_form_that_is_not_valid_never_ends_its_content(monkeypatch):
    file, purpose = (b"file", b"x" * 100), (b"purpose", b"batch")
    for fields in ([file], [purpose], [purpose, file, file], [file, purpose, (b"expires_after[seconds]", b"60")]):
        with pytest.raises(ApiError):
            await read(fields)
    with pytest.raises(DecodeError, match="cut off"):
        await read([purpose, file], end=b"")
    with pytest.raises(TooLarge):
        await read([file, (b"purpose", b"x" * 70_000)])
    monkeypatch.setattr(upload, "FILE_BYTES_MAX", 99)
    with pytest.raises(TooLarge):
        await read([purpose, file])
